//! The faults, one after the other, each under traffic that is let through for it.
//!
//! A fault waits for its own condition and never for a time, so that it happens on any machine.

mod bookies;

use std::ops::Range;
use std::time::Duration;

use georepl::cursor::Offset;
use georepl::replicator::{Accounting, Reason, ReleaseOrder, State};
use serde::Serialize;

use super::east::East;
use super::ledgers;
use super::pipeline::{Pipeline, PipelineError, STALL, Stalled};
use super::wire::{Refused, Repeat};

/// What was done, and how it was survived.
#[derive(Debug, Serialize)]
pub(crate) struct Survived {
    pub(crate) fault: String,
    pub(crate) rewinds: u64,
    /// Without those that the watermark of the next session answered for.
    pub(crate) sent_again: u64,
    pub(crate) refused: Refused,
    /// Of the topic's ledgers in both regions, from their metadata.
    pub(crate) ensemble_changes: u64,
}

/// What the faults of a script are done to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The topic's connection and its replicator.
    Topic,
    /// Those, and the bookies of west, which it shares with all other topics.
    Region,
}

/// The faults in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    CutLink,
    RefuseHead,
    LateReceipts,
    StopWhileWaiting,
    RepeatSends,
    CutLinkAgain,
    HangBookie,
    KillBookie,
}

impl Fault {
    const ALL: [Self; 8] = [
        Self::CutLink,
        Self::RefuseHead,
        Self::LateReceipts,
        Self::StopWhileWaiting,
        Self::RepeatSends,
        Self::CutLinkAgain,
        Self::HangBookie,
        Self::KillBookie,
    ];

    fn is_in(self, scope: Scope, east: &East) -> bool {
        match self {
            Self::CutLink | Self::RefuseHead | Self::LateReceipts | Self::StopWhileWaiting => true,
            // They try a region's rules on what the network repeats; a connection to a broker repeats nothing.
            Self::RepeatSends | Self::CutLinkAgain => east.region().is_some(),
            Self::HangBookie | Self::KillBookie => scope == Scope::Region,
        }
    }
}

/// Fewer messages in a topic leave too little traffic for each fault.
pub(crate) const MESSAGES_MIN: u64 = 10 * SEGMENTS;

/// Traffic before the faults, and for each of them. A topic that is spared some of them has their
/// traffic at its end.
const SEGMENTS: u64 = Fault::ALL.len() as u64 + 1;

/// Lets the traffic through piece by piece, with a fault in each.
pub(crate) async fn run(
    pipeline: &Pipeline,
    seed: u64,
    scope: Scope,
) -> Result<Vec<Survived>, PipelineError> {
    let mut segments = segments(pipeline.messages, seed).into_iter();
    let warm_up = segments.next().expect("there is a segment before the faults");
    pipeline.let_through(warm_up.end);
    // The rewind of the start belongs to no fault.
    let begun = || pipeline.cursor.mark_delete_offset() > Offset::ZERO;
    until(pipeline, "the first acknowledgement", begun).await?;
    let mut survived = Vec::new();
    let faults = Fault::ALL.into_iter().filter(|fault| fault.is_in(scope, &pipeline.regions.east));
    for (fault, traffic) in faults.zip(segments) {
        let before = Counts::of(pipeline).await?;
        let fault = inject(pipeline, fault, traffic).await?;
        let end = pipeline.west.ledger().end();
        let acknowledged = || pipeline.cursor.mark_delete_offset() >= end;
        until(pipeline, "the backlog to drain after a fault", acknowledged).await?;
        let after = Counts::of(pipeline).await?;
        survived.push(Survived::new(fault, &before, &after));
        let name = pipeline.topic.rsplit('/').next().unwrap_or_default();
        let last = survived.last().expect("it was just pushed");
        pipeline.display.line(&format!("{name}: {last}"));
    }
    Ok(survived)
}

async fn inject(
    pipeline: &Pipeline,
    fault: Fault,
    traffic: Range<u64>,
) -> Result<String, PipelineError> {
    let through = traffic.end;
    Ok(match fault {
        Fault::CutLink => cut_link(pipeline, through).await?,
        Fault::RefuseHead => refuse_head(pipeline, through).await?,
        Fault::LateReceipts => late_receipts(pipeline, traffic).await?,
        Fault::StopWhileWaiting => stop_while_waiting(pipeline, traffic).await?,
        Fault::RepeatSends => repeat_sends(pipeline, through).await?,
        Fault::CutLinkAgain => cut_link_again(pipeline, through).await?,
        Fault::KillBookie => bookies::kill(pipeline, traffic).await?,
        Fault::HangBookie => bookies::hang(pipeline, traffic).await?,
    })
}

async fn cut_link(pipeline: &Pipeline, through: u64) -> Result<String, Stalled> {
    let lost = cut(pipeline, through).await?;
    Ok(format!("dropped the connection with {lost} receipts in flight"))
}

/// Receipts are held back first, so that some are certainly lost with the connection.
async fn cut(pipeline: &Pipeline, through: u64) -> Result<u64, Stalled> {
    let before = pipeline.faults.counts();
    pipeline.faults.hold_receipts();
    pipeline.let_through(through);
    let held = pipeline.faults.until(|counts| counts.receipts_held > before.receipts_held);
    within(pipeline, "receipts in flight", held).await?;
    pipeline.linger(WATCHED_FAULT_TIME).await;
    pipeline.faults.cut_link();
    pipeline.faults.release_receipts(ReleaseOrder::Given);
    Ok(pipeline.faults.counts().receipts_lost - before.receipts_lost)
}

/// The window is empty first, so that what is sent next is its head.
async fn refuse_head(pipeline: &Pipeline, through: u64) -> Result<String, Stalled> {
    drained(pipeline).await?;
    let before = pipeline.faults.counts().entries_refused;
    pipeline.faults.refuse_next(1);
    pipeline.let_through(through);
    let refused = pipeline.faults.until(|counts| counts.entries_refused > before);
    within(pipeline, "a refusal", refused).await?;
    Ok("rejected the first entry in flight".to_owned())
}

async fn late_receipts(pipeline: &Pipeline, traffic: Range<u64>) -> Result<String, Stalled> {
    drained(pipeline).await?;
    let before = pipeline.faults.counts().receipts_held;
    pipeline.faults.hold_receipts();
    let some = (traffic.end - traffic.start).min(LATE_RECEIPTS);
    pipeline.let_through(traffic.end);
    let held = pipeline.faults.until(|counts| counts.receipts_held >= before + some);
    let held = within(pipeline, "receipts to hold back", held).await?.receipts_held - before;
    pipeline.faults.release_receipts(ReleaseOrder::Reversed);
    Ok(format!("delayed at least {held} receipts and delivered them in reverse order"))
}

/// The publisher has paused at the end of its segment, so the read really waits.
async fn stop_while_waiting(pipeline: &Pipeline, traffic: Range<u64>) -> Result<String, Stalled> {
    drained(pipeline).await?;
    let waiting = || pipeline.replicator.why().reason == Reason::WaitingForEntries;
    until(pipeline, "a waiting read", waiting).await?;
    let mut state = pipeline.replicator.watch();
    pipeline.replicator.stop();
    let stopped = state.wait_for(|state| *state == State::Stopped);
    within(pipeline, "the stop", stopped).await?.expect("the replicator outlives its pipeline");
    // Entries come while it is stopped, as they would have woken the read.
    pipeline.let_through(traffic.end);
    let more = || pipeline.west.ledger().end().get() > traffic.start;
    until(pipeline, "entries while it is stopped", more).await?;
    pipeline.linger(WATCHED_FAULT_TIME).await;
    pipeline.replicator.start();
    Ok("stopped the replicator while a read was waiting, and started it again".to_owned())
}

/// The network delivers a batch twice.
async fn repeat_sends(pipeline: &Pipeline, through: u64) -> Result<String, Stalled> {
    let before = pipeline.wire.refused().duplicates;
    pipeline.wire.repeat_next(Repeat::AtOnce);
    pipeline.let_through(through);
    let refused = pipeline.wire.until(|refused| refused.duplicates > before);
    within(pipeline, "duplicates that east refuses", refused).await?;
    Ok("delivered a batch of sends twice".to_owned())
}

/// The window is empty first, so that something is sent before the link is cut.
async fn cut_link_again(pipeline: &Pipeline, through: u64) -> Result<String, Stalled> {
    drained(pipeline).await?;
    let (opens, late) = (pipeline.faults.counts().opens_failed, pipeline.wire.refused().late);
    pipeline.wire.repeat_next(Repeat::InNextSession);
    pipeline.faults.fail_opens(1);
    let lost = cut(pipeline, through).await?;
    let reopened = pipeline.faults.until(|counts| counts.opens_failed > opens);
    within(pipeline, "the attempt to connect that fails", reopened).await?;
    let refused = pipeline.wire.until(|refused| refused.late > late);
    within(pipeline, "late sends that east refuses", refused).await?;
    Ok(format!(
        "dropped the connection with {lost} receipts in flight, failed an attempt to reconnect, and \
         delivered old sends once the new session was open"
    ))
}

/// Everything that may be published by now is published and acknowledged.
pub(crate) async fn drained(pipeline: &Pipeline) -> Result<(), Stalled> {
    let allowed = pipeline.allowed();
    let done = || pipeline.cursor.mark_delete_offset().get() >= allowed;
    until(pipeline, "an empty backlog", done).await
}

/// What a fault may move.
struct Counts {
    accounting: Accounting,
    refused: Refused,
    ensemble_changes: u64,
}

impl Counts {
    async fn of(pipeline: &Pipeline) -> Result<Self, PipelineError> {
        let ensemble_changes =
            ledgers::ensemble_changes(&pipeline.regions, &pipeline.topic).await?;
        let (accounting, refused) = (pipeline.replicator.accounting(), pipeline.wire.refused());
        Ok(Self { accounting, refused, ensemble_changes })
    }
}

impl Survived {
    fn new(fault: String, before: &Counts, after: &Counts) -> Self {
        Self {
            fault,
            rewinds: after.accounting.rewinds - before.accounting.rewinds,
            sent_again: after.accounting.sent_again - before.accounting.sent_again,
            refused: Refused {
                duplicates: after.refused.duplicates - before.refused.duplicates,
                late: after.refused.late - before.refused.late,
            },
            ensemble_changes: after.ensemble_changes - before.ensemble_changes,
        }
    }
}

impl std::fmt::Display for Survived {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { fault, rewinds, sent_again, refused, ensemble_changes } = self;
        let Refused { duplicates, late } = refused;
        write!(f, "{fault}; recovered: rewinds {rewinds}, sent again {sent_again}")?;
        if *duplicates > 0 {
            write!(f, ", {duplicates} duplicates rejected by east")?;
        }
        if *late > 0 {
            write!(f, ", {late} late sends rejected by east")?;
        }
        if *ensemble_changes > 0 {
            write!(f, ", ensemble changes {ensemble_changes}")?;
        }
        Ok(())
    }
}

/// Cuts `messages` into segments of random, similar sizes, none of them empty.
fn segments(messages: u64, seed: u64) -> Vec<Range<u64>> {
    let mut random = fastrand::Rng::with_seed(seed);
    let equal = messages / SEGMENTS;
    let shift = equal / 4;
    let mut begin = 0;
    let mut segment = |n| {
        let jitter = if n == SEGMENTS { 0 } else { random.u64(0..=shift) };
        let end = if n == SEGMENTS { messages } else { n * equal + jitter };
        let segment = begin..end;
        begin = end;
        segment
    };
    (1..=SEGMENTS).map(&mut segment).collect()
}

/// Polls a condition.
async fn until(
    pipeline: &Pipeline,
    what: &'static str,
    condition: impl Fn() -> bool,
) -> Result<(), Stalled> {
    // Counted in polls, because a process that was stopped and continued has waited for nothing.
    let (mut last, mut waited) = (pipeline.progress(), Duration::ZERO);
    while !condition() {
        let progress = pipeline.progress();
        if progress != last {
            (last, waited) = (progress, Duration::ZERO);
        } else if waited > STALL {
            return Err(stalled(pipeline, what));
        }
        tokio::time::sleep(POLL).await;
        waited += POLL;
    }
    Ok(())
}

async fn within<T>(
    pipeline: &Pipeline,
    what: &'static str,
    future: impl Future<Output = T>,
) -> Result<T, Stalled> {
    let timeout = async {
        for _ in 0..STALL.as_secs() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        result = future => Ok(result),
        () = timeout => Err(stalled(pipeline, what)),
    }
}

fn stalled(pipeline: &Pipeline, what: &'static str) -> Stalled {
    Stalled { topic: pipeline.topic.clone(), what, why: pipeline.replicator.why().to_string() }
}

/// Enough to be out of order, and few enough for the window even at the largest message.
const LATE_RECEIPTS: u64 = 2;
/// Long enough for the status page to show the backlog.
const WATCHED_FAULT_TIME: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_cover_all_messages_and_move_with_the_seed() {
        for messages in MESSAGES_MIN..MESSAGES_MIN + 100 {
            let segments = segments(messages, messages);
            assert_eq!(segments.len() as u64, SEGMENTS);
            assert!(segments.windows(2).all(|pair| pair[0].end == pair[1].start));
            assert!(segments.iter().all(|segment| segment.start < segment.end));
            assert_eq!((segments[0].start, segments.last().unwrap().end), (0, messages));
        }
        assert_eq!(segments(10_000, 1), segments(10_000, 1));
        assert_ne!(segments(10_000, 1), segments(10_000, 2));
    }
}
