//! Tells whether a process has written to a file and has not closed it yet.

use std::ffi::OsString;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// Holds at least one event with the longest file name.
const BUFFER_BYTES: usize = 4096;

pub(super) struct Writer {
    events: OwnedFd,
    name: OsString,
    is_writing: bool,
}

impl Writer {
    /// Watches the file's directory, which also shows the writer of a file that is deleted and created again.
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let path = path.canonicalize()?;
        let (directory, name) =
            path.parent().zip(path.file_name()).ok_or(io::ErrorKind::NotFound)?;
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let flags = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_TO;
        inotify::add_watch(&events, directory, flags)?;
        Ok(Self { events, name: name.to_owned(), is_writing: false })
    }

    pub(super) fn is_writing(&mut self) -> bool {
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut events = inotify::Reader::new(&self.events, &mut buffer);
        while let Ok(event) = events.next() {
            // Only an overflow and the directory's deletion have no name. No close follows either.
            if event.file_name().is_none_or(|name| name.to_bytes() == self.name.as_bytes()) {
                self.is_writing = event.events().contains(ReadFlags::MODIFY);
            }
        }
        self.is_writing
    }
}
