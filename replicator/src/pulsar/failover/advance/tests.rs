//! Runs every short history of one subscription whose topic has four entries.

use georepl_storage::LedgerId;

use super::*;

const ENTRIES: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Consume,
    Skip,
    Expire,
    Unload,
    ConsumeAtRemote,
    UnloadRemote,
    Sync,
    /// It ends after its acknowledgements, and stores no result.
    InterruptedSync,
}

#[derive(Clone, Debug, Default)]
struct World {
    history: Vec<Action>,
    watch: Watch,
    source: u64,
    ledger: u64,
    advanced_ms: u64,
    expired: u64,
    delivered: u64,
    /// The entries that no consumer has had at the source.
    dropped: Vec<u64>,
    synced: u64,
    /// As `synced`, with the interrupted syncs.
    carried: u64,
    remote: u64,
    remote_flow_ms: u64,
    has_remote_expired: bool,
}

fn place(entries: u64) -> Place {
    Place { ledger: LedgerId(3), entries }
}

impl World {
    fn step(mut self, action: Action) -> Option<Self> {
        self.history.push(action);
        let now = self.history.len() as u64;
        match action {
            Action::Consume => (self.delivered, self.advanced_ms) = (self.delivered + 1, now),
            Action::Skip => self.dropped.push(self.source),
            Action::Expire => {
                self.dropped.push(self.source);
                (self.expired, self.advanced_ms) = (self.expired + 1, now);
            }
            Action::Unload => {
                (self.ledger, self.advanced_ms, self.expired, self.delivered) = (now, 0, 0, 0)
            }
            Action::ConsumeAtRemote => (self.remote, self.remote_flow_ms) = (self.remote + 1, now),
            Action::UnloadRemote => (self.remote_flow_ms, self.has_remote_expired) = (0, false),
            Action::Sync | Action::InterruptedSync => self.sync(action),
        }
        self.source += u64::from(matches!(action, Action::Consume | Action::Skip | Action::Expire));
        (self.source.max(self.remote) <= ENTRIES).then_some(self)
    }

    fn sync(&mut self, action: Action) {
        let remote = Remote {
            has_application: false,
            sample: Sample::at(self.remote_flow_ms),
            is_past_sync: self
                .watch
                .is_past_sync(Some(place(self.synced)), Some(place(self.remote))),
            has_expired: self.has_remote_expired,
            mark_delete: place(self.remote),
            is_at_start: self.remote == 0,
        };
        if let Some(remote_use) = self.watch.on_remote(remote, self.history.len() as u64) {
            let Self { ledger, advanced_ms, expired, delivered, .. } = *self;
            let at = End::at(place(self.source));
            let counters = Counters::at(at, ledger, [advanced_ms, expired, delivered]);
            let source = Source {
                synced: place(self.synced),
                mark_delete: at.place(),
                counters,
                unsent: None,
                is_two_way: false,
            };
            let backlog = self.remote..ENTRIES;
            let open = |range: Range<Place>| {
                backlog.clone().filter(|it| range.contains(&place(*it))).count() as u64
            };
            self.watch.on_source(source, remote, remote_use, open);
        }
        self.watch.announce(Some(place(self.synced)), place(self.source));
        self.watch = serde_json::from_value(serde_json::json!(self.watch)).unwrap();
        if self.watch.hold.is_some() {
            assert!(self.history.contains(&Action::ConsumeAtRemote), "a standby is held: {self:?}");
            return;
        }
        // The counters cannot divide one interval between a consumer and a skip.
        let mut intervals =
            self.history.split(|it| matches!(it, Action::Sync | Action::InterruptedSync));
        let is_mixed = intervals.any(|it| {
            it.contains(&Action::Consume)
                && (it.contains(&Action::Skip) || it.contains(&Action::Unload))
        });
        let loses = self.dropped.iter().any(|it| *it >= self.remote);
        assert!(
            !(loses && self.remote > self.carried) || is_mixed,
            "the remote's consumer loses an entry: {self:?}"
        );
        self.has_remote_expired |= self.source > self.remote;
        (self.carried, self.remote) = (self.source, self.remote.max(self.source));
        if action == Action::Sync {
            self.synced = self.source;
            self.watch.on_synced();
        }
    }

    fn explore(&self, depth: u32) -> u32 {
        use Action::*;
        let actions =
            [Consume, Skip, Expire, Unload, ConsumeAtRemote, UnloadRemote, Sync, InterruptedSync];
        let next = actions.into_iter().filter(|_| depth > 0).filter_map(|it| self.clone().step(it));
        u32::from(self.watch.hold.is_some()) + next.map(|it| it.explore(depth - 1)).sum::<u32>()
    }
}

#[test]
fn no_history_carries_a_drop_past_the_remotes_consumer_or_holds_a_standby() {
    assert!(World::default().explore(7) > 1_000);
}

#[test]
fn only_a_consumers_advance_follows_a_drill() {
    use Action::*;
    let drill = [ConsumeAtRemote, Consume, Sync];
    for (later, expected) in [
        (&[Consume, Consume, Sync][..], 3),
        (&[Skip, Sync, Consume, Sync], 1),
        (&[Consume, Skip, Skip, Sync], 1),
        (&[Consume, Expire, Sync], 1),
        (&[Consume, Unload, Sync], 2),
        (&[ConsumeAtRemote, Skip, Skip, Unload, Sync], 2),
        (&[Consume, Unload, Sync, Consume, Sync], 3),
        (&[Skip, Sync, ConsumeAtRemote, Consume, Sync], 3),
        (&[UnloadRemote, Skip, Sync], 2),
        (&[ConsumeAtRemote, Expire, Sync, UnloadRemote, Expire, Sync], 2),
    ] {
        let world =
            drill.iter().chain(later).try_fold(World::default(), |world, it| world.step(*it));
        assert_eq!(world.unwrap().remote, expected, "{later:?}");
    }
}

/// Every later release must read it.
#[test]
fn stored_form_is_stable() {
    let stored = r#"{"own_flow_ms":5,"carried_ms":6,"consumed":"8:1","source":{"mark_delete":"3:9","read":"3:9","ledger":3,"advanced_ms":0,"expired":0,"delivered":0},"hold":{"end":"3:9","cause":"no-consumer","remote_use":"consumed","has_entries":true}}"#;
    let during_sync = r#"{"carried_ms":6,"carrying":"3:9"}"#;
    for stored in [stored, during_sync] {
        let watch: Watch = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&watch).unwrap(), stored);
    }
}
