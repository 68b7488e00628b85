//! The state of a topic that outlives its sessions, and how the broker's responses change it.

use std::sync::Arc;

use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};

use super::machine::{Kind, Machine, Subject};
use super::name::Name;
use super::producer::Producers;
use crate::producer::{Opening, SessionEvents};
use crate::pulsar::client::address::Address;
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::connection::{Connection, Heard, Route};
use crate::pulsar::client::error::{PulsarError, Remedy};
use crate::pulsar::client::ledgers::place_after;
use crate::pulsar::index::receipts::StoredCopy;
use crate::pulsar::wire::{self, Command, MessageId};

/// Added to the machine's sequence ids on the wire.
///
/// One field of a receipt holds the source's ledger id for a replicator, and the echoed sequence id for any other producer.
/// No ledger id is this high, so an echo cannot confirm an entry.
pub(super) const SEQUENCE_BASE: u64 = 0x7f80 << 48;

/// What the sessions of a source hand on to each other. Whoever has it is the only one that sends.
pub(super) struct Lane {
    pub(super) machine: Machine,
    /// The opening of the session that had it last.
    pub(super) opening: Opening,
    /// Where the topic is looked up; another cluster after a migration.
    service: Vec<Address>,
    /// Where the broker that gave the topic up has sent its producers.
    assigned: Option<Route>,
    /// The next entry can only be skipped, so the next session needs a verified cluster name.
    pub(super) needs_name: bool,
    /// Why the replicator has to stop instead of opening another session.
    pub(super) fatal: Option<Arc<str>>,
    /// The receipts since the session's last report.
    pub(super) stored: Vec<StoredCopy>,
}

impl Lane {
    pub(super) fn new(cluster: &Cluster, opening: Opening) -> Self {
        let machine = Machine::new(cluster.config.order, opening.incarnation);
        Self {
            machine,
            opening,
            service: cluster.service.clone(),
            assigned: None,
            needs_name: false,
            fatal: None,
            stored: Vec::new(),
        }
    }

    /// What is known stays with the replicator and the incarnation that learnt it: between two owners of a cursor in this
    /// process there may have been one in another.
    pub(super) fn hand_to(&mut self, cluster: &Cluster, next: Opening) {
        let Opening { session, incarnation, .. } = self.opening;
        let is_same = session.owner == next.session.owner && incarnation == next.incarnation;
        if !is_same || next.session <= session {
            self.machine = Machine::new(cluster.config.order, next.incarnation);
            self.needs_name = false;
        }
        self.stored.clear();
        self.opening = next;
    }

    pub(super) async fn broker(
        &mut self,
        cluster: &Cluster,
    ) -> Result<Arc<Connection>, PulsarError> {
        match self.assigned.take() {
            Some(assigned) => cluster.topic_connection(assigned, &self.opening.source.topic).await,
            None => cluster.broker(&self.service, &self.opening.source.topic).await,
        }
    }

    /// Tells the replicator whether it may skip messages by `replicate_to`. Returns its name for the cluster if it may not.
    pub(super) async fn check_name(
        &self,
        cluster: &Cluster,
        broker: &Arc<Connection>,
        given: &str,
        events: &SessionEvents,
    ) -> Result<Option<Arc<str>>, PulsarError> {
        let name = match self.service == cluster.service {
            true => Name::verify(cluster, broker, &self.opening.source.topic).await?,
            false => Name::before_migration(cluster)?,
        };
        let Some(routing) = &events.routing else {
            return name.objection(given).map_or(Ok(None), |why| Err(PulsarError::Unfit(why)));
        };
        let objection = name.objection(&routing.remote);
        routing.allow_skipping(objection.is_none());
        match objection {
            Some(why) if self.needs_name => Err(PulsarError::Unfit(why)),
            objection => Ok(objection.map(|_| routing.remote.clone())),
        }
    }

    pub(super) fn hear_all(&mut self, cluster: &Cluster, producers: &Producers) {
        let mut news = Vec::new();
        producers.mailbox.take_into(&mut news);
        news.into_iter().for_each(|heard| self.hear(cluster, &producers.connection, heard));
    }

    pub(super) fn hear(&mut self, cluster: &Cluster, connection: &Connection, heard: Heard) {
        match heard {
            Heard::Receipt(wire::SendReceipt {
                sequence_id,
                highest_sequence_id,
                message_id,
                ..
            }) => {
                let subject = match highest_sequence_id {
                    Some(wire::SendReceipt::OF_MARKER) => {
                        Subject::Marker { sequence: sequence_id.wrapping_sub(SEQUENCE_BASE) }
                    }
                    _ if sequence_id >= SEQUENCE_BASE => return self.on_echo(cluster, connection),
                    Some(entry) => {
                        Subject::Entry(Position::new(LedgerId(sequence_id), EntryId(entry)))
                    }
                    None => return,
                };
                self.stored.extend(message_id.and_then(|id| self.stored_copy(subject, id)));
                self.machine.receipt(subject, message_id.filter(|id| id.is_entry()));
            }
            Heard::Other(command) => self.on_command(cluster, connection.route(), *command),
            Heard::Ended(error) => self.machine.lose(error.to_string().into()),
            Heard::Message(..) => {}
        }
    }

    /// `None` for a duplicate, and for a marker, which no subscription delivers.
    fn stored_copy(&self, subject: Subject, id: MessageId) -> Option<StoredCopy> {
        let entry = self.machine.unanswered(subject).filter(|it| it.kind != Kind::Marker)?;
        Some(StoredCopy {
            at: place_after(id).entry_before()?,
            origin: entry.position,
            is_chunk: entry.kind == Kind::Chunk,
            is_batch: entry.kind == Kind::Batch,
        })
    }

    fn on_echo(&mut self, cluster: &Cluster, connection: &Connection) {
        let (prefix, version) = (&cluster.options.replicator_prefix, &connection.server_version);
        let why = format!(
            "send receipts carry no source positions: either the brokers' replicatorPrefix is not {prefix} \
             (set replicator-prefix to theirs), or brokers behind a proxy are older than 4.0.4 (the server \
             reports {version})"
        );
        self.machine.lose(self.fatal.insert(why.into()).clone());
    }

    fn on_command(&mut self, cluster: &Cluster, from: &Route, command: Command) {
        match command {
            Command::SendError(wire::SendError { sequence_id, error, message, .. }) => {
                let error = PulsarError::server(error, &message);
                match error.remedy() {
                    Remedy::RetryEntry => self
                        .machine
                        .refused(sequence_id.wrapping_sub(SEQUENCE_BASE), error.to_string().into()),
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
                self.machine.lose("the broker closed the producer".into());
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
