//! Reads the state of a topic's anchors without connecting to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use georepl_cursor::{Place, Progress};

use super::PulsarSource;
use super::error::CursorError;
use super::machine::{Gap, Question, Step};
use super::record::Record;
use super::rest::{Cursor, Subscription, not_loaded};
use crate::pulsar::client::admin::{InternalStats, Reading};
use crate::pulsar::client::consumer::Subscribe;
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN};
use crate::pulsar::wire::ServerError;

/// A broker shows a new subscription within this time after its cursor.
const CREATION_TIME: Duration = Duration::from_millis(500);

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
    /// Whether Pulsar's own replicator has a cursor on it.
    #[doc(hidden)]
    pub has_replicator: bool,
}

/// One remote's anchor. The place of a running replication lags by about a second.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AnchorState {
    /// False if no process has stored a position with the anchor.
    pub is_recorded: bool,
    /// Everything before this place is replicated.
    pub place: Place,
    /// The retained entries after it, including markers. In the compacted history it is an upper bound.
    pub backlog: u64,
    /// The address of the process that is connected to the anchor, as the broker sees it.
    pub owner: Option<String>,
    /// The recorded gap, or the one that the next opening will find.
    pub gap: Option<Gap>,
    /// The replicator's state.
    pub progress: Progress,
    /// See [`PulsarCursor::set_notes`](super::PulsarCursor::set_notes).
    pub notes: BTreeMap<String, String>,
}

impl PulsarSource {
    /// The state of a topic and of its anchors. It changes no stored state, but briefly connects to
    /// an anchor that the broker has not loaded.
    ///
    /// # Errors
    /// [`CursorError`].
    #[doc(hidden)]
    pub async fn inspect(&self, topic: &str) -> Result<TopicState, CursorError> {
        self.inspect_in(topic, &Reading::default()).await
    }

    pub(crate) fn inspect_in<'a>(
        &'a self,
        topic: &'a str,
        reading: &'a Reading,
    ) -> BoxFuture<'a, Result<TopicState, CursorError>> {
        Box::pin(async move {
            let mut subscriptions = match self.subscriptions_in(topic, reading).await {
                Err(CursorError::NotFound(_)) if self.is_partition(topic).await? => {
                    let (ledgers, anchors) = Default::default();
                    return Ok(TopicState {
                        ledgers,
                        entries: 0,
                        bytes: 0,
                        anchors,
                        has_replicator: false,
                    });
                }
                Err(CursorError::NotFound(_)) => {
                    self.refuse_scalable(topic).await?;
                    return Err(self.no_such_topic(topic));
                }
                subscriptions => subscriptions?,
            };
            let internals = self.admin().using(reading).internal_stats(topic).await?;
            let prefix = self.anchor_name("");
            for name in internals.cursors.keys().filter(|name| name.starts_with(&prefix)) {
                if !subscriptions.contains_key(name) {
                    subscriptions = Box::pin(self.load_anchor(topic, name)).await?;
                }
            }
            let mut anchors = BTreeMap::new();
            for (name, subscription) in subscriptions {
                let (Some(remote), Ok(cursor)) =
                    (name.strip_prefix(&prefix), internals.cursor(&name))
                else {
                    continue;
                };
                let stored = match subscription.record(&name)? {
                    None => self.uncopied_record(topic, &name).await?,
                    stored => stored,
                };
                let is_recorded = stored.is_some();
                let (mut record, is_stamped) = match stored {
                    Some(mut record) if record.topic == topic => {
                        let is_stamped = cursor.stamp.is_some_and(|stamp| record.advance(stamp));
                        (record, is_stamped)
                    }
                    Some(parent) => {
                        subscription.inherit(self, &parent, topic, &internals, cursor).await?
                    }
                    None => (Record::new(topic, internals.ledgers.start()), true),
                };
                if subscription.consumer.is_none() && !record.is_blocked() {
                    let found = self.find_gap(
                        &record,
                        &internals,
                        cursor,
                        is_stamped,
                        subscription.expired,
                    );
                    found.await?.into_iter().for_each(|gap| record.add_gap(gap));
                }
                if record.place == ORIGIN && record.history_end.is_none() && record.gap.is_none() {
                    record.place = internals.ledgers.start();
                }
                let history =
                    if record.place < record.floor() { internals.compacted.max(1) } else { 0 };
                let Record { place, gap, progress, notes, .. } = record;
                let backlog = internals.ledgers.count(place, internals.ledgers.end()) + history;
                let owner = subscription.consumer;
                anchors.insert(
                    remote.into(),
                    AnchorState { is_recorded, place, backlog, owner, gap, progress, notes },
                );
            }
            let (entries, bytes) = (internals.entries(), internals.bytes);
            let replicators = self.replicator_cursor("");
            let has_replicator =
                internals.cursors.keys().any(|name| name.starts_with(&replicators));
            Ok(TopicState { ledgers: internals.ledgers, entries, bytes, anchors, has_replicator })
        })
    }

    /// With `lazyCursorRecovery`, a broker shows a subscription only after it has had a consumer.
    async fn load_anchor(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<BTreeMap<String, Subscription>, CursorError> {
        // Otherwise the anchor is being created or deleted.
        tokio::time::sleep(CREATION_TIME).await;
        let subscriptions = self.subscriptions(topic).await?;
        if subscriptions.contains_key(name) || self.internals(topic).await?.cursor(name).is_err() {
            return Ok(subscriptions);
        }
        let connection = self.connection(topic).await?;
        match Subscribe::durable(topic, name).send(&connection, Arc::default()).await {
            Ok(seat) => seat.leave().await?,
            Err(error) if error.is(ServerError::ConsumerBusy) => {}
            Err(error) if error.is_transient() => return Err(error.into()),
            Err(_) => return Err(CursorError::Refused(not_loaded(name))),
        }
        self.subscriptions(topic).await
    }

    async fn find_gap(
        &self,
        record: &Record,
        internals: &InternalStats,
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
