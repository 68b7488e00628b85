//! The anchor: a durable, exclusive subscription that gets no permits. It retains the backlog,
//! elects the owner and holds the record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use georepl_cursor::{Place, Progress};
use georepl_storage::Mailbox;
use hyper::StatusCode;

use super::PulsarSource;
use super::error::CursorError;
use super::machine::{Gap, GapKind};
use super::record::{Record, Stamp};
use crate::pulsar::client::admin::{InternalStats, offered};
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::connection::{Heard, Seat};
use crate::pulsar::client::consumer::Subscribe;
use crate::pulsar::client::error::one_line;
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN, id_before, place_after};
use crate::pulsar::wire::{Command, ServerError};
use crate::text_cause::TextCause;

/// A standby may win the anchor after each eviction.
const EVICTIONS_MAX: usize = 8;
/// The note with the source's name.
const SENDER: &str = "sender";
const WRITES_MAX: u32 = 5;
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Where a new anchor starts. An existing one stays where it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Begin {
    /// At the first entry, including the compacted history.
    #[default]
    Earliest,
    /// After the last entry.
    Latest,
    /// At the first entry that was published at or after this time.
    Time(SystemTime),
    /// At the mark-delete position of this subscription, such as `pulsar.repl.east`. The remote
    /// is then expected to have earlier copies.
    Subscription(String),
}

pub(super) struct Anchor {
    pub(super) source: Arc<PulsarSource>,
    pub(super) topic: Arc<str>,
    pub(super) remote: Arc<str>,
    pub(super) name: String,
    pub(super) seat: Seat,
    /// Also gets the reader's entries.
    pub(super) mailbox: Arc<Mailbox<Heard>>,
}

/// An anchor's state at opening.
pub(super) struct Loaded {
    pub(super) record: Record,
    /// `None` if the record is not stored yet.
    pub(super) stored: Option<Record>,
    pub(super) internals: InternalStats,
    pub(super) is_stamped: bool,
    pub(super) expired: u64,
}

impl Anchor {
    /// Connects to the anchor, and creates it if needed. With `evict` it disconnects the owner, and
    /// returns the stamp that this has erased.
    pub(super) async fn connect(
        source: Arc<PulsarSource>,
        topic: &str,
        remote: &str,
        evict: bool,
    ) -> Result<(Self, Option<Stamp>), CursorError> {
        let (name, mailbox) = (source.anchor_name(remote), Arc::new(Mailbox::new()));
        let (connection, mut erased) = (source.connection(topic).await?, None);
        let from_earliest = source.has_ledger(topic).await?;
        let mut subscribe = Subscribe { from_earliest, ..Subscribe::durable(topic, &name) };
        let mut has_created = false;
        for _ in 0..EVICTIONS_MAX {
            let subscribed = match subscribe.send(&connection, mailbox.clone()).await {
                Err(error) if error.is(ServerError::SubscriptionNotFound) => {
                    source.create_subscription(topic, &name).await?;
                    continue;
                }
                // The broker checks its limit first.
                Err(error)
                    if error.is_consumer_limit() && source.is_owned(topic, &name).await? =>
                {
                    Err(CursorError::Standby(String::new()))
                }
                subscribed => subscribed.map_err(CursorError::from),
            };
            let mut news = Vec::new();
            mailbox.take_into(&mut news);
            if let Some(heard) = news.first() {
                return Err(closed(heard));
            }
            match subscribed {
                Ok(seat) => {
                    let (topic, remote) = (topic.into(), remote.into());
                    return Ok((Self { source, topic, remote, name, seat, mailbox }, erased));
                }
                Err(CursorError::Standby(_)) if evict => {
                    let cursor = source.internals(topic).await?.cursor(&name)?;
                    erased = cursor.stamp.or(erased);
                    source.reset(topic, &name, cursor.mark_delete).await?;
                }
                Err(CursorError::Standby(_)) => break,
                Err(CursorError::NotFound(_)) => {
                    if has_created || !source.is_partition(topic).await? {
                        return Err(source.no_such_topic(topic));
                    }
                    // A broker deletes a topic's partitions first, and would leave this one behind.
                    if source.anchors.lock().contains_key(&(topic.to_owned(), name.clone())) {
                        return Err(CursorError::Unavailable(format!(
                            "{topic} was deleted; waiting until its topic is gone, or a client uses it"
                        )));
                    }
                    if std::mem::replace(&mut subscribe.creates_topic, true) {
                        source.create_partition(topic).await?;
                        has_created = true;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Err(CursorError::Standby(format!(
            "standing by: another process is connected to subscription {name}"
        )))
    }

    /// Reads the record, or makes a new one. `remembered` is this process's last stamp.
    pub(super) async fn load(
        &self,
        begin: &Begin,
        remembered: Option<Stamp>,
        erased: Option<Stamp>,
        uncopied: Option<Record>,
    ) -> Result<Loaded, CursorError> {
        let subscription = self.source.subscription(&self.topic, &self.name).await?;
        let internals = self.source.internals(&self.topic).await?;
        let (found, expired) =
            (subscription.record(&self.name)?.or(uncopied), subscription.expired);
        let stored = found.clone().filter(|record| record.topic == *self.topic);
        let Some(mut record) = stored.clone() else {
            let (mut record, is_stamped) = match &found {
                Some(parent) => {
                    let anchor = internals.cursor(&self.name)?;
                    subscription
                        .inherit(&self.source, parent, &self.topic, &internals, anchor)
                        .await?
                }
                None => (Record { expired, ..self.new_record(begin, &internals).await? }, true),
            };
            if let Some(Stamp { place: from, .. }) = remembered {
                self.source.refuse_migrated().await?;
                record.gap = Some(Gap { kind: GapKind::AnchorLost, from, to: record.floor() });
            }
            self.note_sender(&mut record)?;
            return Ok(Loaded { record, stored, internals, is_stamped, expired });
        };
        let stamp = internals.cursor(&self.name)?.stamp.or(erased);
        let is_stamped = stamp.is_some_and(|stamp| record.advance(stamp));
        remembered.map(|stamp| record.advance(stamp));
        self.note_sender(&mut record)?;
        Ok(Loaded { record, stored, internals, is_stamped, expired })
    }

    fn note_sender(&self, record: &mut Record) -> Result<(), CursorError> {
        self.source.check_sender(&record.notes, &record.progress)?;
        record.notes.insert(SENDER.into(), self.source.name().to_string());
        Ok(())
    }

    async fn new_record(
        &self,
        begin: &Begin,
        internals: &InternalStats,
    ) -> Result<Record, CursorError> {
        let (topic, ledgers) = (&*self.topic, &internals.ledgers);
        let place = match begin {
            Begin::Earliest => ORIGIN,
            Begin::Latest => ledgers.end(),
            Begin::Time(time) => self.source.place_at_time(topic, *time).await?,
            Begin::Subscription(name) => {
                let Some(cursor) = internals.cursors.get(name) else {
                    // An anchor without a replication would only retain a backlog.
                    self.seat.close().await?;
                    self.source.unsubscribe(topic, &self.name).await?;
                    return Err(CursorError::Refused(format!(
                        "{topic} has no subscription {name} to start at; choose another start"
                    )));
                };
                cursor.acked.mark_delete.max(ledgers.start())
            }
        };
        let (place, history_end) = start_at(place, internals);
        let is_new = !matches!(begin, Begin::Subscription(_));
        Ok(Record { history_end, is_new, ..Record::new(topic, place) })
    }

    /// Stores the record. Pulsar cannot fence that write, so the consumer is checked first.
    pub(super) async fn write(&self, record: &Record) -> Result<(), CursorError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            self.seat.positions().await?;
            match self.source.write_record(&self.name, record).await {
                // The broker writes the same metadata when it opens the cursor's ledger.
                Err(error) if error.says(Phrase::ConcurrentUpdate) && attempts < WRITES_MAX => {
                    tokio::time::sleep(WRITE_RETRY_DELAY * attempts).await;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Whether an open transaction keeps the entries after `place` from every reader.
    pub(super) async fn is_hidden_from(&self, place: Place) -> Result<bool, CursorError> {
        if self.seat.connection.may_report_wrong_end() {
            return Ok(self
                .source
                .admin()
                .hidden_from(&self.topic)
                .await?
                .is_some_and(|it| it <= place));
        }
        Ok(place_after(self.seat.positions().await?.0) <= place)
    }

    /// Releases the entries before the record's place. A broker ignores a backward ack.
    pub(super) fn acknowledge(&self, record: &Record, ledgers: &Ledgers, mark_delete: Place) {
        let (floor, properties) = (record.floor(), record.stamp().properties());
        // A broker moves a cursor into an empty ledger only from the end of the previous one.
        if let Some(previous) = ledgers.end_before(floor).filter(|_| floor.entries == 0) {
            self.seat.ack_cumulative(id_before(previous), &properties);
        }
        // If that ledger is trimmed, the cursor cannot move at all, and takes the stamp where it is.
        if floor == ledgers.start() && mark_delete < floor {
            self.seat.ack_cumulative(id_before(mark_delete), &properties);
        }
        self.seat.ack_cumulative(id_before(floor), &properties);
    }

    /// Moves the anchor back to the stored record, if it has passed entries that we still need.
    /// No reader may be open.
    pub(super) async fn retain(
        &mut self,
        record: &Record,
        internals: &InternalStats,
    ) -> Result<(), CursorError> {
        let mark_delete = internals.cursor(&self.name)?.mark_delete;
        if internals.ledgers.count(record.floor(), mark_delete) == 0 {
            return Ok(());
        }
        self.seat.close().await?;
        self.source.reset(&self.topic, &self.name, record.floor()).await?;
        let subscribe = Subscribe::durable(&self.topic, &self.name);
        self.seat = subscribe.send(&self.seat.connection, self.mailbox.clone()).await?;
        let current =
            self.source.subscription(&self.topic, &self.name).await?.record(&self.name)?;
        if current.as_ref() != Some(record) {
            return Err(CursorError::Unavailable("another process has changed the anchor".into()));
        }
        Ok(())
    }
}

/// Why the broker has ended a consumer.
pub(super) fn closed(heard: &Heard) -> CursorError {
    match heard {
        Heard::Ended(error) => (**error).clone().into(),
        Heard::Other(command) if let Command::TopicMigrated(to) = &**command => {
            migrated(to.broker_service_url.as_deref().or(to.broker_service_url_tls.as_deref()))
        }
        _ => CursorError::Unavailable(
            "the source broker closed the consumer: the topic was unloaded or deleted, or an \
             operator changed the subscription"
                .into(),
        ),
    }
}

pub(super) fn migrated(url: Option<&str>) -> CursorError {
    CursorError::Refused(format!(
        "the topic has moved to {} in a blue-green migration; replicate from that cluster",
        one_line(url.unwrap_or("another cluster"))
    ))
}

/// The place and the end of the compacted history, for a start at `wanted`.
pub(super) fn start_at(wanted: Place, internals: &InternalStats) -> (Place, Option<Place>) {
    let (start, end) = (internals.ledgers.start(), internals.ledgers.end());
    if (wanted == ORIGIN || wanted < start) && internals.is_compacted {
        return (wanted, Some(start));
    }
    (wanted.clamp(start, end), None)
}

impl PulsarSource {
    /// Fails if an anchor's copies have another source name, because they would not be recognised.
    #[doc(hidden)]
    pub fn check_sender(
        &self,
        notes: &BTreeMap<String, String>,
        progress: &Progress,
    ) -> Result<(), CursorError> {
        match notes.get(SENDER).filter(|_| progress.last_published.is_some()) {
            Some(earlier) if **earlier != *self.name => Err(self.other_sender(earlier)),
            _ => Ok(()),
        }
    }

    /// The refusal of a remote whose copies give this source the name `earlier`.
    #[doc(hidden)]
    pub fn other_sender(&self, earlier: &str) -> CursorError {
        let (name, earlier) = (&self.name, one_line(earlier));
        CursorError::Refused(format!(
            "the remote's copies name their source {earlier}, not {name}; end the source's address \
             with {}#{earlier}, or delete the copies, run georepl remote remove and \
             start again",
            TextCause::WrongName
        ))
    }

    /// A cluster that has migrated deletes each drained subscription, which looks like a lost anchor.
    pub(super) async fn refuse_migrated(&self) -> Result<(), CursorError> {
        let state = self.admin().get(&format!("clusters/{}/migrate", self.name)).await;
        let Some(state) = offered(state)? else { return Ok(()) };
        let url = &state["migratedClusterUrl"];
        match state["migrated"] == true {
            true => Err(migrated(
                url["brokerServiceUrl"].as_str().or_else(|| url["brokerServiceUrlTls"].as_str()),
            )),
            false => Ok(()),
        }
    }

    /// A terminated topic without entries has none. A request for a subscription at its earliest
    /// entry fails, and the broker never answers another one for that name.
    async fn has_ledger(&self, topic: &str) -> Result<bool, CursorError> {
        if self.with_ledger.lock().contains(topic) {
            return Ok(true);
        }
        let has_ledger = match self.internals(topic).await {
            Ok(stats) => stats.has_ledger,
            Err(error @ CursorError::Unavailable(_)) => return Err(error),
            // The subscription creates a partition, or reports the problem.
            Err(_) => return Ok(true),
        };
        self.with_ledger.lock().extend(has_ledger.then(|| topic.to_owned()));
        Ok(has_ledger)
    }

    /// For a namespace that creates no topics automatically. Pulsar deletes inactive partitions, and keeps their topic.
    async fn create_partition(&self, partition: &str) -> Result<(), CursorError> {
        match self.admin().create(partition, 0).await {
            Err(error) if error.is_denial() => Err(CursorError::Refused(format!(
                "{partition} does not exist, and the role may not create it; run pulsar-admin topics \
                 create-missed-partitions, or leave the topic out"
            ))),
            // Another process has created it.
            Err(error) if error.has_status(StatusCode::CONFLICT) => Ok(()),
            created => Ok(created?),
        }
    }

    async fn is_owned(&self, topic: &str, anchor: &str) -> Result<bool, CursorError> {
        Ok(self.subscriptions(topic).await?.get(anchor).is_some_and(|it| it.consumer.is_some()))
    }

    /// The place before the first entry that was published at or after `time`.
    ///
    /// # Errors
    /// [`CursorError`].
    #[doc(hidden)]
    pub async fn place_at_time(&self, topic: &str, time: SystemTime) -> Result<Place, CursorError> {
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        self.place_at(topic, since_epoch.as_millis().try_into().unwrap_or(u64::MAX >> 1)).await
    }
}
