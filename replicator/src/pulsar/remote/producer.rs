//! Making producers and registering schemas.

use std::fmt::Write;
use std::sync::Arc;

use bytes::Bytes;
use georepl_storage::Mailbox;

use super::machine::{FIRST, Identity};
use super::schemas::{self, schema_at};
use crate::producer::Opening;
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::connection::{Connection, Heard, PRODUCER, Seat};
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::wire::{self, ServerError};

/// The producers of one session.
pub(crate) struct Producers {
    pub(crate) connection: Arc<Connection>,
    /// Of all of them.
    pub(crate) mailbox: Arc<Mailbox<Heard>>,
    topic: Arc<str>,
    name: String,
    epoch: u64,
}

/// Whether a topic takes messages without a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Schemas {
    Optional,
    Enforced,
}

impl Producers {
    pub(crate) fn new(
        connection: Arc<Connection>,
        prefix: &str,
        remote: &str,
        opening: &Opening,
    ) -> Self {
        let Opening { source, session, incarnation, .. } = opening;
        // By the prefix a broker knows a replicator, and by what stands before the arrow its cluster. Deduplication is by the
        // whole name, so what is sent again on purpose needs another one.
        let mut name = replicator_name(prefix, &source.cluster, remote);
        if *incarnation > FIRST {
            write!(name, ".{}", incarnation.0).expect("a string takes any text");
        }
        let (topic, epoch) = (source.topic.clone(), session.counter.saturating_sub(1));
        Self { connection, mailbox: Arc::default(), topic, name, epoch }
    }

    pub(super) async fn make(&self, identity: Identity) -> Result<(Seat, Schemas), PulsarError> {
        let name = match identity {
            Identity::Regular => self.name.clone(),
            Identity::Repair(number) => format!("{}.repair-{number}", self.name),
        };
        let request = request(&self.topic, Some(name), self.epoch);
        let (seat, _, schemas) = make(&self.connection, &self.mailbox, request).await?;
        Ok((seat, schemas))
    }

    /// See [`schemas::prepare`].
    pub(crate) async fn register(
        &self,
        cluster: &Cluster,
        version: &[u8],
    ) -> Result<Option<Bytes>, PulsarError> {
        schemas::prepare(cluster, &self.connection, (&self.topic, &self.name), version).await
    }
}

pub(crate) fn require_positions(broker: &Connection) -> Result<(), PulsarError> {
    if broker.knows_positions {
        return Ok(());
    }
    Err(PulsarError::Unfit(format!(
        "send receipts from {} carry no source positions; upgrade to Pulsar 4.0.4 or later",
        broker.server_version
    )))
}

/// Creates and closes a producer that the broker treats as a replicator. Its name is unique, so a running one is not disturbed.
pub(crate) async fn try_replicator(
    broker: &Arc<Connection>,
    prefix: &str,
    topic: &str,
) -> Result<Schemas, PulsarError> {
    let name = format!("{prefix}.georepl-check-->{:016x}", fastrand::u64(..));
    let (seat, _, schemas) = make(broker, &Arc::default(), request(topic, Some(name), 0)).await?;
    seat.leave().await?;
    Ok(schemas)
}

/// Whether a source's replicator is connected. The stats of Pulsar 4.0 show only that of a configured cluster, so this
/// takes its name for a moment. It misses one whose name has changed with a seek.
pub(crate) async fn has_replicator(
    broker: &Arc<Connection>,
    prefix: &str,
    topic: &str,
    source: &str,
    remote: &str,
) -> Result<bool, PulsarError> {
    let request = request(topic, Some(replicator_name(prefix, source, remote)), 0);
    match make(broker, &Arc::default(), request).await {
        Ok((seat, ..)) => seat.leave().await.map(|()| false),
        Err(error) if error.says(Phrase::AlreadyConnected) => Ok(true),
        Err(error) if error.is_transient() => Err(error),
        // The topic takes no replicator.
        Err(_) => Ok(false),
    }
}

fn replicator_name(prefix: &str, source: &str, remote: &str) -> String {
    format!("{prefix}.{source}-->{remote}")
}

/// Makes a producer that sends nothing and closes it. Returns the name of the cluster, with which the name begins that a broker
/// gives to a producer: `east-0-17`.
pub(crate) async fn probe(broker: &Arc<Connection>, topic: &str) -> Result<Arc<str>, PulsarError> {
    let (seat, name, _) = make(broker, &Arc::default(), request(topic, None, 0)).await?;
    seat.leave().await?;
    let unnamed = || {
        PulsarError::Unfit(
            "cannot discover the cluster name; configure it (#NAME at the end of the address)"
                .into(),
        )
    };
    Ok(name.rsplitn(3, '-').nth(2).ok_or_else(unnamed)?.into())
}

fn request(topic: &str, name: Option<String>, epoch: u64) -> wire::Producer {
    wire::Producer {
        topic: topic.into(),
        user_provided_producer_name: Some(name.is_some()),
        producer_name: name,
        encrypted: Some(false),
        epoch: Some(epoch),
        producer_access_mode: Some(SHARED),
        txn_enabled: Some(false),
        ..Default::default()
    }
}

async fn make(
    broker: &Arc<Connection>,
    mailbox: &Arc<Mailbox<Heard>>,
    mut request: wire::Producer,
) -> Result<(Seat, String, Schemas), PulsarError> {
    // Before any request: a producer creates its topic.
    require_positions(broker)?;
    let mut schemas = Schemas::Optional;
    loop {
        let seat = broker.seat(mailbox.clone(), PRODUCER);
        (request.producer_id, request.request_id) = (seat.id, seat.id);
        match seat.take(request.clone()).await {
            Ok(wire::ProducerSuccess { producer_name, .. }) => {
                return Ok((seat, producer_name, schemas));
            }
            // It lets no producer in without a schema. Its own will do, since each message names the one that it has.
            Err(error)
                if error.is(ServerError::IncompatibleSchema) && schemas == Schemas::Optional =>
            {
                request.schema = schema_at(broker, &request.topic, None).await?;
                schemas = Schemas::Enforced;
            }
            Err(error) => return Err(error),
        }
    }
}

/// The topic's own producers go on beside it.
const SHARED: i32 = 0;
