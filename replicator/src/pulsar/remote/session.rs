//! Drives the machine through one session: a producer at the broker that has the topic, and one task.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use georepl_cursor::Position;
use georepl_storage::Mailbox;
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep};

use super::lane::{Lane, SEQUENCE_BASE};
use super::machine::{Entry, Identity, Kind, Report, Search, Verdict};
use super::producer::{Producers, Schemas};
use super::progress::{INTERVAL, QueueMark, behind_entries};
use super::read_back;
use crate::message::{Frame, FrameError, Outline, with_schema_version, without_schema_version};
use crate::producer::Lookups;
use crate::producer::{OpenedSession, Prepared, RemoteSession, SessionEvents};
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::connection::Seat;
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::index::landmark::Landmark;
use crate::pulsar::index::receipts::Receipts;
use crate::pulsar::index::registry::registered;
use crate::pulsar::wire::{self, PADDING_BYTES, Packets};
use crate::schema::warn_of_deleted;
use crate::session::Outgoing;

pub(super) struct Session {
    cluster: Arc<Cluster>,
    lane: OwnedMutexGuard<Lane>,
    events: SessionEvents,
    producers: Producers,
    /// It stays while entries are repaired: its name keeps other processes out.
    regular: Seat,
    repair: Option<Seat>,
    schemas: Schemas,
    /// The remote's version of a schema, by the source's. `None` if the source has deleted it.
    versions: BTreeMap<Bytes, Option<Bytes>>,
    lookups: Lookups,
    /// What is left of the batch at hand, and the batches behind it.
    waiting: VecDeque<Outgoing<Prepared>>,
    later: VecDeque<Vec<Outgoing<Prepared>>>,
    /// Sends that wait for room in the connection.
    staged: Packets,
    /// The replicator's name for the cluster, if unverified. The replicator then submits entries instead of skipping them.
    unverified: Option<Arc<str>>,
    /// The topic has been assigned another connection, and moves when nothing is in flight.
    is_moving: bool,
    /// The next sequence id at the previous tick.
    sent_before_tick: u64,
    /// The sequence id whose receipt is late, and a mark after it.
    late: Option<(u64, QueueMark)>,
    /// Set if the topic has a subscription sync.
    receipts: Option<Arc<Receipts>>,
}

/// What has to be done before the next entry can be sent.
enum Errand {
    ReadBack(Search, Option<Landmark>),
    Become(Identity),
    RegisterSchema(Position, Bytes),
    HoldBack(Position, String),
    VerifyName(Position),
    ChangeConnection,
}

type Submitted = Mailbox<Vec<Outgoing<Prepared>>>;

/// The replicator's end of a session.
struct Handle {
    submitted: Arc<Submitted>,
    _alive: watch::Sender<()>,
}

impl RemoteSession for Handle {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        self.submitted.push(batch);
    }
}

impl Session {
    /// Makes the producer, and runs the session until it fails, is dropped, or `superseded` changes.
    pub(super) async fn open(
        cluster: Arc<Cluster>,
        remote: &str,
        mut lane: OwnedMutexGuard<Lane>,
        superseded: watch::Receiver<()>,
        events: SessionEvents,
    ) -> Result<OpenedSession, PulsarError> {
        let watermark = lane.machine.begin();
        let connection = lane.broker(&cluster).await?;
        let producers =
            Producers::new(connection, &cluster.options.replicator_prefix, remote, &lane.opening);
        let making = Box::pin(producers.make(Identity::Regular));
        let made = behind_entries(&producers.connection, &events, making).await;
        // Of a migration a producer is told beside the answer, or in its place.
        lane.hear_all(&cluster, &producers);
        let (regular, schemas) = made?;
        let unverified = lane.check_name(&cluster, &producers.connection, remote, &events).await?;
        let mut session = Self {
            receipts: registered(&cluster, &lane.opening.source),
            lookups: Lookups::new(cluster.config.schemas.as_deref()),
            cluster,
            lane,
            events,
            producers,
            regular,
            repair: None,
            schemas,
            versions: BTreeMap::new(),
            waiting: VecDeque::new(),
            later: VecDeque::new(),
            staged: Packets::default(),
            unverified,
            is_moving: false,
            sent_before_tick: 0,
            late: None,
        };
        // What came late while the last session was closed.
        session.report();
        let (submitted, (alive, dropped)) = (Arc::new(Mailbox::new()), watch::channel(()));
        tokio::spawn(session.run(submitted.clone(), [dropped, superseded]));
        Ok(OpenedSession { watermark, session: Box::new(Handle { submitted, _alive: alive }) })
    }

    async fn run(mut self, submitted: Arc<Submitted>, ends: [watch::Receiver<()>; 2]) {
        let [mut dropped, mut superseded] = ends;
        // Dropping `serve` at any await is safe: the machine knows of every send before the connection does.
        tokio::select! {
            () = self.serve(&submitted) => {}
            _ = dropped.changed() => {}
            Ok(()) = superseded.changed() => self.lane.machine.lose("a newer session was opened".into()),
        }
        self.report();
        self.receipts.iter().for_each(|receipts| receipts.end_session());
        submitted.close();
        let Self { cluster, mut lane, events, producers, regular, repair, .. } = self;
        // It keeps the replicator alive, and with that its region.
        drop(events);
        // Every answer that still comes is an entry less in doubt. Where the closing fails, the others stay so.
        let seats = repair.into_iter().chain([regular]);
        futures::future::join_all(seats.map(Seat::leave)).await;
        lane.hear_all(&cluster, &producers);
    }

    async fn serve(&mut self, submitted: &Submitted) {
        let (mut news, mut batches) = (Vec::new(), Vec::new());
        let mut tick = pin!(sleep(INTERVAL));
        while !self.lane.machine.has_failed() {
            let follow_up = self.lane.machine.follow_up();
            let errand = follow_up.map(|search| Errand::ReadBack(search, None)).or_else(|| {
                let errand = self.stage();
                self.report();
                errand
            });
            // What lies before the entry goes first, whatever becomes of the errand.
            if let Some(errand) = errand.filter(|_| self.lane.machine.is_quiet()) {
                if let Err(error) = Box::pin(self.carry_out(errand)).await {
                    self.lane.machine.lose(error.to_string().into());
                }
                continue;
            }
            let Producers { connection, mailbox, .. } = &self.producers;
            tokio::select! {
                biased;
                _ = mailbox.recv_into(&mut news) => for heard in news.drain(..) {
                    self.lane.hear(&self.cluster, connection, heard);
                },
                () = &mut tick, if !self.lane.machine.is_quiet() => {
                    tick.as_mut().reset(Instant::now() + INTERVAL);
                    self.on_tick();
                }
                () = connection.send(&mut self.staged), if !self.staged.is_empty() => {}
                _ = submitted.recv_into(&mut batches), if self.waiting.is_empty() => {}
            }
            if !self.versions.is_empty() && batches.iter().any(|it| self.lookups.expire(it)) {
                self.versions.clear();
            }
            self.later.extend(batches.drain(..));
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Handles a receipt that is late: the topic leaves a shared connection, and an upload counts as progress.
    fn on_tick(&mut self) {
        let (in_flight, connection) = (self.lane.machine.in_flight(), &self.producers.connection);
        if in_flight.start >= mem::replace(&mut self.sent_before_tick, in_flight.end) {
            return;
        }
        self.is_moving |= self.cluster.isolate(connection.route(), &self.lane.opening.source.topic);
        self.late.take_if(|(sequence, _)| *sequence != in_flight.start);
        let (_, mark) =
            self.late.get_or_insert_with(|| (in_flight.start, QueueMark::new(connection)));
        if mark.has_advanced(connection) {
            self.events.progress();
        }
    }

    /// Turns waiting entries into sends, as far as the machine lets it.
    fn stage(&mut self) -> Option<Errand> {
        if self.is_moving && self.repair.is_none() {
            return Some(Errand::ChangeConnection);
        }
        while self.staged.len() < STAGED_BYTES {
            let Some(outgoing) = self.waiting.front() else {
                self.waiting = self.later.pop_front().unwrap_or_default().into();
                if self.waiting.is_empty() && self.later.is_empty() {
                    break;
                }
                continue;
            };
            let (entry, head, send) = match self.prepare(outgoing) {
                Ok(prepared) => prepared,
                Err(errand) => return Some(errand),
            };
            match self.lane.machine.offer(outgoing.previous, entry) {
                Verdict::Send(sequence) => {
                    let sequence_id = SEQUENCE_BASE + sequence;
                    let payload = mem::take(&mut self.waiting[0].entry.payload);
                    let head = head.as_ref().unwrap_or(&self.waiting[0].entry.head);
                    if self.staged.is_empty() {
                        let count = self.waiting.len().min(1 + STAGED_BYTES / entry.bytes);
                        self.staged =
                            Packets::for_sends(count, SEND_BYTES_MAX + head.len(), payload.len());
                    }
                    self.staged.put(&wire::Send { sequence_id, ..send }, head, payload);
                }
                Verdict::Answered => {}
                Verdict::Wait => break,
                Verdict::ReadBack(search) => {
                    return Some(Errand::ReadBack(search, self.landmark_before(entry.position)));
                }
                Verdict::Become(identity) => return Some(Errand::Become(identity)),
            }
            self.waiting.pop_front();
        }
        None
    }

    fn landmark_before(&self, entry: Position) -> Option<Landmark> {
        let latest =
            registered::<Mutex<Option<Landmark>>>(&self.cluster, &self.lane.opening.source)?;
        latest.lock().filter(|it| it.echo < entry)
    }

    /// An entry as the machine sees it, the head of its frame if this remote needs another one, and its command.
    #[inline(always)]
    fn prepare(
        &self,
        outgoing: &Outgoing<Prepared>,
    ) -> Result<(Entry, Option<Bytes>, wire::Send), Errand> {
        let &Outgoing { position, entry: Prepared { ref head, ref payload, checksum }, .. } =
            outgoing;
        let unreadable = |error: FrameError| Errand::HoldBack(position, error.to_string());
        let Outline { checksum: mut sealed, messages, marker, is_chunk, schema_version: ours } =
            Outline::of(head).map_err(unreadable)?;
        if let Some(name) = &self.unverified {
            let frame = Frame::parse(head.clone()).map_err(unreadable)?;
            if !frame.facts().map_err(unreadable)?.is_meant_for(name) {
                return Err(Errand::VerifyName(position));
            }
        }
        let kind = match marker {
            Some(_) => Kind::Marker,
            None if is_chunk => Kind::Chunk,
            None if messages > 1 => Kind::Batch,
            None => Kind::Message,
        };
        let send = wire::Send {
            producer_id: self.repair.as_ref().unwrap_or(&self.regular).id,
            num_messages: i32::try_from(messages).ok().filter(|messages| *messages > 1),
            is_chunk: (kind == Kind::Chunk).then_some(true),
            marker: (kind == Kind::Marker).then_some(true),
            ..Default::default()
        };
        let mut other_head = None;
        if kind != Kind::Marker && (!ours.is_empty() || self.schemas == Schemas::Enforced) {
            let unknown = || Errand::RegisterSchema(position, Bytes::copy_from_slice(ours));
            let theirs = self.versions.get(ours).ok_or_else(unknown)?;
            if theirs.as_deref() != Some(ours) {
                let head = Frame::parse(head.clone()).map_err(unreadable)?;
                let head = other_head.insert(match theirs {
                    Some(theirs) => with_schema_version(&head, payload, theirs),
                    None => without_schema_version(&head.facts().map_err(unreadable)?, payload),
                });
                sealed = Outline::of(head).map_err(unreadable)?.checksum;
            }
        }
        let bytes = other_head.as_ref().unwrap_or(head).len() + payload.len();
        let limit = self.producers.connection.message_bytes_max;
        // A broker does not refuse what is too long for it: it closes the connection, with all producers on it.
        if payload.len() > limit || bytes + SEND_BYTES_MAX > limit + PADDING_BYTES {
            let words = format!(
                "the message has {bytes} bytes, and the broker's maxMessageSize is {limit}"
            );
            return Err(Errand::HoldBack(position, words));
        }
        let mut sealed = sealed.unwrap_or(checksum);
        // Read-back identifies a copy by its fingerprint.
        if self.lane.machine.held_checksum(position).is_some_and(|held| held != sealed) {
            let frame = Frame::parse(head.clone()).map_err(unreadable)?;
            sealed = read_back::fingerprint(&frame.facts().map_err(unreadable)?, payload);
        }
        Ok((
            Entry { position, checksum: sealed, source_checksum: checksum, bytes, kind },
            other_head,
            send,
        ))
    }

    async fn carry_out(&mut self, errand: Errand) -> Result<(), PulsarError> {
        let Lane { machine, opening, needs_name, .. } = &mut *self.lane;
        match errand {
            Errand::ReadBack(search, landmark) => {
                let (connection, source) = (&self.producers.connection, &opening.source);
                let mut look = pin!(read_back::run(
                    &self.cluster,
                    connection,
                    source,
                    search,
                    landmark,
                    &self.events
                ));
                let found = match tokio::time::timeout(UNSAID_MAX, &mut look).await {
                    Ok(found) => found,
                    Err(_) => {
                        self.events.not_writable(format!(
                            "{} is resolving sends with an unknown outcome",
                            crate::why::READ_BACK
                        ));
                        look.await
                    }
                };
                self.events.writable();
                match found {
                    Ok(found) => machine.read_back(found),
                    Err(error) => {
                        if machine.read_back_failed(&error.to_string()) {
                            read_back::record_problem(&self.cluster, source, error.to_string());
                        }
                    }
                }
            }
            Errand::Become(identity) => {
                if let Some(repair) = self.repair.take() {
                    repair.leave().await?;
                }
                if identity != Identity::Regular {
                    self.repair = Some(self.producers.make(identity).await?.0);
                }
            }
            Errand::RegisterSchema(position, ours) => {
                match self.producers.register(&self.cluster, &ours).await {
                    Ok(theirs) => {
                        if theirs.is_none() {
                            warn_of_deleted(&opening.source.topic, &ours);
                        }
                        self.versions.insert(ours, theirs);
                    }
                    Err(error @ PulsarError::Unfit(_)) => {
                        machine.hold_back(position, error.to_string().into());
                    }
                    Err(error) => return Err(error),
                }
            }
            Errand::HoldBack(position, why) => machine.hold_back(position, why.into()),
            Errand::VerifyName(position) => {
                *needs_name = true;
                machine.lose(format!("skipping {position} needs a verified cluster name").into());
            }
            Errand::ChangeConnection => {
                let route = self.producers.connection.route().clone();
                let connection =
                    self.cluster.topic_connection(route, &opening.source.topic).await?;
                self.regular.close().await?;
                self.producers.connection = connection;
                (self.regular, self.schemas) = self.producers.make(Identity::Regular).await?;
                self.is_moving = false;
            }
        }
        Ok(())
    }

    fn report(&mut self) {
        let stored = mem::take(&mut self.lane.stored);
        if let Some(receipts) = &self.receipts {
            receipts.record(&stored, !self.lane.machine.is_quiet());
        }
        let Report { irregular, receipts, lost } = self.lane.machine.take_report();
        self.events.irregular(irregular);
        self.events.receipts(receipts);
        lost.into_iter().for_each(|why| self.events.lost(why));
    }
}

/// Handed to the connection at once: enough to spread its cost, and little that is sent behind a refusal.
const STAGED_BYTES: usize = 96 << 10;
/// Reading back that takes longer is named by `why`.
const UNSAID_MAX: Duration = Duration::from_millis(500);
/// The two sizes and the longest command of a send.
const SEND_BYTES_MAX: usize = 48;
