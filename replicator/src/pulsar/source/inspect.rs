//! Reads the state of a topic's anchors without connecting to them.

use std::collections::BTreeMap;

use georepl_cursor::{Place, Progress};

use super::PulsarSource;
use super::error::CursorError;
use super::ledgers::{Ledgers, ORIGIN};
use super::machine::{Gap, Question, Step};
use super::record::Record;
use super::rest::{Cursor, Internals};

/// A topic or a partition of the source.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TopicState {
    /// Its ledgers.
    pub ledgers: Ledgers,
    /// Stored entries, including markers.
    pub entries: u64,
    /// Stored bytes.
    pub bytes: u64,
    /// Its anchors, by remote.
    pub anchors: BTreeMap<String, AnchorState>,
}

/// One remote's anchor. The place of a running replication lags by about a second.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AnchorState {
    /// False if no process has stored a position with the anchor.
    pub is_recorded: bool,
    /// Everything before this place is replicated.
    pub place: Place,
    /// The retained entries after it, including markers. The compacted history counts as one.
    pub backlog: u64,
    /// The address of the process that is connected to the anchor, as the broker sees it.
    pub owner: Option<String>,
    /// The recorded gap, or the one that the next opening will find.
    pub gap: Option<Gap>,
    /// The replicator's state.
    pub progress: Progress,
    /// See [`PulsarCursor::set_note`](super::PulsarCursor::set_note).
    pub notes: BTreeMap<String, String>,
}

impl PulsarSource {
    /// The state of a topic and of its anchors. It changes nothing.
    ///
    /// # Errors
    /// [`CursorError`].
    pub async fn inspect(&self, topic: &str) -> Result<TopicState, CursorError> {
        self.refuse_scalable(topic)?;
        let subscriptions = match self.subscriptions(topic).await {
            Err(CursorError::NotFound(_)) if self.is_partition(topic).await? => {
                let (ledgers, anchors) = Default::default();
                return Ok(TopicState { ledgers, entries: 0, bytes: 0, anchors });
            }
            Err(CursorError::NotFound(_)) => return Err(self.no_such_topic(topic)),
            subscriptions => subscriptions?,
        };
        let (internals, prefix) = (self.internals(topic).await?, self.anchor_name(""));
        let mut anchors = BTreeMap::new();
        for (name, subscription) in subscriptions {
            let (Some(remote), Ok(cursor)) = (name.strip_prefix(&prefix), internals.cursor(&name))
            else {
                continue;
            };
            let stored = subscription.record(&name)?;
            let is_recorded = stored.is_some();
            let (mut record, is_stamped) = match stored {
                Some(mut record) if record.topic == topic => {
                    let is_stamped = cursor.stamp.is_some_and(|stamp| record.advance(stamp));
                    (record, is_stamped)
                }
                Some(parent) => subscription.inherit(&parent, topic, &internals, cursor),
                None => (Record::new(topic, internals.ledgers.start()), true),
            };
            if subscription.consumer.is_none() && !record.is_blocked() {
                let found =
                    self.find_gap(&record, &internals, cursor, is_stamped, subscription.expired);
                found.await?.into_iter().for_each(|gap| record.add_gap(gap));
            }
            if record.place == ORIGIN && record.history_end.is_none() && record.gap.is_none() {
                record.place = internals.ledgers.start();
            }
            let has_history = record.place < record.floor();
            let Record { place, gap, progress, notes, .. } = record;
            let backlog =
                internals.ledgers.count(place, internals.ledgers.end()) + u64::from(has_history);
            let owner = subscription.consumer;
            anchors.insert(
                remote.into(),
                AnchorState { is_recorded, place, backlog, owner, gap, progress, notes },
            );
        }
        let (entries, bytes) = (internals.entries(), internals.bytes);
        Ok(TopicState { ledgers: internals.ledgers, entries, bytes, anchors })
    }

    async fn find_gap(
        &self,
        record: &Record,
        internals: &Internals,
        cursor: Cursor,
        is_stamped: bool,
        expired: u64,
    ) -> Result<Option<Gap>, CursorError> {
        let mut machine = record.machine::<()>();
        machine.surveyed(internals.survey(cursor, is_stamped));
        loop {
            match machine.poll() {
                Some(Step::Ask(Question::Expiry)) => {
                    machine.expiry_known(self.may_have_expired(record, expired).await?);
                }
                Some(Step::Report(gap)) => return Ok(Some(gap)),
                _ => return Ok(None),
            }
        }
    }
}
