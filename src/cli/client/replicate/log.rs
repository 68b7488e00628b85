//! Logs the stalls, gaps and failures of a running `replicate`, in one line for each group.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Instant;

use georepl::__private::{Scope, finding_of_progress, group};
use georepl::manager::Progress;

use crate::control::say;

/// The progress log counts the other stalls.
const STALLS_PER_MINUTE: usize = 5;

#[derive(Default)]
pub(in crate::cli::client) struct FindingLog {
    /// Without `--follow`, the report has them soon enough.
    logs_gaps: bool,
    /// The command continues after a topic has failed without a retry, as when another process owns it.
    logs_failures: bool,
    topics: BTreeMap<String, Logged>,
    /// When the stalls of the last minute were logged.
    recent: Vec<Instant>,
}

/// What was last logged for a topic.
#[derive(Default)]
struct Logged {
    /// The published count at the stall, and the reason if no replicator ran.
    stall: Option<(u64, Option<String>)>,
    gap: Option<String>,
    has_failed: bool,
}

impl FindingLog {
    pub(in crate::cli::client) fn new(follows: bool, has_several_topics: bool) -> Self {
        Self { logs_gaps: follows, logs_failures: follows && has_several_topics, ..Self::default() }
    }

    pub(in crate::cli::client) fn is_throttled(&self) -> bool {
        self.recent.len() >= STALLS_PER_MINUTE
    }

    pub(in crate::cli::client) fn update(&mut self, topics: &[Progress], scope: &Scope) {
        self.recent.retain(|time| time.elapsed().as_secs() < 60);
        // A terminal has the stalls in its progress line.
        let logs_stalls = !self.is_throttled() && !io::stderr().is_terminal();
        let (mut findings, mut has_new_stall) = (Vec::new(), false);
        for it in topics {
            let last = self.topics.entry(it.topic.clone()).or_default();
            let has_failed = it.failed.is_some() && !it.retrying;
            let stall = Some((it.published, it.waiting.clone()));
            let is_new_stall = logs_stalls && it.retrying && stall != last.stall;
            let is_new_gap = self.logs_gaps && it.gap.is_some() && it.gap != last.gap;
            let is_new_failure = self.logs_failures && has_failed && !last.has_failed;
            if is_new_stall || is_new_gap || is_new_failure {
                findings.extend(finding_of_progress(it));
            }
            if is_new_stall {
                (last.stall, has_new_stall) = (stall, true);
            }
            (last.gap, last.has_failed) = (it.gap.clone(), has_failed);
        }
        self.recent.extend(has_new_stall.then(Instant::now));
        group(&findings).iter().for_each(|group| say(group.summary(scope)));
    }
}
