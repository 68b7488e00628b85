//! The methods of a manager whose source is a broker's own logs.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use georepl_replicator::LogRemote;
use georepl_replicator::source::Logs;
use tokio::time::timeout;

use super::{Manager, Replication, Snapshot, State};
use crate::error::Error;
use crate::finding::Finding;
use crate::source::logs::LogsSource;

/// How long a report waits for the remotes.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

impl Manager {
    /// A manager that replicates the logs of one broker node. `name` is the cluster's name, which all its nodes share.
    ///
    /// The manager lists the topics [periodically](Self::set_scan_interval), and at each [`refresh`](Self::refresh).
    pub fn for_logs(name: &str, logs: Arc<dyn Logs>) -> Self {
        Self::with(Arc::new(LogsSource::new(name.into(), logs)))
    }

    /// The remote that stores other clusters' messages in the broker's logs. Pass it to `peer::listen_for`.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) unless the manager is [for logs](Self::for_logs).
    pub fn log_remote(&self) -> Result<Arc<LogRemote>, Error> {
        Ok(self.try_logs("log_remote")?.receiver.0.clone())
    }

    /// The first index that the topic's retention and compaction must keep, for sending and for receiving. Ask before each
    /// deletion.
    ///
    /// It is the log's start until rules have been [applied](Self::apply) to the topic, so a broker that only receives
    /// applies empty rules. A remote that no rule names any more holds its backlog until it is
    /// [removed](crate::Admin::remove_remote).
    ///
    /// # Errors
    /// The topic or a checkpoint cannot be read, or as for [`log_remote`](Self::log_remote). Delete nothing then.
    pub async fn retain_from(&self, topic: &str) -> Result<u64, Error> {
        let running = self.slots().replications_of(topic);
        let remotes = running.iter().map(|replication| replication.remote().to_owned()).collect();
        Box::pin(self.try_logs("retain_from")?.retain_from(topic, remotes)).await
    }

    /// Stops using the topic's log, in both directions. Each sender then opens a new session, which shows what the topic
    /// has.
    ///
    /// To delete, restore or move a topic, first make [`Logs`] stop listing and opening it. Then call this, and only then
    /// change its files. Replication continues when a node lists the topic again.
    ///
    /// # Errors
    /// [`Busy`](crate::ErrorKind::Busy) if an operation or a call of the log does not end in time, or as for
    /// [`log_remote`](Self::log_remote).
    pub async fn release_topic(&self, topic: &str) -> Result<(), Error> {
        self.log_remote()?.end_sessions(topic).await;
        let reopen = async |replication: Replication| {
            self.slots().access(topic, replication.remote()).await?.announce_change();
            replication.reloaded().await;
            Ok::<_, Error>(())
        };
        try_join_all(self.slots().replications_of(topic).into_iter().map(reopen)).await?;
        // The reports and `retain_from` then no longer count the topic as this node's.
        self.refresh().await;
        Ok(())
    }

    /// Before a report on a broker's logs, or a pause: lets the rules find these topics, and waits briefly for their handshakes.
    pub(crate) async fn await_contact(&self, topics: &[String]) {
        let Some(logs) = self.source().logs() else { return };
        let contact = async {
            if !topics.iter().all(|topic| logs.has_routes(topic)) {
                self.refresh().await;
            }
            let replications =
                Vec::from_iter(topics.iter().flat_map(|topic| self.slots().replications_of(topic)));
            join_all(replications.iter().map(Replication::contacted)).await
        };
        // The report names what is still unknown then.
        let _ = timeout(CONTACT_TIMEOUT, contact).await;
    }

    /// Why nothing shows that the remotes of a broker's log get its messages, and still have what they have confirmed. Only
    /// an open session does. `unpaused` are the remotes of the topic's cursors that are not paused.
    pub(crate) fn unconfirmed(&self, topic: &str, unpaused: &[&str]) -> Vec<Finding> {
        if self.source().logs().is_none() {
            return Vec::new();
        }
        let finding = |remote: &str, cause: String| {
            let detail = format!("{cause}, so what the remote has is unknown");
            Finding::new("unconfirmed", detail).remote(remote)
        };
        let without_session = |replication: Replication| {
            let Snapshot { state, connected, reason, remote, .. } = replication.snapshot();
            let cause = match state {
                State::Blocked | State::Paused | State::Idle => return None,
                _ if !connected => format!("the replication has no session ({reason})"),
                State::Retrying => format!("the replication keeps failing ({reason})"),
                _ => return None,
            };
            Some(finding(&remote, cause))
        };
        let mut findings = Vec::from_iter(
            self.slots().replications_of(topic).into_iter().filter_map(without_session),
        );
        for remote in unpaused.iter().filter(|remote| self.replication(topic, remote).is_none()) {
            findings.push(finding(remote, "no rule in force replicates the topic".into()));
        }
        findings.extend(self.0.context.rule_errors.lock().get(topic).map(Error::finding));
        findings.into_iter().map(|finding| finding.topic(topic)).collect()
    }

    fn try_logs(&self, method: &str) -> Result<&LogsSource, Error> {
        let cause = || format!("Manager::{method} needs a manager from Manager::for_logs");
        self.source().logs().ok_or_else(|| Error::invalid(cause()))
    }
}
