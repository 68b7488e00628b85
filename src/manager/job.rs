//! What one replication is to do. Its supervisor and its transfer share this.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::options::Options;
use super::remote::{Quota, Remote};
use super::replication::{Phase, Replication};
use super::watermarks::RemoteWatch;
use crate::error::Error;
use crate::finding::{Finding, Scope};
use crate::source::{Link, TopicSource};

pub(crate) struct Job {
    pub(super) source: Arc<dyn TopicSource>,
    pub(super) remote: Remote,
    pub(super) quota: Arc<Quota>,
    /// From a region to a remote that keeps watermarks.
    pub(super) watch: Option<Arc<RemoteWatch>>,
    pub(super) options: Options,
    pub(super) replication: Replication,
    pub(super) sharding: Option<super::shard::Sharding>,
    /// That of the next replicator.
    pub(super) idle_timeout: Duration,
    /// When the wait before this attempt began. Policies that were synced since then are current.
    pub(super) attempt_start: Mutex<Instant>,
}

impl Job {
    pub(super) fn topic(&self) -> &str {
        self.replication.topic()
    }

    /// The topic's name at the remote.
    pub(super) fn remote_topic(&self) -> String {
        self.remote.topic_name(self.topic())
    }

    pub(super) fn link(&self) -> Link<'_> {
        (self.topic(), self.remote.name())
    }

    /// Ends an attempt to start. It logs a cause only once.
    pub(super) fn fail(&self, cause: Error) {
        let before = self.replication.progress().failed;
        self.replication.started(Phase::Failed(cause));
        if let Some(cause) =
            self.replication.progress().failed.filter(|it| Some(it) != before.as_ref())
        {
            self.warn(&cause);
        }
    }

    pub(super) fn warn(&self, cause: &dyn Display) {
        let (topic, remote) = self.link();
        tracing::warn!(topic, remote, "replication failed: {cause}");
    }

    /// Logs a finding with its commands, for the first few topics that have it.
    pub(super) fn log_advice(&self, finding: &Finding) {
        let (topic, remote) = self.link();
        let Some(detail) = self.quota.log_limit.admit(topic, finding.detail.clone()) else {
            return;
        };
        let line =
            Finding { detail, remedies: Vec::new(), ..finding.clone() }.line(&Scope::default());
        // The last field ends the line, so its command can be pasted.
        let advice = self.replication.advise(finding);
        let remedy = (!advice.is_empty()).then(|| tracing::field::display(&advice));
        tracing::warn!(target: super::NOTICES, topic, remote, remedy, "{line}");
    }

    /// Logs a warning that `replicate --follow` prints.
    pub(super) fn log_notice(&self, notice: &dyn Display) {
        let (topic, remote) = self.link();
        tracing::warn!(target: super::NOTICES, topic, remote, "{notice}");
    }
}
