//! Bookies in memory, and ledgers with exactly the ensembles and replicas that a test needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::session::Session;
use crate::autorecovery::plan::UNBOUNDED;
use crate::autorecovery::{AutoRecovery, Options};
use crate::bookie::rules::Mode;
use crate::fault::FaultTransport;
use crate::metadata::underreplication::{LOCKS, MARKERS, Marker, marker_key};
use crate::*;

pub(super) fn b(number: usize) -> BookieId {
    format!("b{number}").into()
}

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) bookies: Arc<MemoryBookies>,
    pub(super) transport: Arc<FaultTransport>,
    pub(super) registry: Arc<MemoryBookieRegistry>,
    pub(super) store: Arc<MemoryMetadataStore>,
    /// When a test last took a bookie or a replica away.
    pub(super) last_damage: Arc<Mutex<Instant>>,
    pub(super) history: Arc<Mutex<History>>,
}

/// What the oracle knows and the product has to find out.
#[derive(Default)]
pub(super) struct History {
    /// Instances and ledgers share one order, like the transactions of ZooKeeper.
    new_instances: u64,
    pub(super) created: BTreeMap<LedgerId, Instance>,
    pub(super) changed: BTreeMap<LedgerId, Instance>,
    /// Each writable bookie's registration, in that order.
    pub(super) registered: BTreeMap<BookieId, Instance>,
    pub(super) hides_creation_order: bool,
    /// How many entries each ledger of [`Cluster::ledger`] has acknowledged.
    acknowledged: BTreeMap<LedgerId, u64>,
    /// When each bookie last registered after an absence.
    pub(super) returned: BTreeMap<BookieId, Instant>,
    pub(super) requires_reported_fencing: bool,
}

/// A ledger as a Java client would leave it, unless `instances` is set.
#[derive(Clone)]
pub(super) struct Spec {
    pub(super) ensembles: Vec<(u64, Vec<usize>)>,
    pub(super) write_quorum: usize,
    pub(super) entries: u64,
    pub(super) entry_bytes: usize,
    pub(super) closed: bool,
    pub(super) instances: bool,
    pub(super) digest: DigestType,
    pub(super) custom: BTreeMap<String, Vec<u8>>,
}

impl Spec {
    pub(super) fn on(ensemble: &[usize]) -> Self {
        Self {
            ensembles: vec![(0, ensemble.to_vec())],
            write_quorum: ensemble.len(),
            entries: 20,
            entry_bytes: 16,
            closed: true,
            instances: false,
            digest: DigestType::Crc32c,
            custom: BTreeMap::new(),
        }
    }
}

/// A running daemon.
pub(super) struct Daemon {
    pub(super) recovery: AutoRecovery,
    pub(super) session: Arc<Session>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Daemon {
    pub(super) async fn stop(self) {
        drop(self.stop);
        self.task.await.expect("the oracle accepts every change");
    }

    pub(super) async fn crash(self) {
        self.task.abort();
        assert!(self.task.await.is_err_and(|error| error.is_cancelled()), "the oracle failed");
        self.session.expire();
    }
}

/// The number of entries that a writer has acknowledged.
#[derive(Default)]
pub(super) struct Acknowledged(AtomicU64);

impl Acknowledged {
    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl AppendSink for Acknowledged {
    fn confirmed(&self, _: LedgerId, through: EntryId) {
        self.0.store(through.get() + 1, Ordering::Relaxed);
    }

    fn failed(&self, _: LedgerId, _: write::Error) {}
}

/// The memory store never waits.
fn at_once<T>(operation: impl Future<Output = Result<T, MetadataError>>) -> T {
    operation.now_or_never().unwrap().unwrap()
}

impl Cluster {
    /// Bookies b1 to b9, of which the first `registered` are running.
    pub(super) fn new(registered: usize) -> Self {
        let bookies = Arc::new(MemoryBookies::new((1..=9).map(b)));
        let cluster = Self {
            transport: Arc::new(FaultTransport::new(bookies.clone())),
            bookies,
            registry: Arc::new(MemoryBookieRegistry::new([])),
            store: Arc::default(),
            last_damage: Arc::new(Mutex::new(Instant::now())),
            history: Arc::default(),
        };
        (1..=registered).for_each(|number| cluster.start(number));
        cluster
    }

    /// Like a store that cannot tell whether a bookie is newer than a ledger.
    pub(super) fn without_creation_order(self) -> Self {
        self.history.lock().hides_creation_order = true;
        self
    }

    /// Turns on the oracle's rule R5, which a decommission may break.
    pub(super) fn require_reported_fencing(&self) {
        self.history.lock().requires_reported_fencing = true;
    }

    pub(super) fn start(&self, number: usize) {
        self.start_in(number, Mode::Writable);
    }

    pub(super) fn start_in(&self, number: usize, mode: Mode) {
        let id = b(number);
        if !self.is_registered(&id) {
            self.history.lock().returned.insert(id.clone(), Instant::now());
        }
        let mut history = self.history.lock();
        if mode != Mode::Writable {
            history.registered.remove(&id);
        } else if !history.registered.contains_key(&id) {
            history.new_instances += u64::from(!history.created.is_empty());
            let order = Instance(1 + history.new_instances);
            history.registered.insert(id.clone(), order);
        }
        drop(history);
        self.bookies.up(&id);
        self.bookies.set_mode(&id, mode);
        self.set(&format!("cookies/{id}"), "cookie".into());
        let instance = self.bookies.instance(&id).unwrap();
        self.registry.register(RegisteredBookie { id, instance, mode });
    }

    pub(super) fn kill(&self, number: usize) {
        *self.last_damage.lock() = Instant::now();
        self.bookies.down(&b(number));
        self.history.lock().registered.remove(&b(number));
        self.registry.unregister(&b(number));
    }

    pub(super) fn wipe(&self, number: usize) {
        *self.last_damage.lock() = Instant::now();
        self.join(number);
    }

    /// Starts an empty bookie with a cookie that is newer than every ledger.
    pub(super) fn join(&self, number: usize) {
        self.history.lock().new_instances += 1;
        self.bookies.wipe(&b(number), self.newest_instance());
        self.start(number);
    }

    fn newest_instance(&self) -> Instance {
        Instance(1 + self.history.lock().new_instances)
    }

    pub(super) fn is_newer(&self, bookie: &BookieId, ledger: LedgerId) -> bool {
        self.bookies.instance(bookie).as_ref() > self.history.lock().created.get(&ledger)
    }

    pub(super) fn acknowledged(&self, ledger: LedgerId) -> u64 {
        self.history.lock().acknowledged.get(&ledger).copied().unwrap_or(0)
    }

    pub(super) fn holds(&self, bookie: &BookieId, ledger: LedgerId, entry: EntryId) -> bool {
        self.bookies.entries(bookie, ledger).iter().any(|held| held.entry() == entry)
    }

    pub(super) fn corrupt(&self, number: usize, ledger: LedgerId, entry: u64) {
        *self.last_damage.lock() = Instant::now();
        self.bookies.corrupt_entry(&b(number), ledger, EntryId(entry));
    }

    fn client_on(&self, store: Arc<dyn MetadataStore>) -> LedgerClient {
        let (transport, registry) = (self.transport.clone(), self.registry.clone());
        LedgerClient::new(transport, store, registry, ClientConfig::default())
    }

    pub(super) fn client(&self) -> LedgerClient {
        self.client_on(self.store.clone())
    }

    /// A client in another process, under the oracle.
    pub(super) fn other_client(&self, config: ClientConfig) -> LedgerClient {
        let store = Arc::new(Session::new(self.clone()));
        LedgerClient::new(self.transport.clone(), store, self.registry.clone(), config)
    }

    pub(super) fn recovery_with(&self, config: ClientConfig, options: Options) -> AutoRecovery {
        AutoRecovery::new(self.other_client(config), options)
    }

    pub(super) fn session(&self, options: Options) -> (AutoRecovery, Arc<Session>) {
        let session = Arc::new(Session::new(self.clone()));
        (AutoRecovery::new(self.client_on(session.clone()), options), session)
    }

    pub(super) fn recovery(&self) -> AutoRecovery {
        self.session(Options::default()).0
    }

    /// A daemon that does not check replicas, so only markers and lost bookies lead to repairs.
    pub(super) fn daemon(&self) -> Daemon {
        self.daemon_with(Options { check_interval: None, ..Options::default() })
    }

    pub(super) fn daemon_with(&self, options: Options) -> Daemon {
        self.spawn(
            options,
            |recovery, stopped| async move { recovery.run(stopped.map(drop)).await },
        )
    }

    /// Runs `work` with its own session, as another process would.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        options: Options,
        work: impl FnOnce(AutoRecovery, oneshot::Receiver<()>) -> F,
    ) -> Daemon {
        let ((recovery, session), (stop, stopped)) = (self.session(options), oneshot::channel());
        let task = tokio::spawn(work(recovery.clone(), stopped));
        Daemon { recovery, session, stop, task }
    }

    pub(super) async fn writer(&self, ensemble: usize) -> (LedgerWriter, Arc<Acknowledged>) {
        let options = LedgerOptions {
            sizes: QuorumSizes::new(ensemble, 3, 2).unwrap(),
            password: "secret".into(),
            digest: DigestType::default(),
            custom: BTreeMap::new(),
        };
        let acknowledged = Arc::new(Acknowledged::default());
        (self.client().create(options, acknowledged.clone()).await.unwrap(), acknowledged)
    }

    /// Stores a ledger whose entries each carry the previous one as their LAC.
    pub(super) fn ledger(&self, spec: &Spec) -> LedgerId {
        let ledger = at_once(self.store.allocate_ledger_id());
        let named = |numbers: &[usize]| numbers.iter().copied().map(b).collect::<Vec<_>>();
        let (first, password) = (named(&spec.ensembles[0].1), Password::from("secret"));
        let sizes = QuorumSizes::new(first.len(), spec.write_quorum, spec.write_quorum.min(2));
        let created =
            LedgerMetadata::created(sizes.unwrap(), password, first, 1, spec.custom.clone());
        let newest = self.newest_instance();
        self.history.lock().created.insert(ledger, newest);
        let mut metadata = created.unwrap().with_digest(spec.digest);
        for (key, members) in &spec.ensembles {
            metadata = metadata.ensemble_changed(EntryId(*key), named(members)).unwrap();
            let instance = |id| self.bookies.instance(&id).map(|instance| (id, instance));
            let instances = named(members).into_iter().filter_map(instance);
            metadata = metadata.with_instances(instances.filter(|_| spec.instances));
        }
        let size = spec.entry_bytes as u64;
        (0..spec.entries).for_each(|entry| self.add(ledger, &metadata, entry, size).unwrap());
        if spec.closed {
            let last = EntryId(spec.entries).checked_prev();
            metadata = metadata.closed(last, spec.entries * size).unwrap();
        }
        self.set(&ledger_key(ledger), encode_metadata(&metadata));
        ledger
    }

    /// Adds an entry to its write set, as the ledger's writer does.
    pub(super) fn add(
        &self,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        entry: u64,
        size: u64,
    ) -> Result<(), BookieError> {
        self.add_with_lac(ledger, metadata, (entry, EntryId(entry).checked_prev()), size)
    }

    pub(super) fn add_with_lac(
        &self,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        (entry, lac): (u64, Option<EntryId>),
        size: u64,
    ) -> Result<(), BookieError> {
        let (id, payload) = (EntryId(entry), vec![entry as u8; size as usize].into());
        let length = (entry + 1) * size;
        let entry = Entry::seal(&digester(metadata), ledger, id, lac, length, payload);
        let (key, mailbox) =
            (MasterKey::of(metadata.password()), Arc::new(Mailbox::<Response>::new()));
        let sink: Arc<dyn CompletionSink> = mailbox.clone();
        for slot in metadata.sizes().write_set(id) {
            let body = RequestBody::Add { entry: entry.clone(), key, kind: AddKind::Normal };
            let mut batch = vec![Request { id: RequestId(0), ledger, body }];
            self.bookies.submit(&metadata.ensemble_of(id)[slot.index()], &mut batch, &sink);
        }
        let mut responses = Vec::new();
        mailbox.take_into(&mut responses);
        let acks = responses.iter().filter(|response| response.result.is_ok()).count();
        if acks < responses.len() {
            *self.last_damage.lock() = Instant::now();
        }
        if acks >= metadata.sizes().ack() {
            let known = self.acknowledged(ledger);
            self.history.lock().acknowledged.insert(ledger, known.max(id.get() + 1));
        }
        responses.into_iter().try_for_each(|response| response.result.map(drop))
    }

    pub(super) fn get(&self, key: &str) -> Option<Versioned> {
        at_once(self.store.get(key))
    }

    pub(super) fn set(&self, key: &str, value: Bytes) {
        let expected = self.get(key).map_or(Expected::Absent, |old| Expected::Version(old.version));
        at_once(self.store.put(key, value, expected));
        self.note_change(key);
    }

    pub(super) fn note_change(&self, key: &str) {
        let (ledger, newest) =
            (key.strip_prefix("ledgers/").and_then(LedgerId::of_name), self.newest_instance());
        self.history.lock().changed.extend(ledger.map(|ledger| (ledger, newest)));
    }

    pub(super) fn delete(&self, key: &str) {
        at_once(self.store.delete(key, self.get(key).unwrap().version));
    }

    pub(super) fn children(&self, key: &str) -> Vec<String> {
        at_once(self.store.children(key))
    }

    /// Publishes a marker as a Java auditor does.
    pub(super) fn mark(&self, ledger: LedgerId, bookies: &[usize]) {
        let marker = Marker { replicas: bookies.iter().copied().map(b).collect(), ctime: Some(1) };
        self.set(&marker_key(ledger), marker.encode());
    }

    /// Adds a bookie to a ledger's marker, as a Java auditor's check does.
    pub(super) fn report(&self, ledger: LedgerId, bookie: usize) {
        let found = self.get(&marker_key(ledger));
        let mut marker = found.map(|it| Marker::decode(&it.value).unwrap()).unwrap_or_default();
        marker.replicas.push(b(bookie));
        self.set(&marker_key(ledger), marker.encode());
    }

    pub(super) async fn assert_listed(&self, expected: &[(LedgerId, &str)]) {
        let rows = self.recovery().list(|_| {}).await.unwrap();
        let listed: Vec<_> = rows.iter().map(|row| (row.ledger, row.code.as_str())).collect();
        assert_eq!(listed, expected, "{rows:?}");
    }

    pub(super) fn is_marked(&self, ledger: LedgerId) -> bool {
        let own =
            self.get(&crate::marks::mark_key(ledger)).and_then(|it| Shortfall::decode(&it.value));
        self.get(&marker_key(ledger)).is_some()
            || own.is_some_and(|list| list.iter().any(|it| it.last == UNBOUNDED))
    }

    /// All markers and locks.
    pub(super) fn leftovers(&self) -> Vec<String> {
        let keys =
            |folder| self.children(folder).into_iter().map(move |name| format!("{folder}/{name}"));
        [MARKERS, LOCKS, "underreplicated"].into_iter().flat_map(keys).collect()
    }

    pub(super) fn try_metadata(&self, ledger: LedgerId) -> Option<LedgerMetadata> {
        decode_metadata(&self.get(&ledger_key(ledger))?.value).ok()
    }

    pub(super) fn metadata(&self, ledger: LedgerId) -> LedgerMetadata {
        self.try_metadata(ledger).unwrap()
    }

    pub(super) fn ensembles(&self, ledger: LedgerId) -> Vec<Vec<usize>> {
        let number = |id: &BookieId| id.as_str()[1..].parse().unwrap();
        let metadata = self.metadata(ledger);
        metadata.ensembles().values().map(|members| members.iter().map(number).collect()).collect()
    }

    /// The entries of a fragment's slot that its bookie does not hold intact. An open fragment ends
    /// with the last acknowledged entry.
    pub(super) fn missing(
        &self,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        fragment: Fragment<'_>,
        slot: Slot,
    ) -> Vec<EntryId> {
        let last = match fragment.end {
            FragmentEnd::Through(last) => Some(last),
            FragmentEnd::Unknown => EntryId(self.acknowledged(ledger)).checked_prev(),
            FragmentEnd::Empty => None,
        };
        let Some(last) = last else { return Vec::new() };
        let is_valid =
            |copy: &Entry| copy.clone().verified(&digester(metadata), ledger, copy.entry()).is_ok();
        let held = self.bookies.entries(&fragment.members[slot.index()], ledger);
        let held: Vec<_> = held.iter().filter(|copy| is_valid(copy)).map(Entry::entry).collect();
        let wanted = (fragment.first.get()..=last.get()).map(EntryId);
        let wanted = wanted.filter(|entry| metadata.sizes().stores(slot, *entry));
        wanted.filter(|entry| held.binary_search(entry).is_err()).collect()
    }

    pub(super) fn is_registered(&self, id: &BookieId) -> bool {
        self.registry.bookies().borrow().iter().any(|bookie| bookie.id == *id)
    }

    /// Whether all members are registered, and hold all their acknowledged entries.
    pub(super) fn is_whole(&self, ledger: LedgerId) -> bool {
        let metadata = self.metadata(ledger);
        fragments(&metadata).all(|fragment| {
            let is_filled = |slot| self.missing(ledger, &metadata, fragment, slot).is_empty();
            fragment.members.iter().all(|member| self.is_registered(member))
                && metadata.sizes().slots().all(is_filled)
        })
    }

    pub(super) async fn repaired(&self, ledger: LedgerId) {
        super::until("the ledger is repaired", async || {
            self.is_whole(ledger) && !self.is_marked(ledger)
        })
        .await;
    }
}

fn digester(metadata: &LedgerMetadata) -> Digester {
    metadata.digester(DigestType::Crc32, metadata.password())
}
