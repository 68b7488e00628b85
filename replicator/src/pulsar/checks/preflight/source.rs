//! Finds the policies that would stop a replication from a Pulsar source, or lose its backlog.

use super::judge::{self, checked, failed, grade, ok, warning};
use super::{ATTEMPTS_MAX, RETRY_DELAY};
use crate::pulsar::client::finding::Checked;
use crate::pulsar::failover::Subscriptions;
use crate::pulsar::read::reader::Reader;
use crate::pulsar::read::subscription::{READER, Subscriber};
use crate::pulsar::source::{Begin, CursorError, NEEDS_EXCLUSIVE, PulsarSource, not_shown};
use crate::pulsar::wire::{MessageId, ServerError};

impl PulsarSource {
    /// Checks the permissions and the policies of a topic or a partition. It creates nothing.
    pub async fn check(&self, topic: &str) -> Vec<Checked> {
        let checked = |aspect, outcome| checked(Some(topic), aspect, outcome);
        if let Err(error) = Box::pin(self.rehearse(topic)).await {
            return vec![checked("source-access", failed(error.to_string()))];
        }
        let mut findings =
            vec![checked("source-access", ok("the role can read the topic and its stats"))];
        if let Err(error) = Subscriptions::of(self, topic).names().await {
            let detail = format!("--subscriptions would fail: {error}");
            findings.push(checked("source-subscriptions", warning(detail)));
        }
        let policies = self.admin().policies(topic).latest();
        let stats = self.admin().stats(topic).await.ok();
        findings.extend([
            checked(
                "source-entry-filters",
                grade(policies.entry_filters().await, judge::source_filters),
            ),
            checked("source-ttl", grade(policies.ttl_seconds().await, judge::source_ttl)),
            checked(
                "source-backlog-quota",
                grade(policies.quotas().await, |it| judge::quotas(it, stats.as_ref())),
            ),
            checked(
                "source-subscription-expiry",
                grade(policies.subscription_expiry_minutes().await, judge::source_expiry),
            ),
            checked(
                "source-dispatch-rate",
                grade(policies.dispatch_rate().await, judge::source_dispatch_rate),
            ),
        ]);
        findings
    }

    /// Reports a topic that must not get a new anchor. [`check`](Self::check) reports one that cannot be read.
    #[doc(hidden)]
    pub async fn check_anchor(&self, topic: &str, remote: Option<&str>) -> Option<Checked> {
        let error = Box::pin(self.admit(topic, remote.unwrap_or_default(), &Begin::Earliest))
            .await
            .err()?;
        let anchors = self.inspect(topic).await.ok()?.anchors;
        // Without the remote's name, an existing anchor may be its own.
        let grade = if remote.is_some() || anchors.is_empty() { failed } else { warning };
        Some(checked(Some(topic), "source-anchor", grade(error.to_string())))
    }

    /// Checks the source's name, where the role may read it.
    #[doc(hidden)]
    pub async fn check_name(&self, remote: Option<&str>) -> Vec<Checked> {
        let error = self.verify_name(remote).await.err();
        Vec::from_iter(error.map(|error| checked(None, "source-name", failed(error.to_string()))))
    }

    /// Connects as many consumers as a replication does, and of the same type.
    #[doc(hidden)]
    pub async fn rehearse(&self, topic: &str) -> Result<(), CursorError> {
        // A broker also fences the topic for a moment after it has refused a daemon's attempt.
        for _ in 1..ATTEMPTS_MAX {
            match Box::pin(self.rehearse_once(topic)).await {
                Err(CursorError::Unavailable(_)) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
        Box::pin(self.rehearse_once(topic)).await
    }

    async fn rehearse_once(&self, topic: &str) -> Result<(), CursorError> {
        self.admin().require_source().await?;
        self.refuse_scalable(topic).await?;
        let is_running = self.inspect(topic).await?.anchors.values().any(|it| it.owner.is_some());
        let connection = self.connection(topic).await?;
        let mut subscriber =
            Subscriber::new(&self.cluster, &connection, topic).await?.like_anchor(&self.cluster);
        let mut readers = Vec::new();
        for _ in 0..if is_running { 1 } else { 2 } {
            match Reader::open(&mut subscriber, MessageId::LATEST).await {
                Ok(reader) => readers.push(reader),
                // An unused partition, or a replication has the consumers that it needs.
                Err(error)
                    if error.is(ServerError::TopicNotFound)
                        || (is_running && error.is_consumer_limit()) =>
                {
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }
        let is_shown =
            self.admin().stats(topic).await?.subscriptions.contains_key(&subscriber.name);
        for reader in readers {
            if !is_shown {
                reader.require_open().await?;
            }
            reader.close().await?;
        }
        match (is_shown, subscriber.is_exclusive()) {
            (false, _) => Err(not_shown(READER)),
            (_, false) => Err(CursorError::Refused(NEEDS_EXCLUSIVE.into())),
            _ => Ok(()),
        }
    }
}
