//! Model checking of takeover, deletion and bookie garbage collection against a live writer in another process.
//!
//! The lease, the deletion steps, the metadata transitions and the bookie rules are the shipped ones. The writer has one
//! entry on three bookies with an ack quorum of two. Every message may be delayed without limit, and the deleter may
//! crash at any step.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_storage::bookie_rules::{self, LedgerRecord, Mode, RecordChange};
use georepl_storage::lease::{DeletionStep, Lease, LeaseState};
use georepl_storage::{
    AddKind, BookieId, LedgerMetadata, LedgerState, MasterKey, Password, QuorumSizes, Time,
};
use georepl_tests::explore::{World, explore};

const TICK: Duration = Duration::from_secs(4);
const LEASE: Duration = Duration::from_secs(8);
const TICKS: u32 = 4;
const ACK_QUORUM: usize = 2;

const ACKNOWLEDGED: u32 = 1;
const FENCE_FORGOTTEN: u32 = 2;
const RENEWED: u32 = 4;

#[derive(Clone, Copy, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
enum Add {
    #[default]
    InFlight,
    Stored,
    Rejected,
}

#[derive(Clone, Copy, Default, Hash)]
struct Bookie {
    record: Option<LedgerRecord>,
    add: Add,
    /// Whether it had the entry when the recovery fenced it.
    fenced: Option<bool>,
}

#[derive(Clone, Hash)]
enum Renewal {
    Idle,
    Sent(Time),
    Answered(Time, Option<LedgerMetadata>),
}

#[derive(Clone, Hash)]
struct Takeover {
    now: Time,
    metadata: Option<LedgerMetadata>,
    bookies: [Bookie; 3],
    lease: Lease,
    renewal: Renewal,
    delete_at: Option<Time>,
    /// The recovery closed the ledger without the entry.
    excluded: bool,
    acknowledged: bool,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Tick,
    Add(usize),
    Acknowledge,
    Renew,
    Fence(usize),
    Close,
    Delete,
    DeleterCrashes,
    Collect(usize),
}

impl World for Takeover {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let state = self.metadata.as_ref().map(LedgerMetadata::state);
        let unclosed = matches!(state, Some(LedgerState::Open | LedgerState::InRecovery));
        let count = |is: fn(&&Bookie) -> bool| self.bookies.iter().filter(is).count();
        let lease = self.lease.state(self.now);
        let covered = matches!(lease, LeaseState::Valid | LeaseState::Expiring);
        let mut all = vec![
            (Action::Tick, self.now < Time::ZERO + TICK * TICKS),
            (Action::Acknowledge, covered && count(|b| b.add == Add::Stored) >= ACK_QUORUM),
            (Action::Renew, matches!(lease, LeaseState::Expiring | LeaseState::Expired)),
            (Action::Close, unclosed && count(|b| b.fenced.is_some()) > 3 - ACK_QUORUM),
            (Action::Delete, state.is_some() && self.delete_at.is_none_or(|at| at <= self.now)),
            (Action::DeleterCrashes, self.delete_at.is_some()),
        ];
        for (n, bookie) in self.bookies.iter().enumerate() {
            all.push((Action::Add(n), bookie.add == Add::InFlight));
            all.push((Action::Fence(n), unclosed && bookie.fenced.is_none()));
            all.push((Action::Collect(n), state.is_none() && bookie.record.is_some()));
        }
        all.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)).collect()
    }

    fn step(&mut self, action: Action) -> Result<(), String> {
        let key = MasterKey::of(&Password::default());
        match action {
            Action::Tick => self.now = self.now + TICK,
            Action::Add(n) => {
                let Bookie { record, add, .. } = &mut self.bookies[n];
                let added =
                    bookie_rules::add(record.as_ref(), Mode::Writable, key, AddKind::Normal);
                *add = if added.is_ok() { Add::Stored } else { Add::Rejected };
                if let Ok(RecordChange::Write(changed)) = added {
                    *record = Some(changed);
                }
            }
            Action::Acknowledge if self.metadata.is_none() => {
                return Err("F1: an entry was acknowledged after its ledger was deleted".into());
            }
            Action::Acknowledge => self.acknowledged = true,
            Action::Renew => {
                self.renewal = match &self.renewal {
                    Renewal::Idle => Renewal::Sent(self.now),
                    Renewal::Sent(at) => Renewal::Answered(*at, self.metadata.clone()),
                    Renewal::Answered(at, found) => {
                        self.lease.renew(*at, found.as_ref());
                        Renewal::Idle
                    }
                }
            }
            Action::Fence(n) => {
                self.metadata = self.stored().in_recovery().ok();
                let Bookie { record, add, fenced } = &mut self.bookies[n];
                *fenced = Some(*add == Add::Stored);
                if let Ok(RecordChange::Write(changed)) = bookie_rules::fence(record.as_ref(), key)
                {
                    *record = Some(changed);
                }
            }
            Action::Close => {
                self.excluded = self.bookies.iter().all(|bookie| bookie.fenced != Some(true));
                self.metadata = self.stored().closed(None, 0).ok();
            }
            Action::Delete => match (self.delete_at.take(), DeletionStep::next(self.stored(), 2)) {
                (None, DeletionStep::StopRenewals(fenced)) => self.metadata = Some(fenced),
                (None, DeletionStep::Wait(delay)) => self.delete_at = Some(self.now + delay),
                _ => self.metadata = None,
            },
            Action::DeleterCrashes => self.delete_at = None,
            Action::Collect(n) => self.bookies[n].record = None,
        }
        // The bookies are interchangeable.
        self.bookies.sort_by_key(|bookie| (bookie.add, bookie.fenced, bookie.record.is_some()));
        match self.acknowledged && self.excluded {
            true => Err("F2: an acknowledged entry is not in the recovered ledger".into()),
            false => Ok(()),
        }
    }

    fn is_free(&self, action: Action) -> bool {
        matches!(action, Action::Add(_))
    }

    fn is_goal(&self) -> bool {
        self.bookies.iter().all(|bookie| bookie.add != Add::InFlight)
    }

    fn marks(&self) -> u32 {
        let forgotten =
            self.excluded && self.bookies.iter().all(|bookie| bookie.add == Add::Stored);
        let renewed = self.lease.state(Time::ZERO + LEASE) == LeaseState::Valid;
        u32::from(self.acknowledged) * ACKNOWLEDGED
            + u32::from(forgotten) * FENCE_FORGOTTEN
            + u32::from(renewed) * RENEWED
    }
}

impl Takeover {
    fn stored(&self) -> &LedgerMetadata {
        self.metadata.as_ref().expect("the action needs the ledger")
    }
}

#[test]
fn superseded_writer_acknowledges_nothing_after_deletion_and_garbage_collection() {
    let sizes = QuorumSizes::new(3, 3, ACK_QUORUM).unwrap();
    let ensemble = ["b1", "b2", "b3"].map(BookieId::from).to_vec();
    let created = LedgerMetadata::created(sizes, Password::default(), ensemble, 1, BTreeMap::new());
    let start = Takeover {
        now: Time::ZERO,
        metadata: Some(created.unwrap().with_lease(LEASE, 1)),
        bookies: Default::default(),
        lease: Lease::new(LEASE, Time::ZERO),
        renewal: Renewal::Idle,
        delete_at: None,
        excluded: false,
        acknowledged: false,
    };
    let report = explore(&start, 1_000_000).unwrap_or_else(|violation| panic!("\n{violation}"));
    println!("{report}");
    assert_eq!(report.seen, ACKNOWLEDGED | FENCE_FORGOTTEN | RENEWED);
}
