//! Reads the subscriptions of a source topic.

use std::collections::BTreeMap;
use std::fmt;

use georepl_cursor::Place;

use super::origin::TopicStart;
use super::report::{Failover, Synced};
use super::topic::{Cursors, Topic};
use crate::pulsar::source::ORIGIN;
use crate::pulsar::{PulsarError, PulsarSource};

/// The applications' subscriptions of one partition at the source.
pub struct Subscriptions {
    topic: Topic,
    /// By subscription name. Only a cursor with a new name causes a request for the topic's stats.
    is_durable: BTreeMap<String, bool>,
    created_ms: u64,
}

/// The mark-delete positions of a topic's subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Positions {
    /// By subscription name.
    pub mark_deletes: BTreeMap<String, Place>,
    /// The topic that they belong to.
    pub start: TopicStart,
    /// The topic's end when they were read.
    pub(super) end: Place,
}

impl From<BTreeMap<String, Place>> for Positions {
    fn from(mark_deletes: BTreeMap<String, Place>) -> Self {
        Self { mark_deletes, start: TopicStart::default(), end: ORIGIN }
    }
}

impl Subscriptions {
    /// Sends no request.
    pub fn of(source: &PulsarSource, topic: &str) -> Self {
        let topic = Topic { cluster: source.cluster.clone(), name: topic.into() };
        Self { topic, is_durable: BTreeMap::new(), created_ms: 0 }
    }

    /// Reads the positions. It leaves out readers, replicators, compaction and georepl itself.
    ///
    /// # Errors
    /// The admin API is unreachable or rejects the request.
    pub async fn positions(&mut self) -> Result<Positions, PulsarError> {
        let Cursors { ledgers, mut acked } = self.topic.cursors().await?;
        acked.retain(|name, _| !is_internal(name));
        if acked.keys().any(|name| !self.is_durable.contains_key(name)) {
            (self.is_durable, self.created_ms) = self.topic.subscriptions().await?;
        }
        let wanted = acked.into_iter().filter(|(name, _)| self.is_durable.get(name) == Some(&true));
        let mark_deletes = wanted.map(|(name, acked)| (name, acked.mark_delete)).collect();
        let start =
            TopicStart { created_ms: self.created_ms, retained_from: Some(ledgers.start()) };
        Ok(Positions { mark_deletes, start, end: ledgers.end() })
    }

    /// What a failover would cost each of the `synced` subscriptions that still exists. The remote
    /// has the entries before `replicated`.
    ///
    /// # Errors
    /// The admin API is unreachable or rejects the request.
    pub async fn failover(
        &self,
        synced: &BTreeMap<String, Synced>,
        replicated: Place,
    ) -> Result<Vec<Failover>, PulsarError> {
        let Cursors { ledgers, acked } = self.topic.cursors().await?;
        let failover = |(name, synced): (&String, &Synced)| {
            Some(synced.failover(name, acked.get(name)?, &ledgers, replicated))
        };
        Ok(synced.iter().filter_map(failover).collect())
    }
}

impl fmt::Debug for Subscriptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscriptions").field("topic", &self.topic.name).finish_non_exhaustive()
    }
}

/// georepl's own names may have a role as their prefix.
fn is_internal(name: &str) -> bool {
    ["pulsar.repl.", "pulsar.dedup", "__compaction", "georepl."]
        .iter()
        .any(|it| name.starts_with(it))
        || ["-georepl.", "georepl-reader-"].iter().any(|it| name.contains(it))
}
