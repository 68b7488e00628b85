//! A worker's session with the metadata store: it injects faults and checks every change.
//!
//! The oracle's rules:
//!
//! - R1: the metadata never names a replica that was not written, nor one bookie twice.
//! - R2: no marker is removed while a replica that it reports, or a bookie, is missing.
//! - R3: the members of an open ledger's last fragment are not replaced.
//! - R4: no ledger is closed before an acknowledged entry.
//! - R5: a worker fences a writer only for an absent member that the marker names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use crate::autorecovery::plan::UNBOUNDED;
use crate::metadata::underreplication::{LOCKS, MARKERS, Marker, ledger_of};
use crate::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Read,
    Write,
    Delete,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Trouble {
    Delay(Duration),
    /// The request fails and changes nothing.
    Fail,
    /// The ACL forbids the request.
    Refuse,
    /// The request succeeds, and its caller gets an error.
    LoseResponse,
    /// The session expires before the request, which runs in the next one.
    Expire,
}

type Script = Box<dyn FnMut(Operation, &str) -> Option<Trouble> + Send>;

pub(super) struct Session {
    cluster: Cluster,
    current: Mutex<Arc<MemoryMetadataStore>>,
    script: Mutex<Script>,
    locked_at: Mutex<BTreeMap<LedgerId, Instant>>,
    /// The bookies that a ledger's marker has named since this session locked the ledger.
    reported: Mutex<BTreeMap<LedgerId, BTreeSet<BookieId>>>,
    requests: AtomicUsize,
}

impl Session {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            current: Mutex::new(Arc::new(cluster.store.session())),
            cluster,
            script: Mutex::new(Box::new(|_, _| None)),
            locked_at: Mutex::default(),
            reported: Mutex::default(),
            requests: AtomicUsize::new(0),
        }
    }

    /// Calls `script` before each request.
    pub(super) fn script(
        &self,
        script: impl FnMut(Operation, &str) -> Option<Trouble> + Send + 'static,
    ) {
        *self.script.lock() = Box::new(script);
    }

    pub(super) fn expire(&self) {
        *self.current.lock() = Arc::new(self.cluster.store.session());
    }

    pub(super) fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    async fn request<T, F: Future<Output = Result<T, MetadataError>>>(
        &self,
        operation: Operation,
        key: &str,
        run: impl FnOnce(Arc<MemoryMetadataStore>) -> F,
    ) -> Result<T, MetadataError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let lost = || MetadataError::Unavailable { key: key.into(), reason: "injected".into() };
        let trouble = (self.script.lock())(operation, key);
        match trouble {
            Some(Trouble::Delay(delay)) => sleep(delay).await,
            Some(Trouble::Fail) => return Err(lost()),
            Some(Trouble::Refuse) => return Err(MetadataError::NotAuthorized { key: key.into() }),
            Some(Trouble::Expire) => self.expire(),
            Some(Trouble::LoseResponse) | None => {}
        }
        let (before, store) = (self.cluster.get(key), self.current.lock().clone());
        let result = run(store).await;
        if result.is_ok() {
            if operation == Operation::Write {
                self.cluster.note_change(key);
            }
            self.check(operation, key, before);
        }
        if matches!(trouble, Some(Trouble::LoseResponse)) { Err(lost()) } else { result }
    }

    fn check(&self, operation: Operation, key: &str, before: Option<Versioned>) {
        let Some((folder, name)) = key.rsplit_once('/') else { return };
        let Some(ledger) = ledger_of(name).or_else(|| LedgerId::of_name(name)) else { return };
        let Some(metadata) = self.cluster.try_metadata(ledger) else { return };
        match (operation, folder, before) {
            (Operation::Write, LOCKS, _) => {
                self.locked_at.lock().insert(ledger, Instant::now());
                self.reported.lock().remove(&ledger);
            }
            (Operation::Read, MARKERS, Some(marker)) => {
                let named = Marker::decode(&marker.value).unwrap_or_default().replicas;
                self.reported.lock().entry(ledger).or_default().extend(named);
            }
            (Operation::Read, "underreplicated", Some(marker)) => {
                let ranges = Shortfall::decode(&marker.value).unwrap_or_default().into_iter();
                let named = ranges.filter(|it| it.last == UNBOUNDED).map(|it| it.bookie);
                self.reported.lock().entry(ledger).or_default().extend(named);
            }
            (Operation::Write, "ledgers", Some(before)) => {
                self.check_metadata(ledger, &decode_metadata(&before.value).unwrap(), &metadata);
            }
            (Operation::Delete, MARKERS, Some(before)) => {
                let named = Marker::decode(&before.value).unwrap_or_default().replicas;
                self.check_unmarked(ledger, &metadata, |bookie, _| named.contains(bookie));
            }
            (Operation::Delete, "underreplicated", Some(before)) => {
                let ranges = Shortfall::decode(&before.value).unwrap_or_default();
                self.check_unmarked(ledger, &metadata, |bookie, entry| {
                    ranges.iter().any(|r| r.bookie == *bookie && (r.first..=r.last).contains(entry))
                });
            }
            _ => {}
        }
    }

    fn check_metadata(&self, ledger: LedgerId, before: &LedgerMetadata, after: &LedgerMetadata) {
        if before.state() != after.state() {
            return self.check_recovery(ledger, after);
        }
        for (old, new) in fragments(before).zip(fragments(after)) {
            assert_eq!((old.first, old.end), (new.first, new.end));
            assert_eq!(
                BTreeSet::from_iter(new.members).len(),
                new.members.len(),
                "R1: a duplicate"
            );
            for (slot, member) in after.sizes().slots().zip(new.members) {
                let instance = after.instance_of(member);
                let renewed = before.instance_of(member).is_some_and(|old| Some(old) != instance);
                if *member == old.members[slot.index()] && !renewed {
                    continue;
                }
                assert_ne!(new.end, FragmentEnd::Unknown, "R3: ledger {ledger} is open");
                // The recorded instance reveals a wipe after the copy.
                // Without one, as in a Java client's ledger, the auditor marks the ledger again.
                let is_intact = match instance {
                    Some(_) => instance == self.cluster.bookies.instance(member),
                    None => self.is_undamaged_since_lock(ledger),
                };
                if is_intact {
                    let missing = self.cluster.missing(ledger, after, new, slot);
                    assert_eq!(missing, [], "R1: {member} lacks entries of ledger {ledger}");
                }
            }
        }
    }

    fn check_recovery(&self, ledger: LedgerId, after: &LedgerMetadata) {
        if let LedgerState::Closed(end) = after.state() {
            let entries = EntryId::following(end.last_entry).get();
            assert!(entries >= self.cluster.acknowledged(ledger), "R4: ledger {ledger} was cut");
        } else if let Some(locked_at) = self.locked_at.lock().get(&ledger) {
            let (history, reported) = (self.cluster.history.lock(), self.reported.lock());
            let is_cause = |member| {
                reported.get(&ledger).is_some_and(|named| named.contains(member))
                    && (!self.cluster.is_registered(member)
                        || history.returned.get(member) >= Some(locked_at))
            };
            let has_cause = after.last_ensemble().1.iter().any(is_cause);
            assert!(has_cause || !history.requires_reported_fencing, "R5: ledger {ledger}");
        }
    }

    fn is_undamaged_since_lock(&self, ledger: LedgerId) -> bool {
        let damaged = *self.cluster.last_damage.lock();
        self.locked_at.lock().get(&ledger).is_none_or(|locked| damaged < *locked)
    }

    fn check_unmarked(
        &self,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        is_reported: impl Fn(&BookieId, &EntryId) -> bool,
    ) {
        // A worker cannot know of damage after its last read. The auditor marks that again.
        if metadata.sizes().write() == 1 || !self.is_undamaged_since_lock(ledger) {
            return;
        }
        for fragment in fragments(metadata) {
            for (slot, member) in metadata.sizes().slots().zip(fragment.members) {
                assert!(self.cluster.is_registered(member), "R2: ledger {ledger} names {member}");
                let mut missing = self.cluster.missing(ledger, metadata, fragment, slot);
                missing.retain(|entry| is_reported(member, entry));
                assert_eq!(missing, [], "R2: {member} lacks entries of ledger {ledger}");
            }
        }
    }
}

#[async_trait]
impl MetadataStore for Session {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.request(Operation::Read, key, |store| async move { store.get(key).await }).await
    }

    async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        self.request(
            Operation::Write,
            key,
            |store| async move { store.put(key, value, expected).await },
        )
        .await
    }

    async fn create_ephemeral(&self, key: &str, value: Bytes) -> Result<Version, MetadataError> {
        self.request(Operation::Write, key, |store| async move {
            store.create_ephemeral(key, value).await
        })
        .await
    }

    async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError> {
        self.request(
            Operation::Delete,
            key,
            |store| async move { store.delete(key, version).await },
        )
        .await
    }

    async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError> {
        self.request(Operation::Read, key, |store| async move { store.children(key).await }).await
    }

    async fn newest_instance_at_creation(
        &self,
        key: &str,
    ) -> Result<Option<Instance>, MetadataError> {
        let created = {
            let history = self.cluster.history.lock();
            let ledger = key.strip_prefix("ledgers/").and_then(LedgerId::of_name);
            let created = ledger.and_then(|ledger| history.created.get(&ledger).copied());
            let registered =
                key.strip_prefix("available/").and_then(|id| history.registered.get(&id.into()));
            created.or_else(|| registered.copied()).filter(|_| !history.hides_creation_order)
        };
        self.request(Operation::Read, key, |_| async move { Ok(created) }).await
    }

    async fn newest_instance_at_change(
        &self,
        key: &str,
    ) -> Result<Option<Instance>, MetadataError> {
        let ledger = key.strip_prefix("ledgers/").and_then(LedgerId::of_name);
        let changed = ledger.and_then(|it| self.cluster.history.lock().changed.get(&it).copied());
        self.request(Operation::Read, key, |_| async move { Ok(changed) }).await
    }

    async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError> {
        self.cluster.store.allocate_ledger_id().await
    }
}
