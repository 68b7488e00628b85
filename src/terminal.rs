//! The terminal that messages and log lines share with a progress display.

use std::io::{self, IsTerminal, Write};
use std::ops::Deref;
use std::sync::LazyLock;

use indicatif::{MultiProgress, ProgressBar};
use parking_lot::Mutex;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};

static DISPLAY: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
/// The input's settings, while its echo is off.
static ECHOING: Mutex<Option<Termios>> = Mutex::new(None);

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

/// Whether an operator can see the display and answer. A job in the background is stopped if it uses the input.
pub(crate) fn is_interactive() -> bool {
    io::stderr().is_terminal() && tcgetpgrp(io::stdin()) == Ok(rustix::process::getpgrp())
}

/// Until it is dropped, typing moves no cursor. An echoed Enter would leave a copy of the display's first row behind.
pub(crate) struct NoEcho(());

impl NoEcho {
    pub(crate) fn new() -> Self {
        if is_interactive()
            && let Ok(echoing) = tcgetattr(io::stdin())
        {
            let mut silent = echoing.clone();
            silent.local_modes.remove(LocalModes::ECHO);
            ECHOING.lock().get_or_insert(echoing);
            // Only the display suffers from a failure.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &silent);
        }
        Self(())
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        restore_echo();
    }
}

/// Call it before the process exits without dropping its values.
pub(crate) fn restore_echo() {
    if let Some(echoing) = ECHOING.lock().take() {
        // The terminal may be gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &echoing);
    }
}
