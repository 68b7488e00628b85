//! Faults on real processes while ledgers are written: bookies that are killed, paused, restarted, read-only, or without
//! a disk, and ZooKeeper that is paused beyond all sessions, killed, cut off, or cut off in the middle of a change.
//!
//! Two writers, one for each protocol, write ledgers of four bookies, three copies and two acknowledgements, one after
//! the other; readers follow them in the other protocol. Some ledgers are left as by a writer that died. After each
//! fault both writers have to get on. In the end every ledger is recovered, by this client or by Java's, and read by
//! both: it has what was acknowledged and what readers were told, in order, once, and both find the same last entry.

mod faults;
mod writers;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use fastrand::Rng;
use georepl_storage::wire::{Limits, Protocol, TcpConfig};
use georepl_storage::{
    BookKeeperConfig, ClientConfig, EntryId, LedgerClient, LedgerState, Storage, bookie_rules::Mode,
};
use georepl_tests::proxy::Proxy;
use georepl_tests::rig::{Rig, Running, text};
use georepl_tests::seed;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::faults::{Fault, LONGEST_SESSION};
use self::writers::{End, Follower, Progress, Writer, Written, size_of};
use super::{BOTH, password, payload};

/// Faults begin for so long, and then until each kind was made. `GEOREPL_OUTAGE_SECONDS` sets another time.
const SECONDS: u64 = 180;

/// How often a kind of fault may find its bookie gone before it was made once.
const MISSES_MAX: usize = 5;

/// One more than a ledger needs, so that one can be done without.
const BOOKIES: usize = 5;

/// How long anything may take, once the fault is over, before it counts as stuck. A session of a dead bookie lasts 10 s,
/// and a new one comes after it.
const PATIENCE: Duration = Duration::from_secs(300);

/// How long a bookie that runs may take to register before it is started anew.
const REGISTERED_WITHIN: Duration = Duration::from_secs(30);

/// How often it is looked whether a bookie has ended.
const SUPERVISED_EVERY: Duration = Duration::from_secs(3);

/// How many entries are compared at a time.
const CHUNK: u64 = 500;

/// A cluster, and the path to its ZooKeeper that can be cut.
struct Site {
    rig: Rig,
    proxy: Proxy,
    storages: Vec<Storage>,
    /// Whether a bookie had ended before it could be harmed.
    missed: Cell<bool>,
}

/// Those who write and read, as long as they run.
struct Crew {
    writers: Vec<(watch::Receiver<Progress>, JoinHandle<Vec<Written>>)>,
    followers: Vec<JoinHandle<Vec<(Written, EntryId)>>>,
    stop: watch::Sender<bool>,
}

impl Site {
    async fn new() -> Self {
        let bookies = BOOKIES.to_string();
        let rig = Rig::up(&["--no-autorecovery", "--bookies", &bookies]);
        let proxy = Proxy::to(rig.zookeeper()).await;
        let uri = format!("zk://{}/ledgers", proxy.address());
        let mut storages = Vec::new();
        for protocol in BOTH {
            let limits = Limits { protocol, ..Limits::default() };
            let bookies = TcpConfig { limits, ..TcpConfig::default() };
            let uri = uri.parse().expect("an address of a server");
            let config = BookKeeperConfig { bookies, ..BookKeeperConfig::new(uri) };
            storages.push(Storage::bookkeeper(config).await.expect("the cluster is there"));
        }
        Self { rig, proxy, storages, missed: Cell::new(false) }
    }

    fn client(&self, protocol: Protocol) -> LedgerClient {
        let index = BOTH.iter().position(|known| *known == protocol).expect("one of both");
        self.storages[index].client(ClientConfig::default())
    }

    /// A command of the rig, which takes its time.
    fn run(&self, command: &str, bookie: Option<usize>) {
        let number = bookie.map(|bookie| bookie.to_string());
        let arguments: Vec<_> = [Some(command), number.as_deref()].into_iter().flatten().collect();
        tokio::task::block_in_place(|| {
            let Err(complaint) = self.rig.try_run(&arguments) else { return };
            // One that has lost its session ends by itself at any time, also just before it is to be harmed.
            let has_ended =
                |bookie: usize| self.rig.environment()["bookies"][bookie - 1]["pid"] == 0;
            assert!(command != "start-bookie" && bookie.is_some_and(has_ended), "{complaint}");
            if matches!(command, "kill-bookie" | "pause-bookie" | "fail-disk") {
                self.missed.set(true);
            }
        });
    }

    /// Waits until all bookies take entries again.
    async fn mend(&self) {
        let mut supervisor = Supervisor::of(self, None, "not all bookies are registered");
        while !self.all_are_registered().await {
            supervisor.look();
        }
    }

    /// Whether a bookie takes entries, as far as both clients know.
    fn is_registered(&self, bookie: &str) -> bool {
        self.storages.iter().all(|storage| {
            let known = storage.registry().bookies();
            let known = known.borrow();
            known.iter().any(|known| known.id.as_str() == bookie && known.mode == Mode::Writable)
        })
    }

    /// Whether all bookies take entries within a while, as far as both clients know.
    async fn all_are_registered(&self) -> bool {
        let waits = self.storages.iter().map(async |storage| {
            let mut registered = storage.registry().bookies();
            let all_are_there = registered.wait_for(|bookies| {
                bookies.iter().filter(|bookie| bookie.mode == Mode::Writable).count() == BOOKIES
            });
            tokio::time::timeout(SUPERVISED_EVERY, all_are_there).await.is_ok()
        });
        let mut all = true;
        for wait in waits {
            all &= wait.await;
        }
        all
    }
}

/// Does for bookies what is done for those of others, while something is waited for: a bookie that has lost its session
/// with ZooKeeper may end by itself, or go on without being registered.
struct Supervisor<'a> {
    site: &'a Site,
    /// The one that is to stay away.
    without: Option<usize>,
    what: &'a str,
    begun: Instant,
    restarted: BTreeSet<usize>,
}

impl<'a> Supervisor<'a> {
    fn of(site: &'a Site, without: Option<usize>, what: &'a str) -> Self {
        Self { site, without, what, begun: Instant::now(), restarted: BTreeSet::new() }
    }

    /// Starts bookies that have ended, and those anew that do not register.
    fn look(&mut self) {
        let Self { site, what, .. } = self;
        let waited = self.begun.elapsed();
        if waited > PATIENCE {
            panic!("{what}\n{}", tokio::task::block_in_place(|| site.rig.run(&["status"])));
        }
        let environment = tokio::task::block_in_place(|| site.rig.environment());
        let bookies = environment["bookies"].as_array().expect("a list");
        for (number, bookie) in (1..).zip(bookies) {
            if Some(number) == self.without {
                continue;
            }
            let has_ended = bookie["pid"] == 0;
            let is_lost = waited > REGISTERED_WITHIN && !site.is_registered(&text(&bookie["id"]));
            if has_ended {
                eprintln!("       bookie {number} has ended by itself, and is started");
            } else if is_lost && self.restarted.insert(number) {
                eprintln!("       bookie {number} does not register, and is started anew");
                site.run("kill-bookie", Some(number));
            } else {
                continue;
            }
            site.run("start-bookie", Some(number));
        }
    }
}

impl Crew {
    fn start(site: &Site, rng: &mut Rng) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (mut writers, mut followers) = (Vec::new(), Vec::new());
        for (protocol, other) in BOTH.into_iter().zip(BOTH.into_iter().rev()) {
            let (writer, progress) =
                Writer::new(site.client(protocol), rng.fork(), stopped.clone());
            let follower = Follower::new(site.client(other), progress.clone());
            writers.push((progress, tokio::spawn(writer.run())));
            followers.push(tokio::spawn(follower.run()));
        }
        Self { writers, followers, stop }
    }

    /// Waits until both writers have acknowledged more than they have now, without a bookie that is to stay away.
    async fn gets_on(&mut self, site: &Site, without: Option<usize>, what: &str) {
        let what = format!("{what}: a writer is stuck");
        let mut supervisor = Supervisor::of(site, without, &what);
        for (progress, task) in &mut self.writers {
            let before = progress.borrow().acknowledged;
            loop {
                let more = progress.wait_for(|progress| progress.acknowledged > before);
                match tokio::time::timeout(SUPERVISED_EVERY, more).await.map(|more| more.is_ok()) {
                    Ok(true) => break,
                    Ok(false) => panic!("{what}: it has ended: {:?}", task.await.map(drop)),
                    Err(_) => supervisor.look(),
                }
            }
        }
    }

    /// What was written, and what readers were told of it.
    async fn stop(self) -> (Vec<Written>, Vec<(Written, EntryId)>) {
        self.stop.send_replace(true);
        let (mut written, mut told) = (Vec::new(), Vec::new());
        for (_, task) in self.writers {
            let ended = tokio::time::timeout(PATIENCE, task).await;
            written.extend(ended.expect("it closes its last ledger").expect("it does not fail"));
        }
        for task in self.followers {
            let ended = tokio::time::timeout(PATIENCE, task).await;
            told.extend(ended.expect("its writer has ended").expect("it does not fail"));
        }
        (written, told)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/full servers"]
async fn what_was_acknowledged_is_there_once_and_in_order_whatever_befalls_bookies_and_zookeeper() {
    let seconds = std::env::var("GEOREPL_OUTAGE_SECONDS");
    let seconds = seconds
        .map_or(SECONDS, |seconds| seconds.parse().expect("GEOREPL_OUTAGE_SECONDS is a number"));
    // The seed chooses faults, victims and ledgers; what they meet is up to the machine.
    let (site, mut rng) = (Site::new().await, Rng::with_seed(seed()));
    let mut crew = Crew::start(&site, &mut rng);
    crew.gets_on(&site, None, "before any fault").await;

    let begun = Instant::now();
    let (mut deck, mut faults) = (Vec::new(), 0);
    let (mut unmade, mut misses) = (Fault::ALL.to_vec(), 0);
    while begun.elapsed() < Duration::from_secs(seconds) || !unmade.is_empty() {
        if deck.is_empty() {
            deck.extend(Fault::ALL);
            rng.shuffle(&mut deck);
        }
        let fault = deck.pop().expect("it was filled");
        eprintln!("{:3} s: {fault:?}", begun.elapsed().as_secs());
        site.missed.set(false);
        fault.befall(&site, &mut crew, &mut rng).await;
        if site.missed.get() && unmade.contains(&fault) {
            misses += 1;
            assert!(misses <= MISSES_MAX, "{fault:?} was never made");
            deck.push(fault);
        } else {
            misses = 0;
            unmade.retain(|kind| *kind != fault);
        }
        site.mend().await;
        crew.gets_on(&site, None, &format!("after {fault:?}")).await;
        faults += 1;
    }
    let (written, told) = crew.stop().await;
    eprintln!("{:3} s: all have stopped", begun.elapsed().as_secs());
    // Bookies that have ended stay registered for as long, so that nobody has looked after them yet.
    tokio::time::sleep(LONGEST_SESSION).await;
    site.mend().await;

    let mut audit =
        Audit { java: site.rig.serve(), site: &site, recovered: [0; 2], found: Vec::new() };
    for ledger in &written {
        audit.ledger(ledger).await;
    }
    audit.java_agrees();
    audit.what_readers_were_told(&told).await;
    let count = |is: fn(&End) -> bool| written.iter().filter(|ledger| is(&ledger.end)).count();
    eprintln!(
        "{:3} s: {faults} faults, {} ledgers of {} entries; {} failed, {} were left; we recovered {}, Java {}; readers \
         followed {}",
        begun.elapsed().as_secs(),
        written.len(),
        audit.entries(),
        count(|end| matches!(end, End::Failed)),
        count(|end| matches!(end, End::Left)),
        audit.recovered[0],
        audit.recovered[1],
        told.len(),
    );
    assert!(!told.is_empty(), "there was something to see");
    assert!(audit.recovered[0] > 0 && audit.recovered[1] > 0, "both have recovered ledgers");
}

struct Audit<'a> {
    site: &'a Site,
    java: Running,
    /// By this client, and by Java's.
    recovered: [usize; 2],
    /// What each ledger was found to have.
    found: Vec<(&'a Written, u64)>,
}

impl<'a> Audit<'a> {
    fn entries(&self) -> u64 {
        self.found.iter().map(|(_, entries)| entries).sum()
    }

    /// Recovers a ledger that was left, by one client or the other in turn, and reads it.
    async fn ledger(&mut self, written: &'a Written) {
        let is_closed = matches!(written.end, End::Closed(_));
        let by_java = !is_closed && self.recovered[0] > self.recovered[1];
        if by_java {
            let ledger = written.ledger.to_string();
            self.tell_java(Protocol::V2, &["open-recovery", "--ledger", &ledger]);
            let opened = self.told_by_java();
            assert_eq!(opened["closed"], true, "{written:?}: {opened}");
        }
        self.recovered[usize::from(by_java)] += usize::from(!is_closed);
        let protocol = BOTH[written.ledger.get() as usize % 2];
        let reader = self.site.client(protocol).recover(written.ledger, &password()).await;
        let reader = reader.unwrap_or_else(|error| panic!("{written:?}: {error}"));
        let last = reader.last_add_confirmed();
        assert!(last >= written.acknowledged, "{written:?} ends at {last:?}");
        assert!(last < Some(EntryId(written.appended)), "{written:?} ends at {last:?}");
        if let End::Closed(end) = written.end {
            assert_eq!(reader.metadata().state(), LedgerState::Closed(end), "{written:?}");
            assert_eq!(last, written.acknowledged, "{written:?}");
        }
        let entries = last.map_or(0, |last| last.get() + 1);
        for first in (0..entries).step_by(CHUNK as usize) {
            let until = entries.min(first + CHUNK);
            let read = reader.read(EntryId(first), EntryId(until - 1)).await;
            let read = read.unwrap_or_else(|error| panic!("{written:?}: {error}"));
            let expected = (first..until).map(|id| payload(written.seed, id, size_of(id)));
            assert!(
                read.into_iter().map(|entry| entry.payload).eq(expected),
                "{written:?}: {first} to {until}"
            );
        }
        self.found.push((written, entries));
    }

    /// Has the Java client read all of them, half of them in each protocol.
    fn java_agrees(&mut self) {
        let found = std::mem::take(&mut self.found);
        for (half, protocol) in found.chunks(found.len().div_ceil(2)).zip(BOTH) {
            let each =
                half.iter().map(|(written, _)| format!("{}:{}", written.ledger, written.seed));
            let each: Vec<_> = each.collect();
            self.tell_java(protocol, &["read-each", "--ledgers", &each.join(",")]);
            for (written, entries) in half {
                let read = self.told_by_java();
                assert_eq!(read["ledger"], written.ledger.get(), "{read}");
                let seen = ["entries", "wrong", "closed"].map(|field| read[field].to_string());
                let expected = [entries.to_string(), "0".into(), "true".into()];
                assert_eq!(seen, expected, "{written:?}: {read}");
                assert_eq!(read["lac"], *entries as i64 - 1, "{written:?}: {read}");
            }
        }
        self.found = found;
    }

    /// What was said to be confirmed is part of the ledger that it was said of.
    async fn what_readers_were_told(&self, told: &[(Written, EntryId)]) {
        for (written, confirmed) in told {
            let reader = self.site.client(Protocol::V3).open(written.ledger, &password()).await;
            let last = reader.expect("it is closed").last_add_confirmed();
            assert!(
                last >= Some(*confirmed),
                "{written:?}: {confirmed} was told, it ends at {last:?}"
            );
        }
    }

    fn tell_java(&mut self, protocol: Protocol, command: &[&str]) {
        let access = ["--password", "secret"];
        let protocol: &[&str] = if protocol == Protocol::V2 { &["--v2"] } else { &[] };
        self.java.tell(&[command, &access, protocol].concat());
    }

    fn told_by_java(&mut self) -> Value {
        tokio::task::block_in_place(|| self.java.line())
    }
}
