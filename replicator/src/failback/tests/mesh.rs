//! Explores every state of a mesh in which west is lost and restored.
//!
//! The shipped [`History`], [`Handshake`], [`Selection`], [`Target`] and message format make all
//! decisions. The model supplies the logs, the cursors and the network, with one entry in flight.
//! A new log reuses the positions of the lost one.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use georepl_cursor::{Position, Progress, StartAt};
use georepl_storage::{EntryId, LedgerId};

use crate::change::Change;
use crate::failback::*;
use crate::filter::{self, Scope};
use crate::machine::Held;
use crate::message::{
    BrokerEntryMetadata, Frame, MessageMetadata, Origin, Splicer, Unstamped, compose,
};
use crate::producer::target::{Opening, Target, Verdict};
use crate::session::{Incarnation, Revision, SessionId, Watermark};

const NAMES: [&str; 4] = ["west", "east", "north", "south"];
const WEST: usize = 0;
const SESSION: SessionId = SessionId { owner: 1, counter: 1 };

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) regions: usize,
    /// The messages before and after the first loss: the origin, and `>` with its `replicate_to`.
    pub(super) before: &'static [&'static str],
    pub(super) after: &'static [&'static str],
    /// East restores after the first loss, and north after the second.
    pub(super) losses: usize,
    pub(super) lost_receipts: u8,
    pub(super) trims: u8,
    /// Entries that an operator skips on a link to east, before the loss.
    pub(super) skips: usize,
    pub(super) rules_run_early: bool,
}

/// How often each situation was reached.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) converged: usize,
    pub(super) blocked: usize,
    pub(super) rewinds: usize,
    pub(super) returned: usize,
    pub(super) resent: usize,
    pub(super) gaps: usize,
    pub(super) waits: usize,
}

#[derive(Clone, Default, Hash)]
struct Region {
    /// Every entry that it has stored. The first `trimmed` are gone.
    entries: Vec<Bytes>,
    trimmed: usize,
    history: History,
    returns: Returns,
    targets: BTreeMap<usize, Target>,
}

#[derive(Clone, Default, Hash)]
struct Link {
    progress: Progress,
    acknowledged: usize,
    /// The remote's history, and the last position that it is known to have.
    session: Option<(Arc<History>, Option<Position>)>,
    is_blocked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Running,
    Lost,
    Restoring,
}

#[derive(Clone, Hash)]
struct World {
    regions: Vec<Region>,
    /// A cursor exists from its first handshake.
    links: BTreeMap<(usize, usize), Link>,
    phase: Phase,
    losses: usize,
    published: usize,
    lost_receipts: u8,
    trims: u8,
    /// The messages that the restorer had trimmed. Retention applies to west as well.
    expired: BTreeSet<u8>,
    skipped: BTreeSet<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Publish,
    Open(usize, usize),
    Send { from: usize, to: usize, loses_receipt: bool },
    Trim(usize),
    Skip(usize),
    Lose,
    BeginRestore,
    RestartRules,
}

fn position(index: usize) -> Position {
    Position::new(LedgerId(0), EntryId(index as u64))
}

fn frame(entry: &Bytes) -> Frame {
    Frame::parse(entry.clone()).unwrap()
}

fn number(entry: &Bytes) -> u8 {
    *entry.last().unwrap()
}

impl Region {
    fn append(&mut self, head: &[u8], payload: &[u8], origin: Option<Origin>) {
        let index = Some(self.entries.len() as u64);
        let stamp = BrokerEntryMetadata { broker_timestamp: Some(0), index, origin };
        let entry = Unstamped::carve(&mut BytesMut::new(), head, payload).stamp(stamp);
        assert!(!self.has_had(number(&entry)), "message {} is stored twice", number(&entry));
        self.entries.push(entry);
    }

    fn has_had(&self, message: u8) -> bool {
        self.entries.iter().any(|entry| number(entry) == message)
    }

    fn retained(&self) -> &[Bytes] {
        &self.entries[self.trimmed..]
    }

    fn at(&self, position: Position, checksum: Option<u32>) -> AtMark {
        let index = position.entry.get() as usize;
        match self.entries.get(index) {
            _ if index < self.trimmed => AtMark::Trimmed,
            Some(entry) if Some(crc32c::crc32c(entry)) == checksum => AtMark::Same,
            _ => AtMark::Different,
        }
    }

    fn evidence(&self, handshake: &Handshake<'_>) -> Evidence {
        let at_start = if self.trimmed > 0 { AtMark::Trimmed } else { AtMark::Same };
        let is_reached = |origin: &str, (log, last): &(u64, Option<Position>)| {
            let first = self.retained().iter().map(frame).find_map(|frame| {
                let facts = frame.facts().ok().filter(|it| it.replicated_from() == Some(origin))?;
                Id::of(&facts).filter(|id| id.log == *log)
            });
            first.is_some_and(|first| Some(first.position) <= *last)
        };
        let required = handshake.required(self.retained().first().map(frame).as_ref(), |at| {
            at < position(self.trimmed)
        });
        Evidence {
            at_mark: handshake
                .restored_mark()
                .map_or(at_start, |id| self.at(id.position, id.checksum)),
            unreached: required.iter().find(|it| !is_reached(handshake.local, it)).map(|it| it.1),
            cannot_return: !handshake
                .required_to_return(self.retained().first().map(frame).as_ref())
                .iter()
                .all(|it| is_reached(handshake.remote, it)),
            uncounted: handshake.recount().and_then(|mut matches| {
                let mut indices = self.trimmed..self.entries.len();
                indices
                    .find(|it| !matches(&frame(&self.entries[*it]).facts().unwrap(), position(*it)))
                    .map(position)
            }),
        }
    }
}

impl World {
    fn restorer(&self) -> usize {
        self.losses
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let count = self.regions.len();
        (0..count)
            .flat_map(move |from| (0..count).map(move |to| (from, to)))
            .filter(|it| it.0 != it.1)
    }

    /// Whether the link has nothing to do. After a loss, west's links need their handshake.
    fn is_idle(&self, (from, to): (usize, usize)) -> bool {
        let (new, source) = (Link::default(), &self.regions[from]);
        let link = self.links.get(&(from, to)).unwrap_or(&new);
        let needs_handshake =
            self.losses > 0 && (from == WEST || to == WEST) && link.session.is_none();
        link.is_blocked || (!needs_handshake && link.acknowledged == source.entries.len())
    }

    fn actions(&self, bounds: &Bounds) -> Vec<Action> {
        // Messages are published first. A later publish is like a later send.
        let messages = bounds.before.len() + if self.losses > 0 { bounds.after.len() } else { 0 };
        let next = bounds.before.iter().chain(bounds.after).nth(self.published);
        let is_down = |region: &str| region.starts_with("west") && self.phase != Phase::Running;
        if self.published < messages && !next.is_some_and(|origin| is_down(origin)) {
            return vec![Action::Publish];
        }
        // After the last restore has begun, the other regions' exchange matters only for trimming.
        let is_final =
            self.losses == bounds.losses && self.phase != Phase::Lost && bounds.trims == 0;
        let elsewhere = self.pairs().find(|it| it.0 != WEST && it.1 != WEST && !self.is_idle(*it));
        if let Some((from, to)) = elsewhere.filter(|_| is_final) {
            return vec![Action::Send { from, to, loses_receipt: false }];
        }
        let mut actions = Vec::new();
        for (from, to) in self.pairs().filter(|pair| !self.is_idle(*pair)) {
            let is_restore = (from, to) == (self.restorer(), WEST);
            let runs = match self.phase {
                Phase::Lost if is_restore => false,
                Phase::Restoring if is_restore => true,
                Phase::Lost | Phase::Restoring => {
                    bounds.rules_run_early || (from != WEST && to != WEST)
                }
                Phase::Running => true,
            };
            let is_open = self.links.get(&(from, to)).is_some_and(|link| link.session.is_some());
            let send = |loses_receipt| Action::Send { from, to, loses_receipt };
            match (runs, is_open) {
                (false, _) => {}
                (true, false) => actions.push(Action::Open(from, to)),
                (true, true) if self.lost_receipts < bounds.lost_receipts => {
                    actions.extend([send(false), send(true)]);
                }
                (true, true) => actions.push(send(false)),
            }
        }
        if self.skipped.len() < bounds.skips && self.losses == 0 {
            let links = self.pairs().filter(|pair| pair.1 == 1 && !self.is_idle(*pair));
            actions.extend(links.map(|(from, _)| Action::Skip(from)));
        }
        if self.trims < bounds.trims {
            actions.extend((0..bounds.regions).map(Action::Trim));
        }
        actions.extend(match self.phase {
            Phase::Running => (self.losses < bounds.losses).then_some(Action::Lose),
            Phase::Lost => self.regions[WEST].entries.is_empty().then_some(Action::BeginRestore),
            Phase::Restoring => {
                let restore = (self.restorer(), WEST);
                (self.is_idle(restore) && !self.links[&restore].is_blocked)
                    .then_some(Action::RestartRules)
            }
        });
        actions
    }

    fn apply(&mut self, action: Action, bounds: &Bounds, found: &mut Found) {
        match action {
            Action::Publish => {
                let text = bounds.before.iter().chain(bounds.after).nth(self.published).unwrap();
                let mut names = text.split('>');
                let origin = names.next().and_then(|name| NAMES.iter().position(|it| *it == name));
                let replicate_to = names.map(str::to_owned).collect();
                let metadata = MessageMetadata { replicate_to, ..MessageMetadata::default() };
                let message = compose(&metadata, &[self.published as u8]);
                self.regions[origin.unwrap()].append(&message, b"", None);
                self.published += 1;
            }
            Action::Open(from, to) => self.open(from, to, found),
            Action::Send { from, to, loses_receipt } => {
                self.send(from, to, Some(loses_receipt), found);
            }
            Action::Trim(region) => {
                let cursors = self.pairs().filter(|pair| pair.0 == region);
                // The restored region runs without rules at first. The others have all their cursors.
                let missing = if region == WEST && self.losses > 0 { usize::MAX } else { 0 };
                let floor =
                    cursors.map(|pair| self.links.get(&pair).map_or(missing, |it| it.acknowledged));
                let (floor, region) = (floor.min().unwrap(), &mut self.regions[region]);
                let floor = floor.min(region.entries.len().saturating_sub(1));
                self.trims += u8::from(floor > region.trimmed);
                region.trimmed = region.trimmed.max(floor);
            }
            Action::Skip(from) => {
                let link = self.links.get_mut(&(from, 1)).unwrap();
                self.skipped.insert(number(&self.regions[from].entries[link.acknowledged]));
                link.acknowledged += 1;
            }
            Action::Lose => {
                (self.regions[WEST], self.phase) = (Region::default(), Phase::Lost);
                self.losses += 1;
                self.links.retain(|(from, _), _| *from != WEST);
                self.restart_rules();
            }
            Action::BeginRestore => self.begin_restore(),
            Action::RestartRules => {
                self.phase = Phase::Running;
                self.restart_rules();
            }
        }
        // To bound the search, a link that no restore affects connects at once, and every open
        // session acknowledges at once what needs no send.
        for (from, to) in self.pairs() {
            let is_open =
                |world: &Self| world.links.get(&(from, to)).is_some_and(|it| it.session.is_some());
            if !is_open(self) && (self.losses == 0 || (from != WEST && to != WEST)) {
                self.open(from, to, found);
            }
            if is_open(self) {
                self.send(from, to, None, found);
            }
        }
    }

    fn restart_rules(&mut self) {
        for (_, link) in
            self.links.iter_mut().filter(|((from, to), _)| [*from, *to].contains(&WEST))
        {
            (link.session, link.is_blocked) = (None, false);
        }
    }

    fn begin_restore(&mut self) {
        let from = self.restorer();
        let (source, link) = (&self.regions[from], self.links.entry((from, WEST)).or_default());
        let end = source.entries.len().checked_sub(1).map(position);
        let mut plan = Announcement::new(&source.history, end, source.trimmed > 0);
        let scope =
            Scope { restore_before: Some(position(source.entries.len())), ..Scope::default() };
        let is_sent = |index: &usize| {
            let frame = frame(&source.entries[*index]);
            scope.relay(&frame.facts().unwrap(), position(*index), NAMES[from], "west").is_some()
        };
        plan.restore.last = (source.trimmed..source.entries.len()).rfind(is_sent).map(position);
        Held::Through(None).note(&mut link.progress);
        Change::seek(StartAt::Earliest, &link.progress).apply(&mut link.progress);
        plan.apply(&mut link.progress);
        (link.acknowledged, self.phase) = (source.trimmed, Phase::Restoring);
        self.expired.extend(source.entries[..source.trimmed].iter().map(number));
    }

    fn open(&mut self, from: usize, to: usize, found: &mut Found) {
        let [source, remote] = self.regions.get_disjoint_mut([from, to]).unwrap();
        let new = || Link { acknowledged: source.trimmed, ..Link::default() };
        let (link, local) = (self.links.entry((from, to)).or_insert_with(new), NAMES[from]);
        Record::start(&mut link.progress, source.history.log, false);
        if source.history.restoring_from().is_some() || remote.history.admit(local).is_err() {
            found.waits += 1;
            return;
        }
        let request = Request::new(&link.progress, (0, source.history.log), |at| {
            at < position(link.acknowledged)
        });
        let request = Request::from_properties(&request.to_properties()).unwrap();
        let incarnation = Incarnation(link.progress.incarnation);
        let (known, watermark) = remote
            .targets
            .get(&from)
            .map_or((incarnation, None), |it| (it.incarnation(), it.watermark()));
        let mut target = Target::new(SessionId::default(), known, Revision(0), watermark);
        assert_eq!(target.open(SESSION, incarnation, Revision(0)), Opening::Answered(watermark));
        // The clock does not decide: a log ID is above the announced ones, or else unique.
        let empty_at = remote.entries.is_empty().then_some((self.losses as u64) << 30);
        if remote.history.open(&local.into(), &request, (incarnation, watermark), empty_at) {
            remote.targets.values_mut().for_each(Target::failed);
        }
        remote.targets.insert(from, target);
        remote.returns.opened(&local.into());
        let theirs = History::from_properties(&remote.history.response(local)).unwrap().unwrap();
        let handshake = Handshake {
            local,
            remote: NAMES[to],
            own: Some(&source.history),
            theirs: Some(&theirs),
            request: &request,
            acknowledged: link.acknowledged.checked_sub(1).map(position),
            watermark,
            progress: &link.progress,
        };
        if handshake.is_due() {
            match handshake.decide(source.evidence(&handshake)) {
                Decision::Block(..) => link.is_blocked = true,
                Decision::Resync(resync) => {
                    if source.history.log != 0 {
                        Record::note_had(&mut link.progress, &theirs, local);
                    }
                    resync.apply(&mut link.progress);
                    found.rewinds += usize::from(resync.rewinds);
                    link.acknowledged =
                        if resync.rewinds { source.trimmed } else { link.acknowledged };
                    self.open(from, to, found);
                }
            }
            return;
        }
        let rebuilt = handshake.rebuilt_watermark();
        if let Some(recheck) = handshake.recheck() {
            assert!(remote.entries.is_empty() || !matches!(recheck, Recheck::Lost { .. }));
            recheck.apply(&mut link.progress, &theirs, local);
        }
        let held = match watermark {
            None => rebuilt.map_or(Held::Through(None), Held::Before),
            Some(earlier) if earlier.incarnation < incarnation => Held::Before(earlier.into()),
            Some(Watermark { position, checksum, .. }) => match source.at(position, Some(checksum))
            {
                AtMark::Different => Held::Foreign(position),
                AtMark::Same | AtMark::Trimmed => Held::Through(Some(position)),
            },
        };
        let checked = held.checked(&link.progress);
        held.note(&mut link.progress);
        link.is_blocked = checked.is_err();
        link.session = checked.ok().map(|known| (Arc::new(theirs), known));
    }

    /// Acknowledges the entries that need no send. With `loses_receipt`, it sends the next one.
    fn send(&mut self, from: usize, to: usize, loses_receipt: Option<bool>, found: &mut Found) {
        let [source, remote] = self.regions.get_disjoint_mut([from, to]).unwrap();
        let (link, names) = (self.links.get_mut(&(from, to)).unwrap(), (NAMES[from], NAMES[to]));
        let (theirs, known) = link.session.take().unwrap();
        let log = source.history.log;
        if link.acknowledged == source.entries.len() {
            link.session = Some((theirs, known));
            return;
        }
        if link.progress.incarnation < log {
            // The replicator fails, because the topic has a new log.
            return;
        }
        let selection = Selection::new(&link.progress, log, Some(theirs.clone()));
        let splicer = Splicer::new(names.0).in_log(log);
        let (at, sent) = loop {
            let Some(entry) = source.entries.get(link.acknowledged) else {
                link.session = Some((theirs, known));
                return;
            };
            let (frame, at) = (frame(entry), position(link.acknowledged));
            let facts = frame.facts().unwrap();
            let sent = match selection.route(&facts, at, names.0, names.1) {
                Route::Relay(relay) => Some(selection.relay(&splicer, &facts, (at, relay), names)),
                Route::Normal if filter::decide(&facts, names.1) == filter::Verdict::Send => {
                    Some(splicer.splice(&facts, at))
                }
                Route::Normal | Route::Skip => None,
            };
            match sent {
                Some(_) if Some(at) <= known => link.progress.note_published(at),
                Some(sent) => break (at, sent),
                None => {}
            }
            link.acknowledged += 1;
        };
        let Some(loses_receipt) = loses_receipt else {
            link.session = Some((theirs, known));
            return;
        };
        let (head, checksum, sender) = (frame(&sent.head), sent.stored_checksum, names.0.into());
        let facts = head.facts().unwrap();
        let arrival = Arrival::of(&facts, &sender, at, checksum);
        if arrival.is_returned() && !remote.returns.allows(names.0) {
            found.gaps += 1;
            return;
        }
        let target = remote.targets.get_mut(&from).unwrap();
        let is_first = facts.is_restored() && target.watermark().is_none();
        if is_first && !remote.entries.is_empty() {
            link.is_blocked = true;
            return;
        }
        match target.offer(SESSION, known, at, checksum) {
            Verdict::Take => target.durable(1),
            Verdict::Stale => return,
            verdict => panic!("{verdict:?}"),
        };
        let incarnation = link.progress.incarnation;
        let origin = Origin { incarnation, ledger: 0, entry: at.entry.get(), checksum };
        remote.history.record(
            (names.0, Incarnation(link.progress.incarnation)),
            &arrival,
            position(remote.entries.len()),
        );
        remote.append(&sent.head, &sent.payload, Some(origin));
        if arrival.is_returned() {
            remote.returns.accepted(&sender);
            remote.returns.durable();
            found.returned += 1;
        }
        found.resent += usize::from(log != 0 && facts.via().eq([names.0]));
        self.lost_receipts += u8::from(loses_receipt);
        if !loses_receipt {
            link.progress.note_published(at);
            link.acknowledged += 1;
            link.session = Some((theirs, Some(at)));
        }
    }

    /// Checks a state in which no replicator has anything to do.
    fn check_quiet(&self, found: &mut Found) {
        if self.links.values().any(|link| link.is_blocked) {
            // A rule that fills the topic before the restore begins leaves it without a log ID.
            let may_block =
                self.trims > 0 || !self.skipped.is_empty() || self.regions[WEST].history.log == 0;
            assert!(may_block, "a replicator is blocked although nothing was trimmed");
            found.blocked += 1;
            return;
        }
        for entry in self.regions.iter().flat_map(Region::retained) {
            let (frame, message) = (frame(entry), number(entry));
            let facts = frame.facts().unwrap();
            for (region, name) in self.regions.iter().zip(NAMES) {
                let belongs = facts.is_meant_for(name) || facts.replicated_from() == Some(name);
                let is_expired = (name == "west" && self.expired.contains(&message))
                    || (name == "east" && self.skipped.contains(&message));
                assert!(
                    !belongs || is_expired || region.has_had(message),
                    "{name} lacks message {message}"
                );
            }
        }
        found.converged += 1;
    }
}

/// Prints the actions that led to a failure.
struct Trace(Vec<Action>);

impl Drop for Trace {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("regions {NAMES:?}, after {:?}", self.0);
        }
    }
}

pub(super) fn explore(bounds: Bounds) -> Found {
    let start = World {
        regions: vec![Region::default(); bounds.regions],
        links: BTreeMap::new(),
        phase: Phase::Running,
        losses: 0,
        published: 0,
        lost_receipts: 0,
        trims: 0,
        expired: BTreeSet::new(),
        skipped: BTreeSet::new(),
    };
    let (hasher, mut seen, mut found) = (RandomState::new(), HashSet::new(), Found::default());
    let mut pending = vec![(hasher.hash_one(&start), start, Vec::new())];
    while let Some((hash, world, path)) = pending.pop() {
        let (mut trace, mut moves) = (Trace(path), false);
        let is_quiet = world.phase == Phase::Running && world.pairs().all(|it| world.is_idle(it));
        if is_quiet && world.losses > 0 {
            world.check_quiet(&mut found);
        }
        for action in world.actions(&bounds) {
            let mut next = world.clone();
            trace.0.push(action);
            next.apply(action, &bounds, &mut found);
            let next_hash = hasher.hash_one(&next);
            moves |= next_hash != hash;
            if seen.insert(next_hash) {
                pending.push((next_hash, next, trace.0.clone()));
            }
            trace.0.pop();
        }
        // A rule that ran before the restore has made the topic non-empty, so the restore is refused.
        let is_refused = bounds.rules_run_early && world.phase != Phase::Running;
        assert!(moves || is_quiet || is_refused, "the mesh is stuck");
    }
    eprintln!("{} states: {found:?}", seen.len());
    assert!(found.converged > 0);
    found
}
