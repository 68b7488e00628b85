//! Estimates the downtime. It does no I/O.

use std::time::Duration;

use georepl_replicator::pulsar::__private::ReadTimes;

use super::report::DowntimeEstimate;
use crate::finding::counted;

/// A replication stores its position about so much later.
const ANCHOR_LAG: Duration = Duration::from_secs(1);
/// The requests after the stop take about as long as so many surveys of the source.
const SURVEYS: u32 = 12;
/// The partitions that wait for a dispatch rate at the same time.
const CONCURRENT_READS: u32 = 16;

/// `survey` is the measured time of reading each partition's stats once.
pub(super) fn estimate(survey: Duration, partitions: &[ReadTimes]) -> DowntimeEstimate {
    let sum = |part: fn(&ReadTimes) -> Duration| partitions.iter().map(part).sum::<Duration>();
    let slowest = partitions.iter().map(|it| it.throttling).max().unwrap_or_default();
    let checks = format!("checking {}", counted(partitions.len(), "partition"));
    let parts = [
        (ANCHOR_LAG + survey * SURVEYS, &*checks),
        (sum(|it| it.backlogs), "receiving batched backlogs; let the consumers catch up first"),
        (sum(|it| it.table), "comparing the keys of compacted topics"),
        (
            slowest.max(sum(|it| it.throttling) / CONCURRENT_READS),
            "the source's dispatch rate, which slows the reading of batched backlogs and compacted topics",
        ),
    ];
    let (time, name) = parts.into_iter().max().unwrap_or_default();
    DowntimeEstimate {
        seconds: parts.iter().map(|(time, _)| time.as_secs_f64()).sum(),
        largest_part: name.into(),
        largest_part_seconds: time.as_secs_f64(),
    }
}
