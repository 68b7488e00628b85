//! Keeps one finding from filling the log with a notice and a command for each topic.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::finding::{Finding, without_own_name};

const INTERVAL: Duration = Duration::from_secs(60);
const LINES_PER_CAUSE: u32 = 2;

/// By cause, the time of its first line and the number of lines since.
#[derive(Default)]
pub(super) struct LogLimit(Mutex<BTreeMap<String, (Instant, u32)>>);

impl LogLimit {
    /// The line to log, unless its cause has had enough.
    pub(super) fn admit(&self, topic: &str, message: String) -> Option<String> {
        let cause = without_own_name(&Finding::new("log", &message).topic(topic));
        let mut causes = self.0.lock();
        causes.retain(|_, (since, _)| since.elapsed() < INTERVAL);
        let (_, lines) = causes.entry(cause).or_insert_with(|| (Instant::now(), 0));
        *lines += 1;
        match *lines {
            ..LINES_PER_CAUSE => Some(message),
            LINES_PER_CAUSE => Some(format!(
                "{message} (not logged again for a minute; georepl status shows all topics)"
            )),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_cause_gets_two_lines_a_minute_and_hides_no_other() {
        let limit = LogLimit::default();
        let is_logged = |topic| limit.admit(topic, format!("{topic} is denied")).is_some();
        assert_eq!(["n/a", "n/b", "n/c"].map(is_logged), [true, true, false]);
        assert!(limit.admit("n/c", "the quota is full".into()).is_some());
        tokio::time::advance(INTERVAL).await;
        assert!(is_logged("n/c"));
    }
}
