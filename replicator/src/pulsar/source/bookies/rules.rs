//! Decides which entries the bookies may serve instead of the broker. It does no I/O.

use bytes::Bytes;
use georepl_cursor::Position;
use georepl_storage::{LedgerId, LedgerMetadata, LedgerState};

use crate::message::Frame;
use crate::pulsar::client::admin::ClosedLedger;
use crate::pulsar::read::reader::without_broker_metadata;

/// Fewer entries do not repay the switch, as after a rollover at the tail.
pub(super) const ENTRIES_MIN: u64 = 50;
const MANAGED_LEDGER: &str = "pulsar/managed-ledger";

/// Why the broker has to serve the next entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fallback {
    #[error("ledger {0} is offloaded")]
    Offloaded(LedgerId),
    #[error("ledger {0} has transactional or unknown entries")]
    Undecidable(LedgerId),
    #[error(
        "the topic's broker has brokerEntryPayloadProcessors, so ledger {0} has other bytes than it delivers"
    )]
    Processed(LedgerId),
    #[error(
        "only a superuser can check that ledger {0} has the bytes that the brokers deliver; if their \
         brokerEntryPayloadProcessors is empty, add payload-processors=none to the source's address"
    )]
    PossiblyProcessed(LedgerId),
    #[error("ledger {0} was deleted meanwhile")]
    Deleted(LedgerId),
    #[error("accept-filtered=true needs the broker's entry filters")]
    Filtered,
    #[error("ledger {0} on these bookies {1}; check that the ZooKeeper address is this cluster's")]
    Foreign(LedgerId, &'static str),
    #[error("{1}")]
    Unreadable(LedgerId, String),
    /// It concerns every topic.
    #[error("{0}")]
    Unavailable(String),
}

impl Fallback {
    /// The ledger for which another attempt is pointless.
    pub(super) const fn ledger(&self) -> Option<LedgerId> {
        match self {
            Self::Offloaded(ledger)
            | Self::Undecidable(ledger)
            | Self::Deleted(ledger)
            | Self::Processed(ledger)
            | Self::PossiblyProcessed(ledger)
            | Self::Foreign(ledger, _)
            | Self::Unreadable(ledger, _) => Some(*ledger),
            Self::Filtered | Self::Unavailable(_) => None,
        }
    }

    /// Whether the operator should be warned.
    pub(super) const fn is_unexpected(&self) -> bool {
        !matches!(self, Self::Offloaded(_) | Self::Undecidable(_) | Self::Deleted(_))
    }
}

/// The ledgers to read after the broker has delivered `last`, starting with that entry's own.
pub(super) fn plan(
    closed: &[ClosedLedger],
    last: Position,
) -> Result<Option<Vec<ClosedLedger>>, Fallback> {
    let Ok(at) = closed.binary_search_by_key(&last.ledger, |it| it.end.ledger) else {
        return Ok(None);
    };
    if closed[at].is_offloaded {
        return Err(Fallback::Offloaded(last.ledger));
    }
    let ledgers = closed[at..].iter().take_while(|it| !it.is_offloaded);
    let entries: u64 = ledgers.clone().map(|it| it.end.entries).sum();
    Ok((entries > last.entry.get() + ENTRIES_MIN).then(|| ledgers.copied().collect()))
}

/// Checks that BookKeeper's ledger is the one that the broker lists for this managed ledger.
pub(super) fn check(
    listed: &ClosedLedger,
    stored: &LedgerMetadata,
    managed_ledger: &str,
) -> Result<(), Fallback> {
    let foreign = |what| Err(Fallback::Foreign(listed.end.ledger, what));
    if stored.custom().get(MANAGED_LEDGER).map(Vec::as_slice) != Some(managed_ledger.as_bytes()) {
        return foreign("does not belong to the topic");
    }
    match stored.state() {
        LedgerState::Closed(end)
            if end.last_entry.map(|it| it.get() + 1) == Some(listed.end.entries)
                && end.length == listed.bytes =>
        {
            Ok(())
        }
        _ => foreign("does not end where the broker says"),
    }
}

/// The entry as the broker would deliver it. `None` for a marker, which it withholds.
pub(super) fn deliverable(ledger: LedgerId, stored: Bytes) -> Result<Option<Bytes>, Fallback> {
    let entry = without_broker_metadata(stored);
    // A payload processor's output fails the checksum, unless it builds a new frame.
    let frame = Frame::parse(entry.clone()).ok().filter(|frame| frame.verify().is_ok());
    let frame = frame.ok_or(Fallback::Undecidable(ledger))?;
    match frame.facts() {
        Ok(facts) if facts.has_marker_type() => Ok(None),
        Ok(facts) if !facts.is_in_transaction() => Ok(Some(entry)),
        _ => Err(Fallback::Undecidable(ledger)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{MessageMetadata, compose};
    use georepl_cursor::Place;

    #[test]
    fn plan_ends_before_an_offloaded_ledger_and_omits_a_short_rest() {
        let ledger = |id, is_offloaded| ClosedLedger {
            end: Place { ledger: LedgerId(id), entries: 100 },
            bytes: 1,
            is_offloaded,
        };
        let closed = [ledger(2, true), ledger(3, false), ledger(5, false), ledger(6, true)];
        let plan = |last: &str| plan(&closed, last.parse().unwrap());
        assert_eq!(plan("2:0"), Err(Fallback::Offloaded(LedgerId(2))));
        assert_eq!(plan("3:99"), Ok(Some(closed[1..3].into())));
        assert_eq!(plan("5:49"), Ok(Some(closed[2..3].into())));
        assert_eq!(["5:50", "4:0", "7:0"].map(plan), [Ok(None), Ok(None), Ok(None)]);
    }

    #[test]
    fn markers_are_withheld_and_transactions_are_left_to_the_broker() {
        let ledger = LedgerId(3);
        let entry = |marker_type, txn| {
            let (txnid_most_bits, txnid_least_bits) = (txn, txn);
            let metadata = MessageMetadata {
                marker_type,
                txnid_most_bits,
                txnid_least_bits,
                ..<_>::default()
            };
            compose(&metadata, b"payload")
        };
        let prefixed = [&[0x0e, 0x02, 0, 0, 0, 1, 7][..], &entry(None, None)].concat();
        assert_eq!(deliverable(ledger, prefixed.into()), Ok(Some(entry(None, None))));
        for marker in [entry(Some(10), None), entry(Some(21), Some(1)), entry(Some(99), None)] {
            assert_eq!(deliverable(ledger, marker), Ok(None));
        }
        let altered = [&entry(None, None)[..], b"!"].concat().into();
        for other in [entry(None, Some(1)), "garbage".into(), altered] {
            assert_eq!(deliverable(ledger, other), Err(Fallback::Undecidable(ledger)));
        }
    }
}
