//! Which entries are for a remote.

use georepl_cursor::{Position, Progress};
use georepl_storage::{EntryId, LedgerId};

use crate::message::{Facts, Marker, Relay};
use crate::text_cause::TextCause;

/// Why an entry is not sent. In the order in which the protocol looks at them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PassReason {
    /// It marks the end of a transaction of this cluster.
    TransactionMarker,
    /// It came here by replication. Only the cluster where it was published sends it on, so that
    /// in any mesh each cluster stores it once.
    AlreadyReplicated,
    /// Its producer named the clusters it is meant for, and the remote is not among them.
    NotForThisRemote,
    /// It was published in a transaction that was aborted.
    AbortedTransaction,
}

/// What is to be done with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// It is for the remote, unless it belongs to a transaction that is aborted.
    Send,
    /// It is not.
    Pass(PassReason),
}

/// Decides whether an entry is for the cluster `remote`.
pub fn decide(facts: &Facts<'_>, remote: &str) -> Verdict {
    if facts.marker() == Some(Marker::Transaction) {
        Verdict::Pass(PassReason::TransactionMarker)
    } else if facts.replicated_from().is_some() {
        Verdict::Pass(PassReason::AlreadyReplicated)
    } else if facts.is_meant_for(remote) {
        Verdict::Send
    } else {
        Verdict::Pass(PassReason::NotForThisRemote)
    }
}

/// Which entries a replicator sends beyond those that [`decide`] accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scope {
    /// Whether entries of other clusters are forwarded.
    pub forward: bool,
    /// The entries of all clusters before this position refill the remote.
    pub restore_before: Option<Position>,
    /// The remote's topic was new when the source ended here. It cannot have sent an earlier entry,
    /// even if that names a cluster with the remote's name.
    pub(crate) foreign_before: Option<Position>,
    /// The checksum of the name of the cluster that the source has taken over from. The remote gets that one's
    /// messages, and all from before `foreign_before`.
    pub(crate) predecessor: Option<u32>,
}

/// The cursor properties that store [`Scope::restore_before`].
const RESTORE_BEFORE: [&str; 2] = ["restore.ledger", "restore.entry"];

const FOREIGN_BEFORE: [&str; 2] = ["foreign.ledger", "foreign.entry"];
const PREDECESSOR: &str = "foreign.predecessor";

impl Scope {
    /// How a region rejects the first entry of a restore that could repeat its messages.
    pub const NOT_EMPTY: &str = TextCause::TopicNotEmpty.wording();

    /// Why a run without `--forward` is refused.
    #[doc(hidden)]
    pub const NEEDS_FORWARD: &str = "the last run had --forward, and the backlog has entries of other clusters; add --forward, or run once with --follow to do without them";

    /// The scope of a cursor. A restore is stored with the cursor, so any replicator completes it.
    pub fn of(progress: &Progress, forward: bool) -> Self {
        let read = |names: [&str; 2]| {
            let [ledger, entry] =
                names.map(|name| progress.others.get(name).map(|id| id.cast_unsigned()));
            Some(Position::new(LedgerId(ledger?), EntryId(entry?)))
        };
        let predecessor = progress.others.get(PREDECESSOR).and_then(|sum| (*sum).try_into().ok());
        let foreign_before = read(FOREIGN_BEFORE).filter(|_| forward || predecessor.is_some());
        Self { forward, restore_before: read(RESTORE_BEFORE), foreign_before, predecessor }
    }

    /// Records that a new remote also gets the messages of the cluster that the source has taken over from.
    #[cfg(feature = "pulsar")]
    pub(crate) fn note_predecessor(progress: &mut Progress, cluster: &str) {
        progress.others.insert(PREDECESSOR.into(), crc32c::crc32c(cluster.as_bytes()).into());
    }

    /// Records that the remote has none of the entries up to `last`, whichever clusters they name. It
    /// also lacks those that a restore brings later.
    #[doc(hidden)]
    pub fn note_new_remote(progress: &mut Progress, last: Option<Position>) {
        let before = last.map_or([0, 0], |last| [last.ledger.get(), last.entry.get() + 1]);
        let before = before.map(u64::cast_signed);
        progress.others.extend(FOREIGN_BEFORE.map(str::to_owned).into_iter().zip(before));
    }

    /// Records a restore of the entries up to `last`. Store it together with a seek.
    pub fn begin_restore(progress: &mut Progress, last: Option<Position>) {
        let before = last.map_or([0, 0], |last| [last.ledger.get(), last.entry.get() + 1]);
        for (name, id) in RESTORE_BEFORE.into_iter().zip(before) {
            progress.others.insert(name.to_owned(), id.cast_signed());
        }
    }

    /// Removes the record of a restore. Every seek does that.
    pub(crate) fn end_restore(progress: &mut Progress) {
        progress.others.retain(|name, _| !name.starts_with("restore."));
    }

    /// How to send the entry at `position` from the cluster `local` to `remote`. `None` leaves the
    /// entry to [`decide`].
    ///
    /// Forwarding cannot loop: each hop adds its name to the message, and no cluster forwards a
    /// message to a cluster that it names.
    #[inline]
    pub fn relay(
        &self,
        facts: &Facts<'_>,
        position: Position,
        local: &str,
        remote: &str,
    ) -> Option<Relay> {
        // A marker names positions that mean nothing after another hop.
        let relays = self.forward || self.restore_before.is_some() || self.predecessor.is_some();
        if !relays || facts.marker().is_some() {
            return None;
        }
        let path = || facts.replicated_from().into_iter().chain(facts.via());
        if self.restore_before.is_some_and(|end| position < end) {
            let belongs = facts.is_meant_for(remote) || path().any(|name| name == remote);
            return belongs.then_some(Relay::Restore);
        }
        // Only a restore brings a cluster's own messages back to it, and those may be passed on.
        let is_unvisited =
            facts.via().all(|name| name != local) && path().all(|name| name != remote);
        let is_onward = facts.replicated_from().is_some()
            && (is_unvisited
                || self.foreign_before.is_some_and(|end| position < end || facts.is_restored()));
        // A third cluster sends its later messages to the remote by itself.
        let is_inherited = |sum| {
            self.foreign_before.is_some_and(|end| position < end)
                || facts.sender().is_some_and(|sender| crc32c::crc32c(sender.as_bytes()) == sum)
        };
        let forwards = is_onward && (self.forward || self.predecessor.is_some_and(is_inherited));
        (forwards && facts.is_meant_for(remote)).then_some(Relay::Forward)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Frame, MessageMetadata, Splicer, compose};

    fn at(entry: u64) -> Position {
        Position::new(LedgerId(7), EntryId(entry))
    }

    /// The copy that `remote` stores, if `local` sends the entry.
    fn send(scope: Scope, entry: &Frame, local: &str, remote: &str) -> Option<Frame> {
        let (facts, splicer) = (entry.facts().unwrap(), Splicer::new(local));
        let sent = match scope.relay(&facts, at(5), local, remote) {
            Some(relay) => splicer.relay(&facts, at(5), relay),
            None if decide(&facts, remote) == Verdict::Send => splicer.splice(&facts, at(5)),
            None => return None,
        };
        let copy = Frame::parse([sent.head, sent.payload].concat().into()).unwrap();
        copy.verify().unwrap();
        assert_eq!(copy.facts().unwrap().sender(), Some(local));
        Some(copy)
    }

    fn message(from: Option<&str>, to: &[&str]) -> Frame {
        let metadata = MessageMetadata {
            replicated_from: from.map(str::to_owned),
            replicate_to: to.iter().map(|&cluster| cluster.to_owned()).collect(),
            ..MessageMetadata::default()
        };
        Frame::parse(compose(&metadata, b"payload")).unwrap()
    }

    #[test]
    fn forwarding_ends_in_every_topology_of_four_clusters_and_never_returns_to_the_origin() {
        const NAMES: [&str; 4] = ["a", "b", "c", "d"];
        let scope = Scope { forward: true, ..Scope::default() };
        let links: Vec<_> =
            (0..16).map(|n| (n / 4, n % 4)).filter(|(from, to)| from != to).collect();
        for topology in 0..1_u32 << links.len() {
            let (mut stored, mut copies) = (vec![(0, message(None, &[]))], 0);
            while let Some((cluster, entry)) = stored.pop() {
                let active = links.iter().enumerate().filter(|(bit, _)| topology >> bit & 1 == 1);
                for (_, &(_, to)) in active.filter(|(_, link)| link.0 == cluster) {
                    let Some(copy) = send(scope, &entry, NAMES[cluster], NAMES[to]) else {
                        continue;
                    };
                    assert_eq!(copy.facts().unwrap().replicated_from(), Some("a"));
                    copies += 1;
                    // The full mesh has 15 paths that visit no cluster twice.
                    assert!(to != 0 && copies <= 15, "topology {topology:b}");
                    stored.push((to, copy));
                }
            }
            assert!(topology.count_ones() < 12 || copies == 15);
        }
    }

    #[test]
    fn new_remote_gets_the_earlier_messages_of_its_namesake_and_does_not_return_them() {
        let forward = |last| {
            let mut progress = Progress::default();
            Scope::note_new_remote(&mut progress, Some(at(last)));
            Scope::of(&Progress::from_properties(progress.to_properties()).unwrap(), true)
        };
        let of_old_west = message(Some("west"), &[]);
        assert!(send(forward(4), &of_old_west, "east", "west").is_none());
        let copy = send(forward(5), &of_old_west, "east", "west").unwrap();
        assert!(send(forward(4), &copy, "west", "east").is_none());
    }

    #[cfg(feature = "pulsar")]
    #[test]
    fn new_standby_gets_the_history_and_later_only_the_messages_of_the_old_primary() {
        let is_sent = |last, from, remote| {
            let mut progress = Progress::default();
            Scope::note_new_remote(&mut progress, Some(at(last)));
            Scope::note_predecessor(&mut progress, "west");
            assert_eq!(progress.others["foreign.predecessor"], i64::from(crc32c::crc32c(b"west")));
            send(Scope::of(&progress, false), &message(Some(from), &[]), "east", remote).is_some()
        };
        let routes = [("west", "west"), ("west", "south"), ("north", "south")];
        assert_eq!(routes.map(|(from, remote)| is_sent(5, from, remote)), [true; 3]);
        assert_eq!(routes.map(|(from, remote)| is_sent(4, from, remote)), [false, true, false]);
    }

    #[test]
    fn a_restore_keeps_origins_respects_replicate_to_and_does_not_echo() {
        let mut progress = Progress::default();
        Scope::begin_restore(&mut progress, Some(at(5)));
        let stored = Progress::from_properties(progress.to_properties()).unwrap();
        let restore = Scope::of(&stored, false);
        let table: [(Option<&str>, &[&str], Option<&str>); 6] = [
            (None, &[], Some("east")),
            (Some("west"), &[], Some("west")),
            (Some("north"), &[], Some("north")),
            (Some("west"), &["east"], Some("west")),
            (Some("north"), &["east"], None),
            (None, &["__local__"], None),
        ];
        for (from, to, origin) in table {
            let copy = send(restore, &message(from, to), "east", "west");
            let facts = copy.as_ref().map(|copy| copy.facts().unwrap());
            assert_eq!(facts.and_then(|facts| facts.replicated_from()), origin, "{from:?} {to:?}");
            assert!(facts.is_none_or(|facts| facts.is_restored()));
            let forward = Scope { forward: true, ..Scope::default() };
            assert!(copy.and_then(|copy| send(forward, &copy, "west", "east")).is_none());
        }
        Scope::begin_restore(&mut progress, Some(at(4)));
        let later = send(Scope::of(&progress, false), &message(Some("west"), &[]), "east", "west");
        assert!(later.is_none(), "the restore ends before this entry");
    }

    #[test]
    fn entries_go_to_the_remotes_they_are_meant_for_unless_they_came_by_replication() {
        use PassReason::{AlreadyReplicated, NotForThisRemote};
        use Verdict::{Pass, Send};
        let table: [(Option<&str>, &[&str], Verdict); 9] = [
            (None, &[], Send),
            (None, &["east"], Send),
            (None, &["north", "east"], Send),
            (None, &["north"], Pass(NotForThisRemote)),
            (None, &["eas", "eastern"], Pass(NotForThisRemote)),
            (None, &["__local__"], Pass(NotForThisRemote)),
            (Some("east"), &[], Pass(AlreadyReplicated)),
            (Some("north"), &["east"], Pass(AlreadyReplicated)),
            (Some("north"), &["north"], Pass(AlreadyReplicated)),
        ];
        for (from, to, expected) in table {
            let metadata = MessageMetadata {
                replicated_from: from.map(str::to_owned),
                replicate_to: to.iter().map(|&cluster| cluster.to_owned()).collect(),
                ..MessageMetadata::default()
            };
            let frame = Frame::parse(compose(&metadata, b"")).unwrap();
            assert_eq!(decide(&frame.facts().unwrap(), "east"), expected, "{from:?} {to:?}");
        }
    }
}
