//! Writes the blockers of a cut-over or an undo, by reason.

use std::collections::BTreeMap;
use std::io::{self, Write};

use georepl::__private::finding_of_blocker;
use georepl::admin::{Blocker, BlockerReason};

use crate::cli::client::view::View;

const LINES_PER_REASON: usize = 5;

/// The accepted ones come first. Those that stopping the applications cures come after the others.
pub(super) fn write(
    out: &mut dyn Write,
    blockers: &[Blocker],
    remote: &str,
    view: &View,
) -> io::Result<()> {
    use BlockerReason::{ConsumerConnected, OpenTransaction, ProducerConnected, SourceMoved};
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for it in blockers {
        let is_traffic = matches!(
            it.reason,
            ProducerConnected | ConsumerConnected | OpenTransaction | SourceMoved
        );
        // An outage also fails the policies.
        let rank = (
            is_traffic,
            it.reason == BlockerReason::Policies,
            BlockerReason::ALL.iter().position(|reason| *reason == it.reason),
        );

        groups
            .entry((!it.accepted, rank, it.reason.name(), &it.remedy))
            .or_default()
            .push(finding_of_blocker(it, remote));
    }
    for ((blocks, _, reason, remedy), findings) in groups {
        let verb = if blocks { "blocked" } else { "accepted" };
        writeln!(out, "{verb} ({reason})")?;
        view.cut_at(LINES_PER_REASON).findings(out, "  ", &findings)?;
        if blocks {
            writeln!(out, "  remedy: {remedy}")?;
        }
    }
    Ok(())
}
