//! Power lost at every sync of two regions: what was answered is there afterwards.
//!
//! One scripted run publishes, replicates, puts an entry into quarantine and releases it, changes an ensemble, seeks back,
//! takes a topic over (which fences and recovers), begins new ledgers, deletes old ones at both sides and stores cursors. It
//! is run once for each sync of its disks, which lose power instead of doing that one; then both regions are opened again,
//! audited, and replicate the rest. Most cuts also destroy one of the two metadata files.
//!
//! `GEOREPL_FIRST_SYNC=7` begins with that sync; a failure prints the command that tries its cut again.

mod side;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use georepl_cursor::{Entry, ManagedCursor, Offset, Position, StartAt};
use georepl_replicator::message::{Frame, MessageMetadata, SOURCE_POSITION_PROPERTY, compose};
use georepl_replicator::{
    EmbeddedRemote, EmbeddedTopics, FaultyRemote, Limits, Poison, RemoteFaults, Replicator,
    ReplicatorConfig,
};
use georepl_storage::fault::{CrashDisk, Fault, Unsynced};
use georepl_storage::{
    BookieError, BookieId, LedgerId, METADATA_FILES, decode_metadata, ledger_key,
};
use georepl_tests::seed;
use tokio::runtime::Runtime;
use tokio::sync::Mutex;

use side::Side;

const TOPIC: &str = "persistent://public/default/orders";
const CURSOR: &str = "pulsar.repl.east";

/// The cursor of whoever reads the topic at the remote.
const READER: &str = "reader";

/// Messages of the run, in two halves.
const MESSAGES: usize = 24;

/// The message that the remote refuses at first.
const REFUSED: usize = 3;

/// From this message on everything is sent again. They lie in the ledger that is open.
const AGAIN: usize = MESSAGES - 3;

/// One of this many syncs is cut in the gate, others with another seed; every one in the long search.
const STRIDE: u64 = 16;

/// How long a run, an opening or the rest of the replication may take before it counts as stuck.
const PATIENCE: Duration = Duration::from_secs(60);

/// How long the message that is on its way when power is lost may take to be answered. An answer that promises too much
/// comes at once. An error comes when the topic has tried in vain to close its ledger: nobody waits for that here.
const LAST_ANSWER: Duration = Duration::from_millis(20);

/// What the publisher was answered: the message and its position. Locked while a message is on its way.
type Answered = Mutex<Vec<(Bytes, Position)>>;

/// What those who use the regions know.
#[derive(Default)]
struct Known {
    answered: Answered,
    /// What was read at the remote before it was deleted there.
    read: Mutex<BTreeMap<Position, Held>>,
    /// Where somebody sought to.
    sought: OnceLock<Position>,
}

fn words(error: impl ToString) -> String {
    error.to_string()
}

fn message(n: usize) -> Bytes {
    Bytes::from(format!("message {n:04}"))
}

async fn publish(west: &Side, from: usize, answered: &Answered) -> Result<(), String> {
    let topic = west.topic(TOPIC).await.map_err(words)?;
    for n in from..from + MESSAGES / 2 {
        let frame = compose(&MessageMetadata::default(), &message(n));
        let mut answered = answered.lock().await;
        let position = topic.publish(frame).await.map_err(words)?;
        answered.push((message(n), position));
    }
    Ok(())
}

/// The way of the topic to the remote.
struct Lane {
    cursor: Arc<ManagedCursor>,
    faults: RemoteFaults,
    replicator: Replicator,
}

impl Lane {
    async fn open(west: &Side, east: &Arc<Side>) -> Result<Self, String> {
        let topic = west.topic(TOPIC).await.map_err(words)?;
        let cursor = ManagedCursor::open(topic.ledger(), CURSOR, StartAt::Earliest).await;
        let cursor = cursor.map_err(words)?;
        let mut config = ReplicatorConfig::new("west", "east", TOPIC);
        config.limits = Limits { window_entries: 8, ..config.limits };
        config.poison = Poison::Quarantine { after: 1 };
        let faults = RemoteFaults::new();
        let remote = FaultyRemote::new(EmbeddedRemote::new(east.clone()), faults.clone());
        let replicator = Replicator::builder(config).build(cursor.clone(), Arc::new(remote)).await;
        Ok(Self { cursor, faults, replicator: replicator.map_err(words)? })
    }

    /// Replicates until everything that west holds is acknowledged.
    async fn drain(&self) -> Result<(), String> {
        self.replicator.start();
        self.replicator.drained().await.map_err(words)
    }

    async fn close(self) -> Result<(), String> {
        self.replicator.shutdown(Duration::from_secs(5)).await;
        self.cursor.close().await.map_err(words)
    }
}

/// Everything that happens to a topic in its life. Ends with the first failure.
async fn script(west: &CrashDisk, east: &CrashDisk, known: &Known) -> Result<(), String> {
    let (source, target) = (Side::open("west", west).await?, Side::open("east", east).await?);
    let (source, target) = (Arc::new(source), Arc::new(target));
    // Before anything is published: what no cursor needs is deleted.
    for (side, cursor) in [(&source, CURSOR), (&target, READER)] {
        let topic = side.topic(TOPIC).await.map_err(words)?;
        let cursor = ManagedCursor::open(topic.ledger(), cursor, StartAt::Earliest).await;
        drop(cursor.map_err(words)?);
    }
    publish(&source, 0, &known.answered).await?;
    let refused = known.answered.lock().await[REFUSED].1;
    let lane = Lane::open(&source, &target).await?;
    lane.faults.refuse_position(refused);
    lane.drain().await?;
    lane.faults.allow_position(refused);
    lane.replicator.release(refused).await.map_err(words)?;
    lane.replicator.shutdown(Duration::from_secs(5)).await;
    // A bookie that nobody reaches any more: the ensemble changes.
    let ledger = open_ledger(&source).await?;
    let gone = ensembles(&source, ledger).await?.remove(0).remove(0);
    source.transport().inject(&gone, Fault::Answer(BookieError::Unreachable));
    publish(&source, MESSAGES / 2, &known.answered).await?;
    assert!(ensembles(&source, ledger).await?.len() > 1, "the ensemble has changed");
    source.transport().heal(&gone);
    // What was released comes before what was published since.
    lane.drain().await?;
    assert!(lane.replicator.quarantine().is_empty(), "it was sent");
    let again = known.answered.lock().await[AGAIN].1;
    known.sought.set(again).expect("once");
    lane.replicator.seek(StartAt::Position(again)).await.map_err(words)?;
    lane.drain().await?;
    // With the session that it has opened, what came before is noted at the remote, and may go there.
    read(&target, known).await?;
    lane.close().await?;
    // The next owner fences the last ledger and recovers it.
    source.forget_topics().await;
    let lane = Lane::open(&source, &target).await?;
    lane.drain().await?;
    lane.close().await?;
    let topic = source.topic(TOPIC).await.map_err(words)?;
    topic.ledger().trim().await.map_err(words)?;
    source.close().await?;
    target.close().await
}

async fn open_ledger(side: &Side) -> Result<LedgerId, String> {
    let topic = side.topic(TOPIC).await.map_err(words)?;
    let ledgers = topic.ledger().internal_stats().ledgers;
    Ok(LedgerId(ledgers.last().expect("something was published").ledger_id))
}

async fn ensembles(side: &Side, ledger: LedgerId) -> Result<Vec<Vec<BookieId>>, String> {
    let record = side.store().get(&ledger_key(ledger)).await.map_err(words)?;
    let record = decode_metadata(&record.expect("nobody deletes it").value).expect("a record");
    Ok(record.ensembles().values().cloned().collect())
}

/// Reads what has arrived, after which the region deletes it. The watermark outlives it.
async fn read(target: &Side, known: &Known) -> Result<(), String> {
    known.read.lock().await.extend(held(target).await?);
    let topic = target.topic(TOPIC).await.map_err(words)?;
    let cursor = ManagedCursor::open(topic.ledger(), READER, StartAt::Earliest).await;
    let cursor = cursor.map_err(words)?;
    cursor.clear_backlog().await.map_err(words)?;
    // Ledgers that are full are closed in the background, and the power may be going.
    while topic.ledger().start() == Offset::ZERO {
        topic.ledger().trim().await.map_err(words)?;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    cursor.close().await.map_err(words)
}

/// One message, as the readers of a region see it.
struct Held {
    payload: Bytes,
    /// Where it was at the source, if it came from another region.
    source: Option<Position>,
}

/// What a region holds of the topic, by its place there.
async fn held(side: &Side) -> Result<BTreeMap<Position, Held>, String> {
    let topic = side.topic(TOPIC).await.map_err(words)?;
    let ledger = topic.ledger();
    let held = |entry: Entry| {
        let frame = Frame::parse(entry.payload).expect("frames stay whole");
        let metadata = frame.metadata().expect("frames stay whole");
        let source = metadata.properties.iter().find(|p| p.key == SOURCE_POSITION_PROPERTY);
        let source = source.map(|p| p.value.parse().expect("a position"));
        (entry.position, Held { payload: frame.payload(), source })
    };
    let (mut at, end, mut all) = (ledger.start(), ledger.end(), BTreeMap::new());
    while at < end {
        let read = ledger.read(at, end, 1 << 20).await.map_err(words)?;
        at = read.last().expect("there are entries before the end").offset.plus(1);
        all.extend(read.into_iter().map(held));
    }
    Ok(all)
}

/// Opens both regions again and checks them, before and after the rest is replicated. Returns how many messages are in
/// west although nobody was answered for them.
async fn audit(west: &CrashDisk, east: &CrashDisk, known: &Known) -> usize {
    let source = Arc::new(Side::open("west", west).await.expect("west opens again"));
    let target = Arc::new(Side::open("east", east).await.expect("east opens again"));
    let answered = known.answered.lock().await.clone();
    let at_source = held(&source).await.expect("what was answered is readable");
    let first = at_source.keys().next();
    for (payload, position) in &answered {
        // What was deleted lies before the first that is left, and was replicated: that is checked at the target.
        let trimmed = first.is_none_or(|first| position < first);
        let found = at_source.get(position).is_some_and(|held| held.payload == payload);
        assert!(trimmed || found, "{position} was answered and is lost");
    }
    let refused = answered.get(REFUSED).map(|(_, position)| *position);
    let arrived = arrived(&target, known).await;
    assert_in_order(&arrived, refused, known);
    assert_acknowledged(&source, &arrived, &answered).await;

    let rest = tokio::time::timeout(PATIENCE, replicate_the_rest(&source, &target)).await;
    rest.expect("the rest is replicated in time").expect("the rest is replicated");
    let arrived = self::arrived(&target, known).await;
    assert_in_order(&arrived, refused, known);
    for (payload, position) in &answered {
        let found = arrived.iter().find(|held| held.source == Some(*position));
        let found = found.unwrap_or_else(|| panic!("{position} never arrived"));
        assert_eq!(found.payload, payload);
    }
    source.close().await.expect("west closes");
    target.close().await.expect("east closes");
    let sent: BTreeSet<_> = arrived.iter().filter_map(|held| held.source).collect();
    let unanswered = at_source
        .keys()
        .filter(|position| answered.iter().all(|(_, answered)| answered != *position));
    // They are replicated like any other.
    unanswered.inspect(|position| assert!(sent.contains(*position), "{position}")).count()
}

/// What lies in quarantine is released, and comes before one more message.
async fn replicate_the_rest(source: &Side, target: &Arc<Side>) -> Result<(), String> {
    let lane = Lane::open(source, target).await?;
    for position in lane.replicator.quarantine().into_keys() {
        lane.replicator.release(position).await.map_err(words)?;
    }
    let topic = source.topic(TOPIC).await.map_err(words)?;
    let frame = compose(&MessageMetadata::default(), &message(MESSAGES));
    topic.publish(frame).await.map_err(words)?;
    lane.drain().await?;
    assert!(lane.replicator.quarantine().is_empty(), "it was sent");
    lane.close().await
}

/// Everything that arrived at the remote, in its order, also what is deleted there by now.
async fn arrived(target: &Side, known: &Known) -> Vec<Held> {
    let mut arrived = held(target).await.expect("what is there is readable");
    for (position, Held { payload, source }) in &*known.read.lock().await {
        let held = Held { payload: payload.clone(), source: *source };
        arrived.entry(*position).or_insert(held);
    }
    arrived.into_values().collect()
}

/// In order and once: but for the message that was refused and comes later, and for what somebody had sent again.
fn assert_in_order(arrived: &[Held], refused: Option<Position>, known: &Known) {
    let sent: Vec<_> = arrived.iter().filter_map(|held| held.source).collect();
    let (mut times, mut firsts) = (BTreeMap::<Position, usize>::new(), Vec::new());
    for &position in &sent {
        let times = times.entry(position).or_default();
        *times += 1;
        if *times == 1 && Some(position) != refused {
            firsts.push(position);
        }
    }
    assert!(firsts.is_sorted(), "in order: {sent:?}");
    let sought = known.sought.get();
    for (position, times) in times {
        let most = if sought.is_some_and(|sought| position >= *sought) { 2 } else { 1 };
        assert!(times <= most, "{position} arrived {times} times: {sent:?}");
    }
}

/// Mark-delete is not beyond the end, nor beyond what the remote has or is noted to be passed over.
async fn assert_acknowledged(source: &Side, arrived: &[Held], answered: &[(Bytes, Position)]) {
    let topic = source.topic(TOPIC).await.expect("the topic opens");
    let cursor = ManagedCursor::open(topic.ledger(), CURSOR, StartAt::Earliest).await;
    let cursor = cursor.expect("the cursor opens");
    assert!(cursor.recovery_notes().is_empty(), "{:?}", cursor.recovery_notes());
    if let Some(acknowledged) = cursor.mark_delete_position() {
        let progress = cursor.progress();
        let is_there = |position: &Position| {
            let arrived = arrived.iter().any(|held| held.source == Some(*position));
            arrived || progress.kept.contains_key(position)
        };
        let missing = answered.iter().map(|(_, position)| *position);
        let missing: Vec<_> =
            missing.filter(|position| *position <= acknowledged && !is_there(position)).collect();
        assert!(
            missing.is_empty(),
            "acknowledged up to {acknowledged}, but {missing:?} are not there"
        );
    }
    cursor.close().await.expect("the cursor closes");
}

/// Cuts the power at one sync of one side, or of none, and audits. Returns what is there without an answer; none when the
/// run ended before that sync.
fn cut(side: usize, sync: u64, unsynced: Unsynced) -> Option<usize> {
    let disks = [CrashDisk::new(), CrashDisk::new()];
    disks[side].cut_at(sync);
    let known = Known::default();
    let runtime = || Runtime::new().expect("a runtime starts");
    let living = runtime();
    let ended = living.block_on(async {
        let cut = async {
            disks[side].power_lost().await;
            // What is on its way may still be answered, and what is answered counts.
            let _ = tokio::time::timeout(LAST_ANSWER, known.answered.lock()).await;
        };
        tokio::select! {
            outcome = tokio::time::timeout(PATIENCE, script(&disks[0], &disks[1], &known)) => {
                Some(outcome.expect("the run ends in time"))
            }
            () = cut => None,
        }
    });
    living.shutdown_timeout(Duration::from_secs(10));
    let reached = disks[side].syncs() >= sync;
    if let (Some(Err(error)), false) = (&ended, reached) {
        panic!("without a loss of power the run fails: {error}");
    }
    let disks = disks.map(|disk| disk.survivor(unsynced));
    // Two of three cuts also cost a metadata file. The other one may have to be the older of the two.
    if let Some(name) = METADATA_FILES.get((sync % 3) as usize)
        && disks[side].content(&format!("bookie-{}-1.redb", ["west", "east"][side])).is_some()
    {
        disks[side].replace(name, vec![0xff; 4096]);
    }
    let unanswered = runtime().block_on(async {
        let audited = tokio::time::timeout(2 * PATIENCE, audit(&disks[0], &disks[1], &known));
        audited.await.expect("both regions are audited in time")
    });
    reached.then_some(unanswered)
}

/// The sync to begin with that `GEOREPL_FIRST_SYNC` names.
fn first_sync() -> Option<u64> {
    let value = std::env::var("GEOREPL_FIRST_SYNC").ok()?;
    let number = value.parse().ok().filter(|first| *first > 0);
    Some(number.unwrap_or_else(|| panic!("GEOREPL_FIRST_SYNC must be 1 or more, not {value:?}")))
}

/// A cut that is being tried. Where it fails, it says how it is tried again.
struct Trial {
    test: &'static str,
    side: usize,
    sync: u64,
}

impl Drop for Trial {
    fn drop(&mut self) {
        let Self { test, side, sync } = self;
        if std::thread::panicking() {
            eprintln!(
                "side {side} lost power at sync {sync}; play it again: GEOREPL_FIRST_SYNC={sync} cargo test -p georepl-tests --test integration {test}"
            );
        }
    }
}

/// Cuts one of `stride` syncs at each side, from `first` on; `test` is what cuts the same ones again.
fn every_sync(test: &'static str, first: u64, stride: u64, unsynced: fn(u64) -> Unsynced) {
    let mut cuts = 0;
    for side in [0, 1] {
        let (mut sync, mut unanswered) = (first, 0);
        loop {
            let _trial = Trial { test, side, sync };
            let Some(more) = cut(side, sync, unsynced(sync)) else { break };
            (sync, unanswered, cuts) = (sync + stride, unanswered + more, cuts + 1);
        }
        eprintln!(
            "side {side}: power lost at one of {stride} syncs from {first} up to {sync}, {unanswered} without an answer"
        );
        // Whoever plays a cut again begins in the midst.
        assert!(first > stride || sync > 100, "the run syncs");
        // Of a few cuts it may be that none finds such an entry.
        assert!(
            stride > 1 || side == 1 || unanswered > 0,
            "some are durable before the power and their answer are lost"
        );
    }
    assert!(cuts > 0, "no side has so many syncs: {first}");
}

/// Cuts some syncs, with another seed others.
fn many_syncs(test: &'static str, stride: u64, unsynced: fn(u64) -> Unsynced) {
    let first = first_sync().unwrap_or_else(|| Rng::with_seed(seed()).u64(1..=STRIDE));
    every_sync(test, first, stride, unsynced);
}

const LOST: &str = "what_was_answered_survives_a_loss_of_power_at_many_syncs";
const TORN: &str = "what_was_answered_survives_torn_writes_at_many_syncs";

#[test]
fn what_was_answered_survives_a_loss_of_power_at_many_syncs() {
    many_syncs(LOST, 4 * STRIDE, |_| Unsynced::Lost);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_what_was_answered_survives_a_loss_of_power_at_many_syncs() {
    many_syncs(LOST, STRIDE, |_| Unsynced::Lost);
}

#[test]
fn what_was_answered_survives_torn_writes_at_many_syncs() {
    many_syncs(TORN, 4 * STRIDE, Unsynced::Torn);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_what_was_answered_survives_torn_writes_at_many_syncs() {
    many_syncs(TORN, STRIDE, Unsynced::Torn);
}

#[test]
#[ignore = "a long search: every sync, all unsynced writes lost and torn"]
fn what_was_answered_survives_a_loss_of_power_at_every_sync() {
    every_sync(LOST, 1, 1, |_| Unsynced::Lost);
    every_sync(TORN, 1, 1, Unsynced::Torn);
}
