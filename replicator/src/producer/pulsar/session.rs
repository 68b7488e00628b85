//! Drives the machine through one session: a producer at the broker that has the topic, and one task.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId, Mailbox};
use tokio::sync::{OwnedMutexGuard, watch};

use super::address::Address;
use super::cluster::Cluster;
use super::connection::{Connection, Heard, Route, Seat};
use super::error::{PulsarError, Remedy};
use super::machine::{Entry, Identity, Kind, Machine, Report, Search, Subject, Verdict};
use super::producer::{Producers, Schemas, probe, require_name};
use super::read_back;
use super::wire::{self, Command, PADDING_BYTES, Packets};
use crate::message::{Frame, FrameError, Outline, with_schema_version};
use crate::producer::{OpenedSession, Opening, Prepared, RemoteSession, SessionEvents};
use crate::session::Outgoing;

/// What the sessions of a source hand on to each other. Whoever has it is the only one that sends.
pub(super) struct Lane {
    machine: Machine,
    /// The opening of the session that had it last.
    opening: Opening,
    /// Where the topic is looked up; another cluster after a migration.
    service: Vec<Address>,
    /// Where the broker that gave the topic up has sent its producers.
    assigned: Option<Route>,
}

pub(super) struct Session {
    cluster: Arc<Cluster>,
    lane: OwnedMutexGuard<Lane>,
    events: SessionEvents,
    producers: Producers,
    /// It stays while entries are repaired: its name keeps other processes out.
    regular: Seat,
    repair: Option<Seat>,
    schemas: Schemas,
    /// The remote's version of a schema, by the source's.
    versions: BTreeMap<Bytes, Bytes>,
    /// What is left of the batch at hand, and the batches behind it.
    waiting: VecDeque<Outgoing<Prepared>>,
    later: VecDeque<Vec<Outgoing<Prepared>>>,
    /// Sends that wait for room in the connection.
    staged: Packets,
}

/// What has to be done before the next entry can be sent.
enum Errand {
    ReadBack(Search),
    Become(Identity),
    RegisterSchema(Position, Bytes),
    HoldBack(Position, String),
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
        let producers = Producers::new(connection, remote, &lane.opening);
        let made = producers.make(Identity::Regular).await;
        // Of a migration a producer is told beside the answer, or in its place.
        lane.hear_all(&cluster, &producers);
        let (regular, schemas) = made?;
        lane.check_name(&cluster, &producers.connection, remote).await?;
        let mut session = Self {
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
        while !self.lane.machine.has_failed() {
            let errand = self.stage();
            self.report();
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
                () = connection.send(&mut self.staged), if !self.staged.is_empty() => {}
                _ = submitted.recv_into(&mut batches), if self.waiting.is_empty() => {}
            }
            self.later.extend(batches.drain(..));
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Turns waiting entries into sends, as far as the machine lets it.
    fn stage(&mut self) -> Option<Errand> {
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
                Verdict::Send(sequence_id) => {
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
                Verdict::ReadBack(search) => return Some(Errand::ReadBack(search)),
                Verdict::Become(identity) => return Some(Errand::Become(identity)),
            }
            self.waiting.pop_front();
        }
        None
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
        let kind = match marker {
            Some(_) => Kind::Marker,
            None if is_chunk => Kind::Chunk,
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
            if theirs != ours {
                let head = Frame::parse(head.clone()).map_err(unreadable)?;
                let head = other_head.insert(with_schema_version(&head, payload, theirs));
                sealed = Outline::of(head).map_err(unreadable)?.checksum;
            }
        }
        let bytes = other_head.as_ref().unwrap_or(head).len() + payload.len();
        let limit = self.producers.connection.message_bytes_max;
        // A broker does not refuse what is too long for it: it closes the connection, with all producers on it.
        if payload.len() > limit || bytes + SEND_BYTES_MAX > limit + PADDING_BYTES {
            let words = format!("it has {bytes} bytes, and the broker's maxMessageSize is {limit}");
            return Err(Errand::HoldBack(position, words));
        }
        let sealed = sealed.unwrap_or(checksum);
        Ok((
            Entry { position, checksum: sealed, source_checksum: checksum, bytes, kind },
            other_head,
            send,
        ))
    }

    async fn carry_out(&mut self, errand: Errand) -> Result<(), PulsarError> {
        let Lane { machine, opening, .. } = &mut *self.lane;
        match errand {
            Errand::ReadBack(search) => {
                let mut look = pin!(read_back::run(
                    &self.cluster,
                    &self.producers.connection,
                    &opening.source,
                    search
                ));
                let found = match tokio::time::timeout(UNSAID_MAX, &mut look).await {
                    Ok(found) => found,
                    Err(_) => {
                        self.events.not_writable("its topic is read back, for entries in doubt");
                        look.await
                    }
                };
                match found {
                    Ok(found) => machine.read_back(found),
                    Err(error) => machine.read_back_failed(&error.to_string()),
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
            Errand::RegisterSchema(position, ours) => match self.producers.register(&ours).await {
                Ok(theirs) => drop(self.versions.insert(ours, theirs)),
                Err(error @ PulsarError::Unfit(_)) => {
                    machine.hold_back(position, error.to_string().into());
                }
                Err(error) => return Err(error),
            },
            Errand::HoldBack(position, why) => machine.hold_back(position, why.into()),
        }
        Ok(())
    }

    fn report(&mut self) {
        let Report { irregular, receipts, lost } = self.lane.machine.take_report();
        self.events.irregular(irregular);
        self.events.receipts(receipts);
        lost.into_iter().for_each(|why| self.events.lost(why));
    }
}

impl Lane {
    pub(super) fn new(cluster: &Cluster, opening: Opening) -> Self {
        let machine = Machine::new(cluster.config.order, opening.incarnation);
        Self { machine, opening, service: cluster.service.clone(), assigned: None }
    }

    /// What is known stays with the replicator and the incarnation that learnt it: between two owners of a cursor in this
    /// process there may have been one in another.
    pub(super) fn hand_to(&mut self, cluster: &Cluster, next: Opening) {
        let Opening { session, incarnation, .. } = self.opening;
        let is_same = session.owner == next.session.owner && incarnation == next.incarnation;
        if !is_same || next.session <= session {
            self.machine = Machine::new(cluster.config.order, next.incarnation);
        }
        self.opening = next;
    }

    async fn broker(&mut self, cluster: &Cluster) -> Result<Arc<Connection>, PulsarError> {
        match self.assigned.take() {
            Some(assigned) => cluster.connection(assigned).await,
            None => cluster.broker(&self.service, &self.opening.source.topic).await,
        }
    }

    /// A topic that lets no other producer in does not tell the name, and one that has migrated tells another.
    async fn check_name(
        &self,
        cluster: &Cluster,
        broker: &Arc<Connection>,
        given: &str,
    ) -> Result<(), PulsarError> {
        if cluster.own_name.get().is_none()
            && self.service == cluster.service
            && let Ok((name, _)) = probe(broker, &self.opening.source.topic).await
        {
            cluster.own_name.get_or_init(|| name);
        }
        cluster.own_name.get().map_or(Ok(()), |name| require_name(name, given))
    }

    fn hear_all(&mut self, cluster: &Cluster, producers: &Producers) {
        let mut news = Vec::new();
        producers.mailbox.take_into(&mut news);
        news.into_iter().for_each(|heard| self.hear(cluster, &producers.connection, heard));
    }

    fn hear(&mut self, cluster: &Cluster, connection: &Connection, heard: Heard) {
        match heard {
            Heard::Receipt(wire::SendReceipt {
                sequence_id,
                highest_sequence_id,
                message_id,
                ..
            }) => {
                let subject = match highest_sequence_id {
                    Some(wire::SendReceipt::OF_MARKER) => Subject::Marker { sequence: sequence_id },
                    Some(entry) => {
                        Subject::Entry(Position::new(LedgerId(sequence_id), EntryId(entry)))
                    }
                    None => return,
                };
                self.machine.receipt(subject, message_id.filter(|id| id.is_entry()));
            }
            Heard::Other(command) => self.on_command(cluster, connection.route(), *command),
            Heard::Ended(error) => self.machine.lose(error.to_string().into()),
            Heard::Message(..) => {}
        }
    }

    fn on_command(&mut self, cluster: &Cluster, from: &Route, command: Command) {
        match command {
            Command::SendError(wire::SendError { sequence_id, error, message, .. }) => {
                let error = PulsarError::server(error, &message);
                match error.remedy() {
                    Remedy::RetryEntry => {
                        self.machine.refused(sequence_id, error.to_string().into())
                    }
                    // What lasts, the next opening is told as well.
                    Remedy::Reconnect | Remedy::Block | Remedy::Stop => {
                        self.machine.lose(error.to_string().into());
                    }
                }
            }
            Command::CloseProducer(to) => {
                let urls = [&to.assigned_broker_service_url, &to.assigned_broker_service_url_tls];
                let broker = cluster.named(urls).ok().and_then(|mut hosts| hosts.pop());
                self.assigned = broker.map(|broker| match from.behind {
                    Some(_) => Route { behind: Some(broker), ..from.clone() },
                    None => Route { address: broker, behind: None },
                });
                self.machine.lose("the broker has closed the producer".into());
            }
            Command::TopicMigrated(to) => {
                match cluster.named([&to.broker_service_url, &to.broker_service_url_tls]) {
                    Ok(service) => {
                        self.machine.migrated();
                        self.machine.lose(format!("the topic has moved to {}", service[0]).into());
                        self.service = service;
                    }
                    Err(error) => self.machine.lose(format!("the topic has moved: {error}").into()),
                }
            }
            _ => {}
        }
    }
}

/// Handed to the connection at once: enough to spread its cost, and little that is sent behind a refusal.
const STAGED_BYTES: usize = 96 << 10;
/// Reading back that takes longer is named by `why`.
const UNSAID_MAX: Duration = Duration::from_millis(500);
/// The two sizes and the longest command of a send.
const SEND_BYTES_MAX: usize = 48;
