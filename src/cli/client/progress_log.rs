//! Stands in for the progress line where there is no terminal.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use crate::control::say;

const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct ProgressLog {
    last: Option<(Instant, String)>,
}

impl ProgressLog {
    /// Logs the first line, and then a changed one once per [`INTERVAL`].
    pub(super) fn update(&mut self, line: String) {
        let is_due = self
            .last
            .as_ref()
            .is_none_or(|(time, last)| time.elapsed() >= INTERVAL && *last != line);
        if is_due && !io::stderr().is_terminal() {
            say(&line);
            self.last = Some((Instant::now(), line));
        }
    }
}
