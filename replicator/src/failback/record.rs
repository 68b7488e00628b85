//! The failback state among a replication cursor's properties.
//!
//! Every seek removes the properties that start with `restore.`, and keeps the others.

use georepl_cursor::{Position, Progress};

use super::history::{History, Request};
use super::lost::LostEntries;
use super::marks::{Audience, Mark, Marks, find_position, position_property};
use crate::change::next_incarnation;
use crate::filter::Scope;

const OWN_LOG: &str = "failback.own";
const REMOTE_LOG: &str = "failback.remote";
/// The cause follows. The value is the incarnation.
const BLOCKED: &str = "failback.blocked/";
const HAD: &str = "failback.had/";
const HAD_ONLY: &str = "failback.had-only";
/// The value is the incarnation.
const LOST: &str = "failback.lost";
/// The value is the incarnation that the seek of a resend starts.
const RESENDS: &str = "failback.resends";
/// A copy of [`START`], which each seek removes. The copy holds for the incarnation of [`RESENDS`], and for the one in
/// its value.
const KEPT_START: &str = "failback.start/";
const OF_OTHERS: &str = "failback.others/";
const FORWARDS: &str = "forward";
const SKIPS: &str = "restore.skip";
const PASSED: &str = "restore.passed/";
const START: &str = "restore.start/";
const LATE: &str = "restore.late";
const LAST: &str = "restore.last/";
const TRIMMED: &str = "restore.trimmed";
const BEGINS: &str = "restore.begin";
const ANNOUNCED: &str = "restore.begin/";

/// A peer accepts a request of 8 KiB. A mark that is left out can only make its origin block.
const ANNOUNCED_BYTES_MAX: usize = 4 << 10;

/// Why a replicator cannot complete a failback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Cause {
    /// The restore lacked entries that this source has trimmed since.
    TrimmedHere,
    /// The restore lacked entries below its origin watermark that this source has.
    HoleInRestore,
    /// The remote lacks entries of the lost log that this topic does not have.
    HoleInLostLog,
    /// The remote has copies of another log of this cluster.
    OtherLog,
    /// Each side has copies of another topic of the restored cluster, with the same log ID.
    TwoLogs,
    /// One side cannot tell which messages it has.
    Unidentified,
    /// The source is not a region.
    CannotRewind,
}

impl Cause {
    const ALL: [Self; 7] = [
        Self::HoleInRestore,
        Self::TrimmedHere,
        Self::HoleInLostLog,
        Self::OtherLog,
        Self::TwoLogs,
        Self::Unidentified,
        Self::CannotRewind,
    ];

    fn property(self) -> String {
        let name = match self {
            Self::TrimmedHere => "trimmed",
            Self::HoleInRestore => "hole-in-restore",
            Self::HoleInLostLog => "hole",
            Self::OtherLog => "other-log",
            Self::TwoLogs => "two-logs",
            Self::Unidentified => "unidentified",
            Self::CannotRewind => "cannot-rewind",
        };
        format!("{BLOCKED}{name}")
    }

    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::TrimmedHere => {
                "the remote was restored from a region that may have lacked entries which are trimmed here; \
                 see \"When a failback blocks\" in docs/operations/failback.md"
            }
            Self::HoleInLostLog => {
                "this topic was restored, and it lacks the next messages that the remote needs, or cannot \
                 rule that out; see \"When a failback blocks\" in docs/operations/failback.md"
            }
            Self::HoleInRestore => {
                "the remote was restored from a region that never received some messages which this \
                 topic has; to restore it from this region, \
                 see \"When a failback blocks\" in docs/operations/failback.md"
            }
            Self::OtherLog => {
                "the remote was restored with messages of this cluster that this topic does not have"
            }
            Self::TwoLogs => {
                "the replaced region published to this topic before the topic was restored, so georepl \
                 cannot tell those messages from the lost region's; \
                 see \"When a failback blocks\" in docs/operations/failback.md"
            }
            Self::Unidentified => {
                "after a restore, georepl cannot tell which messages the remote has, because a \
                 version before this one stored or relayed some of them; compare both sides with \
                 georepl consume, and seek to the first entry that the remote lacks"
            }
            Self::CannotRewind => {
                "the remote was restored; seek to earliest, which repeats no restored message"
            }
        }
    }
}

/// Why the cursor's last handshake could not complete a failback, unless a seek has accepted that.
pub fn explain(progress: &Progress) -> Option<&'static str> {
    let Record { blocked, own_log, .. } = Record::of(progress);
    let left = progress.loss.and_then(|loss| loss.left);
    let is_of_lost_log = left.is_some_and(|left| (1..own_log).contains(&left.incarnation));
    match blocked.filter(|(_, incarnation)| *incarnation == progress.incarnation) {
        Some((cause, _)) => Some(cause.describe()),
        None => is_of_lost_log.then_some(
            "the remote's position is from before this topic's restore and means nothing here; seek \
             to earliest, which repeats no message that the remote has",
        ),
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    /// The log IDs that the cursor's position has been adapted to.
    pub(crate) own_log: u64,
    pub(super) remote_log: Option<u64>,
    /// With the incarnation in which it happened. A seek starts a later one.
    pub(super) blocked: Option<(Cause, u64)>,
    /// The incarnation in which the remote turned out to lack some of what it [had](Self::had).
    pub(super) lost: Option<u64>,
    /// The remote has lost messages, so it may lack even those that it sent here.
    pub(super) had_only: bool,
    /// Whether the last replicator forwarded.
    pub(crate) forwards: bool,
    /// Whether entries that the remote's restore has delivered are skipped.
    pub(super) skips: bool,
    /// The cursor had passed the entries up to here without sending one, before it was rewound.
    pub(super) passed: Option<Position>,
    /// The cursor was created after this entry.
    pub(crate) start: Option<Position>,
    /// The topic had been trimmed when the cursor was created at its first entry.
    pub(super) is_late: bool,
    pub(crate) restore: Restore,
}

/// The restore that this cursor performs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Restore {
    /// The remote has not responded to the announcement yet.
    pub(super) begins: bool,
    /// After this entry it sends no message of another cluster.
    pub(crate) last: Option<Position>,
    pub(super) follows_trimmed: bool,
}

impl Record {
    pub(crate) fn of(progress: &Progress) -> Self {
        let properties = &progress.others;
        let number = |name: &str| properties.get(name).map(|value| value.cast_unsigned());
        let blocked = |cause: Cause| Some((cause, number(&cause.property())?));
        Self {
            own_log: number(OWN_LOG).unwrap_or(0),
            remote_log: number(REMOTE_LOG),
            blocked: Cause::ALL.into_iter().find_map(blocked),
            lost: number(LOST),
            had_only: properties.contains_key(HAD_ONLY),
            forwards: properties.contains_key(FORWARDS),
            skips: properties.contains_key(SKIPS),
            passed: find_position(PASSED, properties),
            start: find_position(START, properties),
            is_late: properties.contains_key(LATE),
            restore: Restore {
                begins: properties.contains_key(BEGINS),
                last: find_position(LAST, properties),
                follows_trimmed: properties.contains_key(TRIMMED),
            },
        }
    }

    /// Prepares the cursor for a new replicator of the log `log`.
    ///
    /// The remote may know any incarnation of the lost log, and the log ID is above all of them.
    pub(crate) fn start(progress: &mut Progress, log: u64, forwards: bool) {
        if progress.incarnation < log.max(1) {
            (progress.incarnation, progress.revision) = (log.max(1), 0);
        }
        Self::note_forwarding(progress, forwards);
    }

    pub(crate) fn note_forwarding(progress: &mut Progress, forwards: bool) {
        set(progress, FORWARDS, forwards.then_some(1));
    }

    /// Call it before [`start`](Self::start), with the last acknowledged entry.
    pub(crate) fn note_start(
        progress: &mut Progress,
        acknowledged: Option<Position>,
        is_trimmed: bool,
    ) {
        match acknowledged {
            _ if progress.incarnation != 0 => {}
            Some(start) => progress.others.extend([position_property(START, start)]),
            None => set(progress, LATE, is_trimmed.then_some(1)),
        }
    }

    /// Records what the remote has, and the cursor will skip. Store it before a [`Resync`](super::Resync).
    pub(crate) fn note_had(progress: &mut Progress, theirs: &History, local: &str) {
        progress.others.retain(|name, _| !name.starts_with(HAD) && name != LOST);
        // A forwarder also skips the restored messages of other origins that the remote has.
        let skipped = match progress.others.contains_key(FORWARDS) {
            true => theirs.marks.clone(),
            false => theirs.marks.only(local),
        };
        progress.others.extend(skipped.to_properties(HAD));
    }

    /// As [`note_had`](Self::note_had), after the remote has lost some.
    pub(super) fn note_left(progress: &mut Progress, theirs: &History, local: &str) {
        Self::note_had(progress, theirs, local);
        set(progress, HAD_ONLY, Some(1));
    }

    pub(super) fn note_lost(progress: &mut Progress, is_lost: bool) {
        set(progress, LOST, is_lost.then_some(progress.incarnation));
    }

    /// Records what a remote has of other clusters, when a topic that was restored under a new name first connects.
    pub(crate) fn note_others(progress: &mut Progress, theirs: &History, local: &str, log: u64) {
        progress.others.retain(|name, _| !name.starts_with(OF_OTHERS));
        if log != 0 && !theirs.knew_before(local, log) && theirs.log == 0 {
            progress.others.extend(theirs.marks.to_properties(OF_OTHERS));
        }
    }

    pub(super) fn others(progress: &Progress) -> Marks {
        Marks::from_properties(OF_OTHERS, &progress.others).unwrap_or_default()
    }

    pub(super) fn resends(progress: &Progress) -> bool {
        progress.others.get(RESENDS) == Some(&progress.incarnation.cast_signed())
    }

    pub(super) fn had(progress: &Progress) -> Marks {
        Marks::from_properties(HAD, &progress.others).unwrap_or_default()
    }

    pub(crate) fn block(progress: &mut Progress, cause: Cause) {
        progress.others.retain(|name, _| !name.starts_with(BLOCKED));
        set(progress, &cause.property(), Some(progress.incarnation));
    }

    /// Stores everything but the forwarding and the restore, whose announcement it removes.
    pub(super) fn store_in(&self, progress: &mut Progress) {
        let outdated = [BLOCKED, BEGINS, PASSED];
        progress.others.retain(|name, _| !outdated.iter().any(|prefix| name.starts_with(prefix)));
        set(progress, OWN_LOG, Some(self.own_log).filter(|log| *log != 0));
        set(progress, REMOTE_LOG, self.remote_log);
        set(progress, SKIPS, self.skips.then_some(1));
        progress.others.extend(self.passed.map(|last| position_property(PASSED, last)));
    }
}

/// Makes the next seek send only what the remote lacks at the following handshake.
pub fn announce_resend(progress: &mut Progress) {
    keep_late_start(progress, late_start(progress));
    set(progress, RESENDS, Some(next_incarnation(progress).0));
}

/// Makes `start` the [`late_start`] after the next seek.
pub(crate) fn keep_late_start(progress: &mut Progress, start: Option<Position>) {
    progress.others.retain(|name, _| !name.starts_with(KEPT_START));
    if let Some(start) = start {
        set(progress, &format!("{KEPT_START}{start}"), Some(next_incarnation(progress).0));
    }
}

/// The entry after which the cursor was created, if only resends and rejoins have moved it since.
pub(crate) fn late_start(progress: &Progress) -> Option<Position> {
    if progress.incarnation == 1 {
        return Record::of(progress).start;
    }
    let start = find_position(KEPT_START, &progress.others)?;
    let incarnation = progress.others.get(&format!("{KEPT_START}{start}"))?.cast_unsigned();
    (incarnation == progress.incarnation || Record::resends(progress)).then_some(start)
}

/// Whether the next seek is that of a resend.
pub fn is_resend_announced(progress: &Progress) -> bool {
    progress.others.get(RESENDS).is_some_and(|it| it.cast_unsigned() > progress.incarnation)
}

fn set(progress: &mut Progress, name: &str, value: Option<u64>) {
    match value {
        Some(value) => drop(progress.others.insert(name.to_owned(), value.cast_signed())),
        None => drop(progress.others.remove(name)),
    }
}

impl Request {
    pub(crate) fn new(
        progress: &Progress,
        (instance, log): (u64, u64),
        is_acknowledged: impl Fn(Position) -> bool,
    ) -> Self {
        let Restore { begins, last, follows_trimmed } = Record::of(progress).restore;
        let announced = || Marks::from_properties(ANNOUNCED, &progress.others).unwrap_or_default();
        let restoring = last.filter(|last| !is_acknowledged(*last));
        let (begins, follows_trimmed) = (begins.then(announced), begins && follows_trimmed);
        Self {
            instance,
            log,
            restoring,
            begins,
            follows_trimmed,
            first_log: 0,
            lost: LostEntries::of(progress).filter(|lost| lost.log == log),
        }
    }

    /// Completes the announcement of a restore of the cluster `remote`.
    #[must_use]
    pub(crate) fn with_history(self, own: Option<&History>, remote: &str) -> Self {
        let first_log =
            own.filter(|_| self.begins.is_some()).and_then(|it| it.first_logs.get(remote));
        Self { first_log: first_log.copied().unwrap_or(0), ..self }
    }
}

/// What a restore tells its remote in the first handshake.
#[derive(Clone, Debug, Default)]
pub struct Announcement {
    marks: Marks,
    /// The topic's last entry.
    pub(crate) end: Option<Position>,
    pub(crate) restore: Restore,
}

impl Announcement {
    /// Take the history before `end`, so that the restore includes every entry that it covers.
    pub(crate) fn new(history: &History, end: Option<Position>, follows_trimmed: bool) -> Self {
        let (mut marks, mut bytes) = (Marks::default(), 0);
        for Mark { origin, audience, id } in history.marks.iter().cloned() {
            bytes += origin.len() + 100;
            // This cluster has only the lists that name it.
            let audience = if audience == Audience::Any { Audience::List(0) } else { audience };
            if bytes > ANNOUNCED_BYTES_MAX || !marks.raise(&Mark { origin, audience, id }) {
                break;
            }
        }
        Self { marks, end, restore: Restore { begins: true, last: None, follows_trimmed } }
    }

    /// For a remote that keeps no watermarks.
    #[must_use]
    pub fn without_handshake(self) -> Self {
        let restore = Restore { begins: false, last: None, ..self.restore };
        Self { marks: Marks::default(), restore, ..self }
    }

    /// Records the restore. Store it together with a seek to the first entry.
    pub fn apply(&self, progress: &mut Progress) {
        Scope::begin_restore(progress, self.end);
        set(progress, BEGINS, self.restore.begins.then_some(1));
        set(progress, TRIMMED, self.restore.follows_trimmed.then_some(1));
        progress.others.extend(self.restore.last.map(|last| position_property(LAST, last)));
        progress.others.extend(self.marks.to_properties(ANNOUNCED));
    }
}
