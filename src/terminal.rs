//! The terminal that messages and log lines share with a progress display.

use std::io::{self, IsTerminal, Write};
use std::ops::Deref;
use std::sync::LazyLock;

use indicatif::{MultiProgress, ProgressBar};

static DISPLAY: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// A progress display below everything that is printed. Dropping it erases it.
pub(crate) struct Bar(ProgressBar);

impl Bar {
    pub(crate) fn show(bar: ProgressBar) -> Self {
        Self(DISPLAY.add(bar))
    }
}

impl Deref for Bar {
    type Target = ProgressBar;

    fn deref(&self) -> &ProgressBar {
        &self.0
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
        DISPLAY.remove(&self.0);
    }
}

/// Erases the display while `print` writes. `print` must not call this again.
pub(crate) fn above<T>(print: impl FnOnce() -> T) -> T {
    if io::stderr().is_terminal() { DISPLAY.suspend(print) } else { print() }
}

/// Standard error, for a log that writes each line at once.
pub(crate) struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        above(|| io::stderr().write_all(line)).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
