//! Why a subscription cannot move to the remote. The last sync, a restore and `cutover` share this rule.

use georepl_replicator::pulsar::failover::Failover;

/// In the order of precedence. The counts are entries of the subscription's backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortfall<'a> {
    /// The remote's subscription has acknowledged some.
    Acknowledged(u64),
    /// The remote has no copies of some.
    Missing(u64),
    /// The sync has failed for this reason, so its counts prove nothing.
    Unchecked(&'a str),
}

impl<'a> Shortfall<'a> {
    pub(crate) fn new(acknowledged: u64, missing: u64, problem: Option<&'a str>) -> Option<Self> {
        if acknowledged > 0 {
            Some(Self::Acknowledged(acknowledged))
        } else if missing > 0 {
            Some(Self::Missing(missing))
        } else {
            problem.map(Self::Unchecked)
        }
    }

    /// From the counts that `status` shows.
    pub(crate) fn of(cost: &'a Failover) -> Option<Self> {
        Self::new(cost.would_skip, cost.would_lose, cost.problem.as_deref())
    }
}
