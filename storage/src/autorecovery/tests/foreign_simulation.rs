//! Ledgers of a Java client, open and closed, under wiped, silent, slow and late bookies.
//!
//! Any number of bookies may be wiped, so data can be lost. What must hold is that nothing hides it:
//! besides the rules in `session.rs`, a ledger that `list` or a single run omits has all its replicas.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::simulation::{for_each_seed, troubled_daemon};
use super::*;
use crate::fault::ReleaseOrder;
use crate::{BookieId, ClientConfig, RecoveryStart, encode_metadata, fragments, ledger_key};

const BOOKIES: usize = 6;

#[test]
fn no_fault_shortens_a_java_ledger_or_hides_its_missing_replicas() {
    for_each_seed(10, simulate);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_no_fault_shortens_a_java_ledger_or_hides_its_missing_replicas() {
    for_each_seed(150, simulate);
}

struct World {
    cluster: Cluster,
    ledgers: Vec<LedgerId>,
    /// The ledgers whose writer still adds entries.
    writing: BTreeSet<LedgerId>,
    /// Replicas of acknowledged entries that their writer never delivered.
    undelivered: BTreeSet<(LedgerId, BookieId, EntryId)>,
}

async fn simulate(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let cluster = Cluster::new(4);
    cluster.require_reported_fencing();
    let ledgers: Vec<_> = (0..6).map(|_| cluster.ledger(&random_spec(&mut rng))).collect();
    let writing = ledgers.iter().copied().filter(|_| rng.bool()).collect();
    let mut world = World { cluster, ledgers, writing, undelivered: BTreeSet::new() };
    let cluster = &world.cluster.clone();
    if rng.bool() {
        cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
    }
    let (mut daemon, mut joined) = (None, 4);
    for _ in 0..30 {
        let bookie = rng.usize(1..=joined);
        let ledger = world.ledgers[rng.usize(..world.ledgers.len())];
        match rng.u8(..24) {
            0 | 1 => cluster.wipe(bookie),
            2 | 3 => cluster.kill(bookie),
            // It has crashed, and is still registered.
            4 => cluster.bookies.down(&b(bookie)),
            5 => cluster.transport.inject(&b(bookie), Fault::LoseRequests),
            6 => cluster.transport.inject(&b(bookie), Fault::HoldResponses),
            7..=9 => revive(cluster, bookie),
            10 => (1..=joined).for_each(|bookie| revive(cluster, bookie)),
            11 if joined < BOOKIES => {
                joined += 1;
                cluster.join(joined);
            }
            12..=14 if daemon.is_none() => daemon = Some(troubled_daemon(cluster, &mut rng, false)),
            12 => daemon.take().unwrap().crash().await,
            13 | 14 => cluster.report(ledger, bookie),
            15 => {
                let starts = [RecoveryStart::LastKey, RecoveryStart::LastAddConfirmed];
                let recovery_start = starts[rng.usize(..2)];
                let client =
                    cluster.other_client(ClientConfig { recovery_start, ..Default::default() });
                // It may fail. The session checks where it closes the ledger.
                let _ = client.recover(ledger, &"secret".into()).await;
            }
            16 | 17 => drop(world.list().await),
            18 if daemon.is_none() && rng.bool() => world.run_once().await,
            _ => world.writing.clone().into_iter().for_each(|ledger| world.add(ledger)),
        }
        let longest = if rng.bool() { 200 } else { 12_000 };
        sleep(Duration::from_millis(rng.u64(1..longest))).await;
    }
    (1..=joined).for_each(|bookie| revive(cluster, bookie));
    let daemon = daemon.unwrap_or_else(|| troubled_daemon(cluster, &mut rng, false));
    daemon.session.script(|_, _| None);
    if !world.undelivered.is_empty() {
        // No event reveals a replica that a dead writer did not deliver.
        cluster.recovery().trigger_audit().await.unwrap();
    }
    for _ in 0..40 {
        sleep(Duration::from_secs(30)).await;
        if world.stragglers().await.is_empty() {
            break;
        }
    }
    let stragglers = world.stragglers().await;
    daemon.stop().await;
    assert_eq!(stragglers, [], "{:?}", cluster.recovery().list(|_| {}).await);
}

fn revive(cluster: &Cluster, bookie: usize) {
    cluster.transport.release(&b(bookie), ReleaseOrder::Oldest);
    cluster.transport.heal(&b(bookie));
    cluster.start(bookie);
}

fn random_spec(rng: &mut Rng) -> Spec {
    let (size, entries) = (rng.usize(2..=3), [0, 1, 10][rng.usize(..3)]);
    let mut bookies = [1, 2, 3, 4];
    rng.shuffle(&mut bookies);
    let (write_quorum, closed) = (rng.usize(2..=size), rng.u8(..4) == 0);
    Spec { write_quorum, entries, closed, ..Spec::on(&bookies[..size]) }
}

impl World {
    /// Adds an entry like a Java writer, which replaces a failed member from the next entry on.
    fn add(&mut self, ledger: LedgerId) {
        let cluster = &self.cluster;
        let (metadata, entry) = (cluster.metadata(ledger), EntryId(cluster.acknowledged(ledger)));
        if metadata.state() != LedgerState::Open {
            return;
        }
        let _ = cluster.add(ledger, &metadata, entry.get(), 16);
        let mut members = metadata.last_ensemble().1.to_vec();
        let has_failed = |slot: &crate::Slot| !cluster.holds(&members[slot.index()], ledger, entry);
        let failed: Vec<_> = metadata.sizes().write_set(entry).filter(has_failed).collect();
        if cluster.acknowledged(ledger) == entry.get() {
            self.writing.remove(&ledger);
            return;
        }
        let [slot] = failed[..] else { return };
        self.undelivered.insert((ledger, members[slot.index()].clone(), entry));
        let is_spare = |id: &BookieId| cluster.is_registered(id) && !members.contains(id);
        let Some(spare) = (1..=BOOKIES).rev().map(b).find(is_spare) else {
            self.writing.remove(&ledger);
            return;
        };
        members[slot.index()] = spare;
        let changed = metadata.ensemble_changed(entry.next(), members).unwrap();
        cluster.set(&ledger_key(ledger), encode_metadata(&changed));
    }

    /// The replicas of acknowledged entries that the ledger's members lack.
    fn missing(&self, ledger: LedgerId) -> Vec<(LedgerId, BookieId, EntryId)> {
        let (metadata, mut missing) = (self.cluster.metadata(ledger), Vec::new());
        for fragment in fragments(&metadata) {
            for (slot, member) in metadata.sizes().slots().zip(fragment.members) {
                let entries = self.cluster.missing(ledger, &metadata, fragment, slot);
                missing.extend(entries.into_iter().map(|entry| (ledger, member.clone(), entry)));
            }
        }
        missing
    }

    /// Only a check finds a replica that the writer never delivered.
    fn assert_others_are_whole(&self, reported: &BTreeSet<LedgerId>, by: &str) {
        for ledger in self.ledgers.iter().filter(|ledger| !reported.contains(ledger)) {
            let mut missing = self.missing(*ledger);
            missing.retain(|replica| !self.undelivered.contains(replica));
            missing.retain(|(_, _, entry)| entry.get() < self.cluster.acknowledged(*ledger));
            assert_eq!(missing, [], "{by} omits the ledger: {:?}", self.cluster.metadata(*ledger));
        }
    }

    async fn list(&self) -> BTreeSet<LedgerId> {
        let rows = self.cluster.recovery().list(|_| {}).await.unwrap();
        let listed = rows.iter().map(|row| row.ledger).collect();
        self.assert_others_are_whole(&listed, "list");
        listed
    }

    async fn run_once(&self) {
        // It fails if no bookie is registered.
        if let Ok(report) = self.cluster.recovery().run_once(|_| {}).await {
            self.assert_others_are_whole(&report.blocked.into_keys().collect(), "a single run");
        }
    }

    /// The ledgers that can be repaired without an operator, and are listed or lack a replica in a
    /// fragment that their writer has left.
    async fn stragglers(&self) -> Vec<LedgerId> {
        let (cluster, listed) = (&self.cluster, self.list().await);
        let is_straggler = |ledger: &LedgerId| {
            let metadata = cluster.metadata(*ledger);
            let (key, members) = metadata.last_ensemble();
            let newer = members.iter().filter(|member| cluster.is_newer(member, *ledger)).count();
            let entries = match metadata.state() {
                LedgerState::Closed(end) => EntryId::following(end.last_entry).get(),
                _ if newer > 1 => return false,
                _ => cluster.acknowledged(*ledger),
            };
            let survives = |entry| {
                let mut slots = metadata.sizes().write_set(entry);
                slots.any(|slot| {
                    cluster.holds(&metadata.ensemble_of(entry)[slot.index()], *ledger, entry)
                })
            };
            (0..entries).map(EntryId).all(survives)
                && (listed.contains(ledger)
                    || self.missing(*ledger).iter().any(|(_, _, entry)| *entry < key))
        };
        self.ledgers.iter().copied().filter(is_straggler).collect()
    }
}
