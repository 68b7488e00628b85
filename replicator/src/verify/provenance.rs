//! Whose copy is this entry? It does no I/O.

use georepl_cursor::Position;

use crate::failback::Id;
use crate::message::Facts;

/// The part that one cluster had in bringing an entry to the topic that stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// It was published to this topic, and is no copy.
    Local,
    /// It was published to the cluster, which has sent it here.
    Direct,
    /// The cluster has sent it here by forwarding or in a restore.
    Forwarded,
    /// It has been in the cluster, and another one has sent it here.
    Relayed,
    /// Its path does not name the cluster.
    Foreign,
}

/// An entry, as seen from one cluster that may have sent it.
#[derive(Clone, Copy)]
pub struct Provenance<'a> {
    /// How it came here.
    pub route: Route,
    /// An application has published it to the cluster.
    pub is_own: bool,
    facts: &'a Facts<'a>,
}

impl<'a> Provenance<'a> {
    /// Classifies a stored entry.
    pub fn of(facts: &'a Facts<'a>, cluster: &str) -> Self {
        let is_own = facts.replicated_from() == Some(cluster);
        let route = match facts.sender() {
            None => Route::Local,
            Some(sender) if sender == cluster && facts.via().next().is_none() => Route::Direct,
            Some(sender) if sender == cluster => Route::Forwarded,
            Some(_) if is_own || facts.via().any(|name| name == cluster) => Route::Relayed,
            Some(_) => Route::Foreign,
        };
        Self { route, is_own, facts }
    }

    /// Whether the cluster has sent it here.
    pub fn is_sent(&self) -> bool {
        matches!(self.route, Route::Direct | Route::Forwarded)
    }

    /// Whether the cluster has sent it here, and not in a restore.
    pub fn is_replicated(&self) -> bool {
        self.is_sent() && !self.facts.is_restored()
    }

    /// Whether the cluster may have had it. A restore does not keep an entry's path.
    pub fn may_have_passed(&self) -> bool {
        self.is_sent() || self.route == Route::Relayed || self.facts.is_restored()
    }

    /// The position from which the cluster has sent it here. A broker before 4.0.4 names none.
    pub fn sent_from(&self) -> Option<Position> {
        if self.is_sent() { self.facts.source_position() } else { None }
    }

    /// Its position in the cluster, whichever way it came.
    pub fn position(&self) -> Option<Position> {
        if self.is_sent() { self.sent_from() } else { self.published_as().map(|id| id.position) }
    }

    /// Where it was published to the cluster.
    pub(crate) fn published_as(&self) -> Option<Id> {
        if self.is_own { Id::of(self.facts) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Frame, MessageMetadata, Relay, Splicer, compose};

    /// The clusters on the path have it in the ledgers 1, 2 and so on. The one named `backup` restores it.
    fn sent_along(path: &[&str]) -> Frame {
        let mut frame = Frame::parse(compose(&MessageMetadata::default(), b"m")).unwrap();
        for (hop, cluster) in path.iter().enumerate() {
            let position = format!("{}:0", hop + 1).parse().unwrap();
            let (splicer, facts) = (Splicer::new(cluster), frame.facts().unwrap());
            let sent = match *cluster {
                _ if hop == 0 => splicer.splice(&facts, position),
                "backup" => splicer.relay(&facts, position, Relay::Restore),
                _ => splicer.relay(&facts, position, Relay::Forward),
            };
            frame = Frame::parse([sent.head, sent.payload].concat().into()).unwrap();
        }
        frame
    }

    #[test]
    fn each_path_has_one_route_and_one_position() {
        // The path and the cluster; its route, the ledger that it has sent from, whether it has
        // replicated the entry, and whether it may have had it.
        for (path, cluster, expected) in [
            (&[][..], "west", (Route::Local, None, false, false)),
            (&["west"], "west", (Route::Direct, Some(1), true, true)),
            (&["north"], "west", (Route::Foreign, None, false, false)),
            (&["north", "west"], "west", (Route::Forwarded, Some(2), true, true)),
            (&["west", "north"], "west", (Route::Relayed, None, false, true)),
            (&["south", "west", "north"], "west", (Route::Relayed, None, false, true)),
            (&["west", "backup"], "west", (Route::Relayed, None, false, true)),
            (&["west", "backup"], "backup", (Route::Forwarded, Some(2), false, true)),
            (&["north", "backup"], "west", (Route::Foreign, None, false, true)),
        ] {
            let frame = sent_along(path);
            let facts = frame.facts().unwrap();
            let copy = Provenance::of(&facts, cluster);
            let ledger = copy.sent_from().map(|position| position.ledger.get());
            let found = (copy.route, ledger, copy.is_replicated(), copy.may_have_passed());
            assert_eq!(found, expected, "{path:?} for {cluster}");
            assert_eq!(copy.is_own, path.first() == Some(&cluster));
        }
    }
}
