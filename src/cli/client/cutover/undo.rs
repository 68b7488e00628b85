//! Writes the report of `cutover --undo`.

use std::io::{self, Write};

use georepl::__private::{Finding, UndoReport, counted};

use super::blockers;
use crate::cli::client::show;
use crate::cli::client::view::View;
use crate::cli::exit::Health;

pub(super) fn write(out: &mut dyn Write, report: &UndoReport, view: &View) -> io::Result<Health> {
    let UndoReport { from, to, dry_run, undone, partitions, .. } = report;
    let mut warnings = Vec::new();
    for (topic, texts) in &report.warnings {
        warnings.extend(texts.iter().map(|it| Finding::new("warning", it).topic(&**topic)));
    }
    view.findings(out, "warning: ", &warnings)?;
    show::policies(out, report.policies.iter(), view)?;
    view.fit(out, |out, view| blockers::write(out, &report.blockers, to, view))?;
    let count = counted(partitions.len(), "partition");
    match (undone, dry_run) {
        (false, _) => return writeln!(out, "NOT UNDONE").map(|()| Health::Unhealthy),
        _ if partitions.is_empty() => {
            writeln!(out, "{to} records no such move from {from} for these topics")?
        }
        (true, true) => writeln!(out, "dry run: {to} would follow {from} again in {count}")?,
        (true, false) => writeln!(out, "UNDONE: {to} follows {from} again in {count}")?,
    }
    Ok(Health::Healthy)
}
