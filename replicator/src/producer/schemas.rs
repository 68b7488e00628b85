//! Carries schemas from one region to another.
//!
//! The sender attaches a schema to the first message of each session that uses it. The receiver
//! registers it, and stores messages with its own version number. Any transport can carry this.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use super::remote::{
    OpenedSession, Opening, Prepared, RemoteProducer, RemoteSession, SessionEvents,
};
use crate::message::{
    Frame, Outline, starts_sequence, with_attached_schema, with_local_schema,
    without_schema_version,
};
use crate::schema::{EmbeddedSchemas, Schema, SchemaError, SchemaSource, warn_of_deleted};
use crate::session::{OpenError, Outgoing};

/// A remote region that also receives the schemas of its messages. A message whose schema the
/// source does not know is sent unchanged. Pulsar remotes have their own setting for schemas.
pub struct WithSchemas {
    remote: Arc<dyn RemoteProducer>,
    schemas: Arc<dyn SchemaSource>,
}

impl WithSchemas {
    /// Sends to `remote`, and looks schemas up in `schemas`.
    pub fn new(remote: Arc<dyn RemoteProducer>, schemas: Arc<dyn SchemaSource>) -> Self {
        Self { remote, schemas }
    }
}

impl fmt::Debug for WithSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WithSchemas").field("schemas", &self.schemas).finish_non_exhaustive()
    }
}

#[async_trait]
impl RemoteProducer for WithSchemas {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let (topic, schemas) = (opening.source.topic.clone(), self.schemas.clone());
        let OpenedSession { watermark, session } =
            self.remote.open(opening, events.clone()).await?;
        let (known, deleted, waiting) = Default::default();
        let lookups = Lookups::new(Some(&*schemas));
        let sender = Sender { session, events, topic, schemas, known, lookups, deleted, waiting };
        Ok(OpenedSession { watermark, session: Box::new(Arc::new(Mutex::new(sender))) })
    }

    fn keeps_watermark(&self) -> bool {
        self.remote.keeps_watermark()
    }
}

/// Says when a session has to look its schema versions up again. After a forced deletion, Pulsar gives
/// the old numbers to the schemas of the next producers.
pub(crate) struct Lookups {
    may_change: bool,
    since: Instant,
}

impl Lookups {
    /// For a producer that continues its sequence IDs.
    const LIFETIME: Duration = Duration::from_secs(60);

    pub(crate) fn new(source: Option<&dyn SchemaSource>) -> Self {
        Self { may_change: source.is_some_and(|it| it.deletes_versions()), since: Instant::now() }
    }

    /// Whether the lookups that were made so far may not hold for `batch`.
    pub(crate) fn expire(&mut self, batch: &[Outgoing<Prepared>]) -> bool {
        let is_expired = self.may_change
            && (self.since.elapsed() > Self::LIFETIME
                || batch.iter().any(|it| starts_sequence(&it.entry.head)));
        if is_expired {
            self.since = Instant::now();
        }
        is_expired
    }
}

struct Sender {
    session: Box<dyn RemoteSession>,
    events: SessionEvents,
    topic: Arc<str>,
    schemas: Arc<dyn SchemaSource>,
    /// The versions that this session has looked up.
    known: BTreeSet<Bytes>,
    lookups: Lookups,
    /// The same numbers may name other schemas at the remote.
    deleted: BTreeSet<Bytes>,
    /// The entry whose schema is being looked up, and those after it.
    waiting: Vec<Outgoing<Prepared>>,
}

impl RemoteSession for Arc<Mutex<Sender>> {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        let mut sender = self.lock();
        if !sender.known.is_empty() && sender.lookups.expire(&batch) {
            sender.known.clear();
        }
        match sender.waiting.is_empty() {
            true => sender.send(batch, self),
            false => sender.waiting.extend(batch),
        }
    }
}

impl Sender {
    /// Submits the entries before the first new schema version, and starts looking that one up.
    fn send(&mut self, mut batch: Vec<Outgoing<Prepared>>, this: &Arc<Mutex<Self>>) {
        let new = batch.iter().enumerate().find_map(|(index, sent)| {
            let version = Outline::of(&sent.entry.head).ok()?.schema_version;
            let is_new = !version.is_empty() && !self.known.contains(version);
            is_new.then(|| (index, Bytes::copy_from_slice(version)))
        });
        if let Some((index, version)) = new {
            self.waiting = batch.split_off(index);
            let (schemas, topic) = (self.schemas.clone(), self.topic.clone());
            let this = Arc::downgrade(this);
            tokio::spawn(async move {
                let schema = crate::schema::look_up(&*schemas, &topic, &version).await;
                Self::resume(&this, version, schema);
            });
        }
        if !self.deleted.is_empty() {
            batch.iter_mut().for_each(|sent| self.remove_deleted_version(&mut sent.entry));
        }
        if !batch.is_empty() {
            self.session.submit(batch);
        }
    }

    fn resume(
        this: &Weak<Mutex<Self>>,
        version: Bytes,
        found: Result<Option<Schema>, SchemaError>,
    ) {
        let Some(this) = this.upgrade() else { return };
        let mut sender = this.lock();
        let schema = match found {
            Ok(schema) => schema,
            Err(error) => return sender.events.lost(error.to_string()),
        };
        if schema.is_some() {
            sender.deleted.remove(&version);
        } else if sender.schemas.deletes_versions() && sender.deleted.insert(version.clone()) {
            warn_of_deleted(&sender.topic, &version);
        }
        let mut batch = std::mem::take(&mut sender.waiting);
        let Prepared { head, payload, .. } = &mut batch[0].entry;
        if let (Some(schema), Ok(frame)) = (schema, Frame::parse(head.clone())) {
            *head = with_attached_schema(&frame, payload, &schema.encode_to_vec().into());
        }
        sender.known.insert(version);
        sender.send(batch, &this);
    }

    fn remove_deleted_version(&self, Prepared { head, payload, .. }: &mut Prepared) {
        let Ok(frame) = Frame::parse(head.clone()) else { return };
        if let Some(facts) =
            frame.facts().ok().filter(|it| self.deleted.contains(it.schema_version()))
        {
            *head = without_schema_version(&facts, payload);
        }
    }
}

/// The schemas that one session has received.
pub(super) struct Receiver {
    schemas: Option<EmbeddedSchemas>,
    /// The local version for each of the sender's.
    versions: BTreeMap<Bytes, Bytes>,
}

impl Receiver {
    pub(super) const fn new(schemas: Option<EmbeddedSchemas>) -> Self {
        Self { schemas, versions: BTreeMap::new() }
    }

    /// Registers an attached schema, and gives a verified entry the local version. Returns whether
    /// the entry has changed.
    pub(super) async fn localize(
        &mut self,
        topic: &str,
        entry: &mut Prepared,
    ) -> Result<bool, SchemaError> {
        let (Some(schemas), Ok(frame)) = (&self.schemas, Frame::parse(entry.head.clone())) else {
            return Ok(false);
        };
        let Ok(facts) = frame.facts() else { return Ok(false) };
        let theirs = facts.schema_version();
        let attached = facts.attached_schema().and_then(|schema| Schema::decode(schema).ok());
        if let Some(schema) = &attached {
            let ours = schemas.register(topic, schema).await?;
            self.versions.insert(Bytes::copy_from_slice(theirs), ours);
        }
        let ours = self.versions.get(theirs).filter(|ours| attached.is_some() || *ours != theirs);
        let Some(ours) = ours else { return Ok(false) };
        if !frame.payload().is_empty() {
            entry.payload = [frame.payload(), entry.payload.clone()].concat().into();
        }
        entry.head = with_local_schema(&facts, &entry.payload, ours);
        Ok(true)
    }
}
