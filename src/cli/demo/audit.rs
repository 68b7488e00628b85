//! Compares both regions' stored entries with the code of `georepl verify`.
//!
//! The audit trusts no counter of the run. It reads every entry again, and also checks that the
//! source has every message that the demo published.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use georepl::Region;
use georepl::cursor::Position;
use georepl::replicator::message::{Frame, FrameError};
use georepl::replicator::verify::{
    Item, Scan, Stored, VerifyError, compare, copies, originals, scan_topic,
};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::east::East;

/// Only this many problems are described. All are counted.
const FINDINGS_MAX: usize = 20;
/// Longer lags count as this one, an hour.
const LAG_MS_MAX: u64 = 3_600_000;

/// What was found in one topic.
#[derive(Debug, Serialize)]
pub(crate) struct Audit {
    /// Entries at the source.
    pub(crate) entries: u64,
    /// Their payload.
    pub(crate) bytes: u64,
    /// Over the number and the payload's digest of each message at the source, in order.
    pub(crate) source_sha256: String,
    /// The same at the target.
    pub(crate) target_sha256: String,
    pub(crate) target_read_from: &'static str,
    /// Between the two brokers' timestamps; none where a broker writes none, as Pulsar by default.
    pub(crate) lag_p50_ms: Option<u64>,
    pub(crate) lag_p99_ms: Option<u64>,
    /// Entries after mark-delete, by the entries read.
    pub(crate) backlog: u64,
    /// Entries up to mark-delete that are missing at the target.
    pub(crate) ack_holes: u64,
    pub(crate) missing: u64,
    pub(crate) repeated: u64,
    pub(crate) out_of_order: u64,
    pub(crate) unreadable: u64,
    /// At the target and not at the source.
    pub(crate) foreign: u64,
    /// Describes the first problems.
    pub(crate) findings: Vec<String>,
}

impl Audit {
    /// Audits a topic that is closed in both regions. `published` messages, numbered from 0, must
    /// be at the source; `mark_delete` is its cursor's.
    pub(crate) async fn run(
        source: &Region,
        target: &East,
        topic: &str,
        published: u64,
        mark_delete: Option<Position>,
    ) -> Result<Self, VerifyError> {
        let (west, east) = (source.name(), target.name());
        let (from, source_tally) = Tally::of(scan(source, topic).await?, mark_delete);
        let to = match target {
            East::Region(region) => scan(region, topic).await?,
            East::Pulsar { remote, .. } => remote.scan(topic).await?,
        };
        let (to, target_tally) = Tally::of(to, None);
        let mut lags = Histogram::<u64>::new_with_bounds(1, LAG_MS_MAX, 3)
            .expect("the bounds are valid for three digits");
        let (from, to) = (originals(from, east.clone(), mark_delete), copies(to, west.clone()));
        let report = compare(from, None, to, |original, copy| {
            if let (Some(here), Some(there)) = (original.stored_ms, copy.stored_ms) {
                lags.saturating_record(there.saturating_sub(here));
            }
        });
        let report = report.await?;

        let (mut from, to) = (source_tally.lock(), target_tally.lock());
        from.expect(published);
        let mut findings: Vec<_> =
            report.findings.iter().map(|it| it.describe(west, east)).collect();
        for Range { start, end } in &from.gaps {
            findings.push(format!("messages {start} to {} are missing in {west}", end - 1));
        }
        if from.repeated > 0 {
            findings.push(format!("{} messages are repeated in {west}", from.repeated));
        }
        if let Some(last) = from.last.filter(|_| from.backlog > 0) {
            let mark_delete = mark_delete.map_or_else(|| "none".into(), |at| at.to_string());
            findings.push(format!(
                "unacknowledged: mark-delete is {mark_delete}, the last entry {last}"
            ));
        }
        findings.truncate(FINDINGS_MAX);
        // The demo trims nothing, so an entry that looks trimmed is lost.
        let ack_holes = report.missing + report.trimmed_at_remote;
        let lag = |quantile| (!lags.is_empty()).then(|| lags.value_at_quantile(quantile));
        Ok(Self {
            entries: from.entries,
            bytes: from.bytes,
            source_sha256: from.sha256(),
            target_sha256: to.sha256(),
            target_read_from: target.region().map_or("broker", |_| "bookies"),
            lag_p50_ms: lag(0.5),
            lag_p99_ms: lag(0.99),
            backlog: from.backlog,
            ack_holes,
            missing: ack_holes + report.backlog + report.different + from.missing,
            repeated: report.repeated + from.repeated,
            out_of_order: report.reordered,
            unreadable: report.unreadable,
            foreign: to.entries.saturating_sub(report.matched + report.reordered + report.repeated),
            findings,
        })
    }

    /// Nothing missing, repeated, out of order or unacknowledged.
    pub(crate) fn passed(&self) -> bool {
        let Self {
            missing, repeated, out_of_order, unreadable, foreign, backlog, ack_holes, ..
        } = *self;
        [missing, repeated, out_of_order, unreadable, foreign, backlog, ack_holes]
            .iter()
            .all(|n| *n == 0)
            && self.source_sha256 == self.target_sha256
    }
}

async fn scan(region: &Region, topic: &str) -> Result<Scan<Stored>, VerifyError> {
    let topic = region.inspect(topic).await.map_err(VerifyError::failed)?;
    Ok(topic.map_or_else(|| stream::empty().boxed(), scan_topic))
}

/// The totals of one side, and the irregularities in its message numbers.
#[derive(Default)]
struct Tally {
    entries: u64,
    bytes: u64,
    backlog: u64,
    last: Option<Position>,
    sequence: Sha256,
    next_number: u64,
    missing: u64,
    repeated: u64,
    /// The first ranges of missing numbers.
    gaps: Vec<Range<u64>>,
}

impl Tally {
    /// Counts a scan's entries as they pass.
    fn of(scan: Scan<Stored>, mark_delete: Option<Position>) -> (Scan<Stored>, Arc<Mutex<Self>>) {
        let tally = Arc::new(Mutex::new(Self::default()));
        let counting = tally.clone();
        let scan = scan.inspect_ok(move |batch| {
            for item in batch {
                if let Item::Entry(entry) = item {
                    // The comparison reports unreadable entries.
                    let _ = counting.lock().add(entry, mark_delete);
                }
            }
        });
        (scan.boxed(), tally)
    }

    fn add(&mut self, entry: &Stored, mark_delete: Option<Position>) -> Result<(), FrameError> {
        let frame = Frame::parse(entry.1.clone())?;
        frame.verify()?;
        let (number, payload) = (frame.metadata()?.sequence_id, frame.payload());
        self.entries += 1;
        self.bytes += payload.len() as u64;
        self.last = Some(entry.0);
        self.backlog += u64::from(self.last > mark_delete);
        self.sequence.update(number.to_be_bytes());
        self.sequence.update(Sha256::digest(payload));
        self.repeated += u64::from(number < self.next_number);
        self.expect(number);
        self.next_number = self.next_number.max(number.saturating_add(1));
        Ok(())
    }

    /// Records the numbers before `number` that have not been seen.
    fn expect(&mut self, number: u64) {
        if self.next_number < number && self.gaps.len() < FINDINGS_MAX {
            self.gaps.push(self.next_number..number);
        }
        self.missing += number.saturating_sub(self.next_number);
    }

    fn sha256(&self) -> String {
        self.sequence.clone().finalize().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

#[cfg(test)]
mod tests;
