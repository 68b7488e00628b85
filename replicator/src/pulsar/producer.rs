//! Making producers and registering schemas.

use std::fmt::Write;
use std::sync::Arc;

use bytes::Bytes;
use georepl_storage::Mailbox;

use super::config::PulsarConfig;
use super::connection::{Connection, Heard, PRODUCER, Seat};
use super::error::{PulsarError, Remedy};
use super::machine::{FIRST, Identity};
use super::wire::{self, Schema, ServerError};
use crate::producer::Opening;

/// The producers of one session.
pub(super) struct Producers {
    pub(super) connection: Arc<Connection>,
    /// Of all of them.
    pub(super) mailbox: Arc<Mailbox<Heard>>,
    topic: Arc<str>,
    name: String,
    epoch: u64,
}

/// Whether a topic takes messages without a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Schemas {
    Optional,
    Enforced,
}

impl Producers {
    pub(super) fn new(
        connection: Arc<Connection>,
        prefix: &str,
        remote: &str,
        opening: &Opening,
    ) -> Self {
        let Opening { source, session, incarnation, .. } = opening;
        // By the prefix a broker knows a replicator, and by what stands before the arrow its cluster. Deduplication is by the
        // whole name, so what is sent again on purpose needs another one.
        let mut name = format!("{prefix}.{}-->{remote}", source.cluster);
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

    /// The remote's version of the schema that the source calls `version`.
    ///
    /// # Errors
    /// [`PulsarError::Unfit`] if messages with it are not for the remote as things are.
    pub(super) async fn register(&self, version: &[u8]) -> Result<Bytes, PulsarError> {
        let schema = source_schema(self.connection.config(), &self.topic, version).await?;
        let topic = self.topic.to_string();
        match self
            .connection
            .ask(|request_id| wire::GetOrCreateSchema { request_id, topic, schema })
            .await
        {
            Ok(wire::GetOrCreateSchemaResponse { schema_version, .. }) => {
                Ok(schema_version.unwrap_or_default())
            }
            Err(error) if error.remedy() == Remedy::RetryEntry => {
                Err(PulsarError::Unfit(format!("the remote rejected its schema: {error}")))
            }
            Err(error) => Err(error),
        }
    }
}

/// The schema that the remote has to know for messages of this version.
pub(super) async fn source_schema(
    config: &PulsarConfig,
    topic: &str,
    version: &[u8],
) -> Result<Schema, PulsarError> {
    if version.is_empty() {
        let words = "a message has no schema, and the topic enforces schema validation";
        return Err(PulsarError::Unfit(words.into()));
    }
    let schema = match &config.schemas {
        Some(source) => source.schema(topic, version).await,
        None => Ok(None),
    };
    schema.map_err(|error| PulsarError::Config(error.to_string()))?.ok_or_else(|| {
        let version: String = version.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        PulsarError::Unfit(format!(
            "the source has no schema version {version}; register it at the source"
        ))
    })
}

pub(super) fn require_positions(broker: &Connection) -> Result<(), PulsarError> {
    if broker.knows_positions {
        return Ok(());
    }
    Err(PulsarError::Unfit(format!(
        "send receipts from {} carry no source positions; upgrade to Pulsar 4.0.4 or later",
        broker.server_version
    )))
}

/// Creates and closes a producer that the broker treats as a replicator. Its name is unique, so a running one is not disturbed.
pub(super) async fn try_replicator(
    broker: &Arc<Connection>,
    prefix: &str,
    topic: &str,
) -> Result<Schemas, PulsarError> {
    let name = format!("{prefix}.georepl-check-->{:016x}", fastrand::u64(..));
    let (seat, _, schemas) = make(broker, &Arc::default(), request(topic, Some(name), 0)).await?;
    seat.leave().await?;
    Ok(schemas)
}

/// Makes a producer that sends nothing and closes it. Returns the name of the cluster, with which the name begins that a broker
/// gives to a producer: `east-0-17`.
pub(super) async fn probe(broker: &Arc<Connection>, topic: &str) -> Result<Arc<str>, PulsarError> {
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

/// A schema of the topic; without a version the newest.
pub(super) async fn schema_at(
    broker: &Connection,
    topic: &str,
    schema_version: Option<Bytes>,
) -> Result<Option<Schema>, PulsarError> {
    let topic = topic.into();
    match broker.ask(|request_id| wire::GetSchema { request_id, topic, schema_version }).await {
        Ok(wire::GetSchemaResponse { schema, .. }) => Ok(schema),
        Err(error) if error.is(ServerError::TopicNotFound) => Ok(None),
        Err(error) => Err(error),
    }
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
