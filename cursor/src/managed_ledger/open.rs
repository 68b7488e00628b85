//! Opens a topic, as its owner or as a read-only view.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use georepl_storage::{
    CreateError, EntryId, LedgerClient, LedgerEnd, LedgerId, LedgerReader, LedgerState,
    LedgerWriter, MetadataError, MetadataStore, Version, recover,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};

use super::{
    Current, Door, Handles, Inner, Intake, ManagedLedger, ManagedLedgerConfig, OpenError, Outage,
    Progress, Queue, Recorded, Refusal, State, now_ms, register,
};
use crate::chain::Chain;
use crate::names::{persistence_path, topic_key};
use crate::own_record::OwnRecord;
use crate::owned_ledgers::OwnedLedgers;
use crate::records::{CursorRecord, ListedEnd, ListedLedger, TopicRecord};
use crate::store::Store;

/// What a topic is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// To own it.
    Use,
    /// To delete it, without recovering or reading anything.
    Deletion,
    /// To read it while it has no owner.
    Inspection,
    /// To read it while another process owns it.
    Tailing,
    /// The same, up to the last entry that the owner has acknowledged.
    CatchingUp,
}

/// A topic's stored metadata, from which a read-only view is opened.
///
/// Read it first, then check that the topic has no owner, then call [`inspect`](Self::inspect). In that order, every
/// open ledger that the metadata lists belongs to a dead writer, even if a new owner has started since.
pub struct StoredTopic {
    name: Arc<str>,
    path: String,
    client: LedgerClient,
    store: Store,
    record: TopicRecord,
    version: Option<Version>,
    cursors: Option<BTreeMap<String, Bytes>>,
}

impl StoredTopic {
    /// Reads the metadata of a topic and its cursors. Returns `None` if the topic does not exist. Cancel-safe.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn read(
        name: &str,
        client: LedgerClient,
        store: Arc<dyn MetadataStore>,
    ) -> Result<Option<Self>, OpenError> {
        let topic = Self::or_empty(name, client, store).await?;
        if topic.version.is_none() {
            return Ok(None);
        }
        let cursors = register::stored(&topic.store, &topic_key(&topic.path)).await?;
        Ok(Some(Self { cursors: Some(cursors), store: topic.store.read_only(), ..topic }))
    }

    /// The names of its cursors, and of its properties.
    #[doc(hidden)]
    pub fn names(&self) -> (impl Iterator<Item = &String>, impl Iterator<Item = &String>) {
        (self.cursors.iter().flat_map(BTreeMap::keys), self.record.properties.keys())
    }

    /// The ledgers of the topic and of its cursors.
    #[doc(hidden)]
    pub fn ledgers(&self) -> impl Iterator<Item = LedgerId> {
        let cursors = self.cursors.iter().flat_map(BTreeMap::values);
        let of_cursors =
            cursors.filter_map(|record| CursorRecord::decode(record).ok()?.cursor_ledger);
        self.record.ledgers.iter().map(|listed| listed.ledger).chain(of_cursors)
    }

    /// Its own retention, or else `default`.
    #[doc(hidden)]
    pub fn retention(&self, default: super::Retention) -> super::Retention {
        let own = OwnRecord::new(topic_key(&self.path), self.version);
        Recorded::new(own, &self.record).noted.retention(default)
    }

    /// Whether its owner has not recorded the last ledger's close, from which that ledger's age counts.
    #[doc(hidden)]
    pub fn has_open_ledger(&self) -> bool {
        self.record.ledgers.last().is_some_and(|it| it.end.is_none())
    }

    /// Opens a read-only view. The view creates and deletes nothing, and does not see later changes. Its only write is
    /// the recovery of a ledger that was left open. Read its cursors with
    /// [`ManagedCursor::inspect`](crate::ManagedCursor::inspect).
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn inspect(self, config: ManagedLedgerConfig) -> Result<ManagedLedger, OpenError> {
        self.load(config, Purpose::Inspection).await
    }

    /// Opens a read-only view of a topic that has a live owner. The view ends at the LAC, and has no cursors.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn tail(self, config: ManagedLedgerConfig) -> Result<ManagedLedger, OpenError> {
        Self { cursors: Some(BTreeMap::new()), ..self }.load(config, Purpose::Tailing).await
    }

    /// As [`tail`](Self::tail), with the cursors as of their LACs. It fences nothing.
    #[doc(hidden)]
    pub async fn observe(self, config: ManagedLedgerConfig) -> Result<ManagedLedger, OpenError> {
        self.load(config, Purpose::Tailing).await
    }

    /// As [`observe`](Self::observe), with every acknowledged entry. It may wait for an explicit LAC.
    #[doc(hidden)]
    pub async fn catch_up(self, config: ManagedLedgerConfig) -> Result<ManagedLedger, OpenError> {
        self.load(config, Purpose::CatchingUp).await
    }

    async fn or_empty(
        name: &str,
        client: LedgerClient,
        store: Arc<dyn MetadataStore>,
    ) -> Result<Self, OpenError> {
        let store = Store::new(store, client.config().metadata_timeout);
        let path = persistence_path(name)?;
        store.check_key(name, &topic_key(&path))?;
        let stored = store.get(&topic_key(&path)).await?;
        let value = stored.as_ref().map_or(&[][..], |stored| &stored.value);
        let record = TopicRecord::decode(value)
            .map_err(|error| OpenError::Record { topic: name.into(), error })?;
        let version = stored.map(|stored| stored.version);
        Ok(Self { name: name.into(), path, client, store, record, version, cursors: None })
    }

    /// Where a listed ledger ends. Every entry that a recovery finds is part of the topic, acknowledged or not, because
    /// readers may have seen it.
    async fn end_of(
        &self,
        ListedLedger { ledger, end }: ListedLedger,
        config: &ManagedLedgerConfig,
        purpose: Purpose,
    ) -> Result<ListedEnd, recover::Error> {
        let (client, password) = (&self.client, &config.password);
        let ledgers = OwnedLedgers { client, password, path: &self.path, cursor: None };
        let reader = match (purpose, end) {
            (Purpose::Deletion, _) => return Ok(ListedEnd::default()),
            (_, Some(end)) => return Ok(end),
            (Purpose::Use | Purpose::Inspection, None) => ledgers.recover(ledger).await?,
            (Purpose::Tailing, None) => ledgers.observe(ledger).await?,
            (Purpose::CatchingUp, None) => ledgers.catch_up(ledger).await?,
        };
        let end = known_end(&reader);
        let found = EntryId::following(end.last_entry).get();
        // The last ledger of a terminated topic may be listed as open, and may hold entries after the termination.
        let terminated = self.record.terminated.filter(|place| place.ledger == ledger);
        let entries = terminated.map_or(found, |place| place.entries.min(found));
        Ok(ListedEnd { entries, bytes: end.length, closed_at_ms: now_ms() })
    }

    async fn load(
        self,
        config: ManagedLedgerConfig,
        purpose: Purpose,
    ) -> Result<ManagedLedger, OpenError> {
        let (topic, record) = (self.name.clone(), &self.record);
        let mut recorded =
            Recorded::new(OwnRecord::new(topic_key(&self.path), self.version), record);
        let (mut chain, mut closed_at_ms) = (Chain::new(), BTreeMap::new());
        // An empty last ledger stays until another replaces it, because trimming never removes the last one.
        let grows = purpose != Purpose::Deletion && record.terminated.is_none();
        for (index, &listed) in record.ledgers.iter().enumerate() {
            let end = self.end_of(listed, &config, purpose).await;
            let end = end.map_err(|error| OpenError::of_last_ledger(&topic, error))?;
            if end.entries == 0 && !(grows && index + 1 == record.ledgers.len()) {
                recorded.noted.deleting.push(listed.ledger);
                continue;
            }
            let pushed = chain.push_closed(listed.ledger, end.entries, end.bytes);
            pushed.map_err(|error| OpenError::OutOfOrder { topic: topic.clone(), error })?;
            closed_at_ms.insert(listed.ledger, end.closed_at_ms);
        }
        chain.restore_trimmed(recorded.noted.trimmed_end, record.terminated);
        if self.cursors.is_some() {
            recorded.noted.deleting.clear();
        }
        let refused = |reason: &str| {
            Intake::Refused(Refusal::WriteFailed { topic: topic.clone(), reason: reason.into() })
        };
        let intake = match (record.terminated, purpose) {
            (Some(_), _) => Intake::Refused(Refusal::Terminated { topic: topic.clone() }),
            (None, Purpose::Use) => Intake::Open,
            (None, Purpose::Deletion) => refused("it is being deleted"),
            (None, Purpose::Inspection | Purpose::Tailing | Purpose::CatchingUp) => {
                refused("this handle is read-only")
            }
        };
        let cursors = self.cursors.as_ref().map(|stored| register::listed(stored, &chain));
        let opened_at = chain.end();
        let state = State {
            chain,
            closed_at_ms,
            retention: recorded.noted.retention(config.retention),
            sizes: config.sizes,
            outage: Outage::new(matches!(intake, Intake::Open)),
            queue: Queue::default(),
            intake,
            door: Door::Open,
            failed_in_row: 0,
            current: None,
        };
        Ok(ManagedLedger(Arc::new(Inner {
            budget: Arc::new(Semaphore::new(config.append_bytes_in_flight_max as usize)),
            topic,
            path: self.path,
            client: self.client,
            metadata_bytes_max: self.store.value_bytes_max(),
            store: self.store,
            config,
            runtime: Handle::current(),
            opened_at,
            end: AtomicU64::new(opened_at.get()),
            epoch: AtomicU64::new(0),
            view: self.cursors,
            has_other_owner: matches!(purpose, Purpose::Tailing | Purpose::CatchingUp),
            lifecycle: Notify::new(),
            activity: Notify::new(),
            state: Mutex::new(state),
            record: tokio::sync::Mutex::new(recorded),
            handles: Handles::default(),
            cache: OnceLock::new(),
            has_readers: AtomicBool::new(false),
            measured: Default::default(),
            cursors: Mutex::new(cursors.unwrap_or_default()),
            floor_moved: Notify::new(),
            trim_guard: OnceLock::new(),
            trimming: AtomicBool::new(false),
            opening: tokio::sync::Mutex::default(),
            deletion: tokio::sync::Mutex::default(),
            deletions: Mutex::default(),
        })))
    }
}

impl fmt::Debug for StoredTopic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredTopic").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The end of a closed ledger. For an open one: its LAC, with length 0.
pub(super) fn known_end(reader: &LedgerReader) -> LedgerEnd {
    match reader.metadata().state() {
        LedgerState::Closed(end) => end,
        LedgerState::Open | LedgerState::InRecovery => {
            LedgerEnd { last_entry: reader.last_add_confirmed(), length: 0 }
        }
    }
}

impl ManagedLedger {
    /// Opens or creates the topic `name`, and becomes its owner. The previous owner is fenced: its appends fail, and it
    /// cannot create another ledger.
    ///
    /// A ledger that the previous owner left open is recovered. Entries whose append failed or got no response may
    /// then be part of the topic, after all acknowledged entries. If the future is dropped, an empty ledger may be left.
    ///
    /// The topic opens even if too few bookies are writable or its metadata is full. Reads, cursors, retention and
    /// trimming work then, and appends [resume](Self::resumed) when a ledger can be created.
    ///
    /// # Errors
    /// [`OpenError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn open(
        name: &str,
        client: LedgerClient,
        store: Arc<dyn MetadataStore>,
        config: ManagedLedgerConfig,
    ) -> Result<Self, OpenError> {
        Self::take_over(name, client, store, config, Purpose::Use).await
    }

    pub(crate) fn take_over(
        name: &str,
        client: LedgerClient,
        store: Arc<dyn MetadataStore>,
        config: ManagedLedgerConfig,
        purpose: Purpose,
    ) -> BoxFuture<'_, Result<Self, OpenError>> {
        Box::pin(async move {
            let topic =
                StoredTopic::or_empty(name, client, store).await?.load(config, purpose).await?;
            topic.0.take_ownership().await.map_err(|error| match error {
                OpenError::Metadata(MetadataError::VersionConflict { .. }) => {
                    OpenError::Fenced { topic: name.into() }
                }
                other => other,
            })?;
            Ok(topic)
        })
    }

    /// Whether this is a read-only view of a topic that this process has not opened.
    pub fn is_read_only(&self) -> bool {
        self.0.view.is_some()
    }

    /// Whether this is a view of a topic with a live owner, whose ledgers it must not fence.
    pub(crate) fn has_other_owner(&self) -> bool {
        self.0.has_other_owner
    }

    /// The cursor metadata that a view was opened with.
    pub(crate) fn viewed_cursor(&self, name: &str) -> Option<&Bytes> {
        self.0.view.as_ref()?.get(name)
    }
}

impl Inner {
    /// Writes the topic's metadata, with a new ledger if one can be created.
    async fn take_ownership(self: &Arc<Self>) -> Result<(), OpenError> {
        let mut record = self.record.lock().await;
        let takes_appends = matches!(self.state.lock().intake, Intake::Open);
        let (writer, refusal) = match self.check_capacity(&record) {
            _ if !takes_appends => (None, None),
            Err(full) => (None, Some(full)),
            Ok(()) => match self.create_ledger().await {
                Err(CreateError::NotEnoughBookies(error)) => (None, Some(self.write_failed(error))),
                created => (Some(created?), None),
            },
        };
        if let Some(writer) = writer {
            self.list_ledger(&mut record, writer).await?;
            self.state.lock().start_writing();
        } else {
            let listed = self.state.lock().listed();
            record.put(&self.store, listed).await?;
        }
        drop(record);
        // After the write, because the previous owner can create no cursor from then on.
        let stored = register::stored(&self.store, &topic_key(&self.path)).await?;
        let cursors = register::listed(&stored, &self.state.lock().chain);
        *self.cursors.lock() = cursors;
        self.start_deleting();
        if let Some(refusal) = refusal {
            self.fail(refusal);
        }
        Ok(())
    }

    /// Lists a new ledger after the closed ones, in place of those that are empty. Nothing is sent to it yet.
    pub(super) async fn list_ledger(
        &self,
        record: &mut Recorded,
        writer: LedgerWriter,
    ) -> Result<(), OpenError> {
        let ledger = writer.id();
        let (listed, empty) = {
            let mut state = self.state.lock();
            for empty in state.chain.remove_empty() {
                state.closed_at_ms.remove(&empty);
                state.outage.empty_ledgers.push(empty);
            }
            let listed = state.chain.push_open(ledger).map(|()| {
                state.current =
                    Some(Current { progress: Progress::Failed, ..Current::new(writer) });
                state.listed()
            });
            (listed, state.outage.empty_ledgers.clone())
        };
        let error = match listed {
            Err(error) => OpenError::OutOfOrder { topic: self.topic.clone(), error },
            Ok(listed) => match record.put_deleting(&self.store, listed, empty, &[]).await {
                Ok(()) => {
                    self.state.lock().outage.empty_ledgers.clear();
                    return Ok(());
                }
                // The write may still land, and a topic that lists a deleted ledger does not open.
                Err(error) if error.leaves_doubt() => return Err(error.into()),
                Err(error) => error.into(),
            },
        };
        self.discard(ledger).await;
        Err(error)
    }
}
