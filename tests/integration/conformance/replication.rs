//! The public suites for sources and remotes, on the shipped implementations and on broken ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl::cursor::{ManagedCursor, ManagedLedger, ManagedLedgerConfig, StartAt};
use georepl::peer::{Access, Destination, ListenerConfig, PeerConfig, PeerListener, PeerRemote};
use georepl::replicator::conformance::{
    Failures, RemoteFixture, SourceFixture, check_remote, check_source,
};
use georepl::replicator::message::Message;
use georepl::replicator::source::{LogCursor, LogSource};
use georepl::replicator::verify::{Copied, CopyReader, Scan, VerifyError};
use georepl::replicator::{
    EmbeddedRemote, EmbeddedTopic, EmbeddedTopicConfig, EmbeddedTopics, Incarnation, LogRemote,
    LogWriter, OpenError, OpenedSession, Opening, Outgoing, Prepared, RemoteProducer,
    RemoteSession, Revision, SessionEvents, Source,
};
use georepl::storage::{
    BookieId, ClientConfig, LedgerClient, MemoryBookieRegistry, MemoryBookies, MemoryMetadataStore,
};
use georepl_tests::altered_source::{AlteredSource, Change};
use georepl_tests::entries;
use georepl_tests::memory_log::{Defect, MemoryLog};
use parking_lot::Mutex;

/// Managed ledgers. Opening a topic again fences its earlier owner, as after a crash.
#[derive(Clone)]
struct Ledgers {
    client: LedgerClient,
    store: Arc<MemoryMetadataStore>,
    topics: Arc<Mutex<BTreeMap<String, EmbeddedTopic>>>,
}

impl Ledgers {
    fn new() -> Self {
        let ids = ["b1", "b2", "b3"].map(BookieId::from);
        let bookies = Arc::new(MemoryBookies::new(ids.clone()));
        let store = Arc::new(MemoryMetadataStore::new());
        let registry = Arc::new(MemoryBookieRegistry::new(ids));
        let client = LedgerClient::new(bookies, store.clone(), registry, ClientConfig::default());
        Self { client, store, topics: Arc::default() }
    }

    async fn current(&self, name: &str) -> EmbeddedTopic {
        if let Some(topic) = self.topics.lock().get(name) {
            return topic.clone();
        }
        let config = ManagedLedgerConfig { ledger_entries_max: 7, ..Default::default() };
        let ledger = ManagedLedger::open(name, self.client.clone(), self.store.clone(), config);
        let topic =
            EmbeddedTopic::open(ledger.await.expect("a ledger"), EmbeddedTopicConfig::default());
        let topic = topic.await.expect("a topic");
        self.topics.lock().insert(name.to_owned(), topic.clone());
        topic
    }
}

#[async_trait]
impl EmbeddedTopics for Ledgers {
    async fn topic(&self, name: &str) -> Result<EmbeddedTopic, Arc<str>> {
        Ok(self.current(name).await)
    }
}

#[async_trait]
impl SourceFixture for Ledgers {
    async fn open(&self, topic: &str) -> Arc<dyn LogSource> {
        self.topics.lock().remove(topic);
        let topic = self.current(topic).await;
        ManagedCursor::open(topic.ledger(), "east", StartAt::Earliest).await.expect("a cursor")
    }

    async fn append(&self, topic: &str, messages: Vec<Message>) {
        let frames = messages.iter().map(|message| message.encode("test", 0)).collect();
        self.current(topic).await.publish_batch(frames).await.expect("it is stored");
    }
}

#[async_trait]
impl RemoteFixture for Ledgers {
    async fn open(&self) -> Arc<dyn RemoteProducer> {
        self.topics.lock().clear();
        Arc::new(EmbeddedRemote::new(Arc::new(self.clone())))
    }

    async fn stored(&self, topic: &str) -> Vec<Message> {
        let entries = entries(self.current(topic).await.ledger()).await;
        entries.into_iter().flat_map(|it| Message::decode(it.payload).expect("a message")).collect()
    }
}

/// Plain logs by topic.
#[derive(Clone, Default)]
struct Logs {
    logs: Arc<Mutex<BTreeMap<String, Arc<MemoryLog>>>>,
    defect: Option<Defect>,
    change: Option<Change>,
    flaw: Option<Flaw>,
}

impl Logs {
    fn log(&self, topic: &str) -> Arc<MemoryLog> {
        let log = self.logs.lock().entry(topic.to_owned()).or_default().clone();
        log.state().defect = self.defect;
        log
    }
}

#[async_trait]
impl LogWriter for Logs {
    async fn append(&self, from: &Source, new: Vec<Message>, state: Vec<u8>) -> io::Result<()> {
        self.log(&from.topic).append(from, new, state).await
    }

    async fn last_checkpoint(&self, from: &Source) -> io::Result<Option<Vec<u8>>> {
        self.log(&from.topic).last_checkpoint(from).await
    }
}

#[async_trait]
impl SourceFixture for Logs {
    async fn open(&self, topic: &str) -> Arc<dyn LogSource> {
        // The clock of the test is paused, but `Defect::StampsOnRead` reads the wall clock.
        let now = || Message::now("").publish_time_ms;
        let before = now();
        while now() == before {}
        let cursor = LogCursor::open(self.log(topic), "east", StartAt::Earliest);
        let cursor = cursor.await.expect("a cursor");
        match self.change {
            Some(change) => Arc::new(AlteredSource::new(cursor, change)),
            None => cursor,
        }
    }

    async fn append(&self, topic: &str, messages: Vec<Message>) {
        self.log(topic).publish(messages);
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(5)
    }
}

#[async_trait]
impl RemoteFixture for Logs {
    async fn open(&self) -> Arc<dyn RemoteProducer> {
        let remote = LogRemote::new(Arc::new(self.clone()));
        match self.flaw {
            Some(flaw) => Arc::new(Flawed { remote, flaw }),
            None => Arc::new(remote),
        }
    }

    async fn stored(&self, topic: &str) -> Vec<Message> {
        self.log(topic).state().messages.clone()
    }
}

/// A rule that a remote ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    Previous,
    Checksum,
    Owner,
    Incarnation,
    Revision,
    Cluster,
    LastOfBatch,
}

struct Flawed<T> {
    remote: T,
    flaw: Flaw,
}

#[async_trait]
impl RemoteProducer for Flawed<LogRemote> {
    async fn open(
        &self,
        mut it: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        match self.flaw {
            Flaw::Incarnation => it.incarnation = Incarnation(1),
            Flaw::Revision => it.revision = Revision(0),
            Flaw::Cluster => it.source.cluster = "west".into(),
            // Each session gets its own state, so nothing fences it.
            Flaw::Owner => it.source.cluster = it.session.to_string().into(),
            _ => {}
        }
        let OpenedSession { watermark, session } = self.remote.open(it, events).await?;
        let session = Box::new(Flawed { remote: session, flaw: self.flaw });
        Ok(OpenedSession { watermark, session })
    }
}

impl RemoteSession for Flawed<Box<dyn RemoteSession>> {
    fn submit(&mut self, mut batch: Vec<Outgoing<Prepared>>) {
        match self.flaw {
            Flaw::Previous => batch.iter_mut().for_each(|it| it.previous = None),
            Flaw::Checksum => batch.iter_mut().for_each(|it| it.entry.checksum = 0),
            Flaw::LastOfBatch => drop(batch.pop()),
            _ => {}
        }
        self.remote.submit(batch);
    }
}

#[track_caller]
fn assert_fails(result: Result<(), Failures>, check: &str) {
    let failures = result.expect_err(check);
    assert!(failures.checks.iter().any(|failure| failure.name == check), "{check}: {failures}");
}

#[tokio::test(start_paused = true)]
async fn managed_cursor_is_a_source() {
    check_source(&Ledgers::new()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn log_cursor_is_a_source() {
    check_source(&Logs::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn embedded_remote_is_a_remote() {
    check_remote(&Ledgers::new()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn log_remote_is_a_remote() {
    check_remote(&Logs::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn broken_sources_fail_the_check_of_their_rule() {
    for (defect, check) in [
        (Defect::StampsOnRead, "entries_never_change"),
        (Defect::DropsOrigin, "origin_is_preserved"),
        (Defect::DropsCheckpoints, "progress_and_acknowledgements_survive_a_restart"),
        (Defect::DropsCheckpoints, "owners_increase"),
        (Defect::SkipsAMessage, "entries_are_read_in_order"),
    ] {
        assert_fails(check_source(&Logs { defect: Some(defect), ..Logs::default() }).await, check);
    }
    for (change, check) in [
        (Change::IgnoresByteLimit, "reads_respect_their_limits"),
        (Change::IgnoresCancel, "cancelled_read_takes_no_entry"),
        (Change::RewindSkipsAnEntry, "rewind_redelivers_unacknowledged_entries"),
        (Change::RewindSkipsAnEntry, "read_from_before_a_rewind_takes_no_entry"),
        (Change::DropsPublished, "acknowledgements_only_advance"),
        (Change::SeekDropsProgress, "seek_and_skip_survive_a_restart"),
        (Change::HidesBacklog, "backlog_is_reported"),
    ] {
        assert_fails(check_source(&Logs { change: Some(change), ..Logs::default() }).await, check);
    }
}

#[tokio::test(start_paused = true)]
async fn broken_remotes_fail_the_check_of_their_rule() {
    for (defect, check) in [
        (Defect::DropsOrigin, "entries_are_stored_in_order"),
        (Defect::DropsCheckpoints, "watermark_survives_a_restart"),
        (Defect::DropsCheckpoints, "duplicates_are_not_stored"),
    ] {
        assert_fails(check_remote(&Logs { defect: Some(defect), ..Logs::default() }).await, check);
    }
    for (flaw, check) in [
        (Flaw::Previous, "entry_after_a_gap_is_not_stored"),
        (Flaw::Checksum, "watermark_survives_a_restart"),
        (Flaw::Owner, "new_session_fences_the_old_one"),
        (Flaw::Owner, "earlier_sessions_are_refused"),
        (Flaw::Incarnation, "new_incarnation_stores_positions_again"),
        (Flaw::Revision, "earlier_revisions_are_refused"),
        (Flaw::Cluster, "sources_are_independent"),
        (Flaw::LastOfBatch, "entries_are_stored_in_order"),
    ] {
        assert_fails(check_remote(&Logs { flaw: Some(flaw), ..Logs::default() }).await, check);
    }
}

#[tokio::test(start_paused = true)]
async fn logs_that_alter_messages_fail_both_suites() {
    for defect in [
        Defect::DropsEmptyPayloads,
        Defect::TextPayloads,
        Defect::CutsPayloads,
        Defect::TextKeys,
        Defect::InventsKeys,
        Defect::DropsEmptyKeys,
        Defect::DropsEmptyProperties,
        Defect::DropsPublishTime,
        Defect::DropsEventTime,
        Defect::RoundsEventTime,
        Defect::CutsProperties,
        Defect::TrimsPayloads,
    ] {
        let logs = || Logs { defect: Some(defect), ..Logs::default() };
        assert_fails(check_source(&logs()).await, "every_field_is_preserved");
        assert_fails(check_remote(&logs()).await, "every_field_is_preserved");
    }
}

/// The same ledgers behind a peer listener.
struct BehindPeer(Ledgers, Mutex<Vec<PeerListener>>);

struct East(Arc<dyn RemoteProducer>);

impl Destination for East {
    fn name(&self) -> &str {
        "east"
    }
}

#[async_trait]
impl RemoteProducer for East {
    async fn open(&self, it: Opening, events: SessionEvents) -> Result<OpenedSession, OpenError> {
        self.0.open(it, events).await
    }
}

#[async_trait]
impl CopyReader for East {
    async fn copies(&self, _: &Source) -> Result<Scan<Copied>, VerifyError> {
        Err(VerifyError::failed("the suite compares no digests"))
    }
}

#[async_trait]
impl RemoteFixture for BehindPeer {
    async fn open(&self) -> Arc<dyn RemoteProducer> {
        let east = Arc::new(East(RemoteFixture::open(&self.0).await));
        let mut config = ListenerConfig::new(([127, 0, 0, 1], 0).into());
        (config.allow_plaintext, config.access) = (true, Some(Access::default().allow("*", ["*"])));
        let listener = PeerListener::bind(east, config).await.expect("a port is free");
        let mut config = PeerConfig::new(format!("georepl://{}", listener.local_addr()));
        config.request_timeout = self.timeout();
        self.1.lock().push(listener);
        Arc::new(PeerRemote::new(config).expect("it is valid"))
    }

    async fn stored(&self, topic: &str) -> Vec<Message> {
        self.0.stored(topic).await
    }
}

#[tokio::test]
async fn peer_remote_is_a_remote() {
    check_remote(&BehindPeer(Ledgers::new(), Mutex::default())).await.unwrap();
}
