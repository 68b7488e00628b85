//! Topics on their way to remotes: why they do not move, and moving their cursors by hand.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use georepl::cursor::{ManagedCursor, ManagedLedger, Offset, Position, Progress, StartAt};
use georepl::replicator::{Change, Reason, Replicator, StopReason, Wake, Why};
use georepl::storage::EntryId;
use serde_json::json;

use super::Host;
use super::gone::{gone, lost, told};
use super::lanes::Claimed;
use super::protocol::{Consent, Link, Move, Moved, Run};
use super::quarantine;
use super::request::HowFar;
use super::stops::{self, Stop};
use super::topics::guard;
use crate::control::failure::{Exit, Failure};

/// The cursor of a topic for a remote has Pulsar's name.
fn cursor_name(remote: &str) -> String {
    format!("{CURSOR_PREFIX}{remote}")
}

/// The remote whose cursor this is; none for other cursors.
pub(super) fn remote_of(cursor: &str) -> Option<&str> {
    cursor.strip_prefix(CURSOR_PREFIX)
}

const CURSOR_PREFIX: &str = "pulsar.repl.";

/// Why each of these topics, or all, does not get on to its remotes.
pub(super) async fn why(
    host: &Arc<Host>,
    topics: Vec<String>,
    how_far: &HowFar,
) -> Result<Vec<Link>, Failure> {
    let topics = chosen(host, topics).await?;
    Ok(of_each(topics, how_far, |name| links(host, name)).await.into_iter().flatten().collect())
}

async fn links(host: &Host, name: String) -> Vec<Link> {
    let topic = match host.inspect(&name).await {
        Ok(topic) => topic,
        Err(failure) => return vec![unknown(name, None, failure)],
    };
    let mut links = Vec::new();
    let cursors = topic.cursors();
    // One that was never reached has no cursor yet.
    let noted = Stop::remotes(&topic).await;
    let remotes = cursors.iter().filter_map(|cursor| remote_of(cursor));
    for remote in remotes.chain(noted.iter().map(String::as_str)).collect::<BTreeSet<_>>() {
        let link = match cursors.contains(&cursor_name(remote)) {
            true => link(host, &topic, remote).await,
            false => Ok(never_reached(host, &topic, remote).await),
        };
        let failed = |failure| unknown(name.clone(), Some(remote.to_owned()), failure);
        links.push(link.unwrap_or_else(failed));
    }
    links
}

/// What cannot be told, and why. The others are told all the same.
fn unknown(topic: String, remote: Option<String>, failure: Failure) -> Link {
    Link {
        topic,
        remote,
        backlog: None,
        reason: "not-opened".to_owned(),
        since_seconds: 0.0,
        why: failure.message,
        stuck: true,
        stopped: None,
        quarantine: None,
    }
}

/// The topics that were named, or all.
pub(super) async fn chosen(host: &Host, topics: Vec<String>) -> Result<Vec<String>, Failure> {
    match topics.is_empty() {
        true => host.region.topics().await.map_err(Failure::failed),
        false => Ok(topics),
    }
}

/// Asks something of each topic, in their order. Some are asked at once, so that one that takes long holds up no more
/// than its place, and those that have to be opened share the syncs of the disk.
pub(super) async fn of_each<F: Future>(
    topics: Vec<String>,
    how_far: &HowFar,
    ask: impl Fn(String) -> F,
) -> Vec<F::Output> {
    let of = topics.len();
    let asked = topics.into_iter().enumerate();
    let asked = asked.map(|(place, topic)| ask(topic).map(move |told| (place, told)));
    let mut asked = stream::iter(asked).buffer_unordered(AT_ONCE);
    let mut told = Vec::with_capacity(of);
    while let Some(one) = asked.next().await {
        told.push(one);
        how_far.send_replace(json!({ "looked_at": told.len(), "of": of }));
    }
    told.sort_unstable_by_key(|(place, _)| *place);
    told.into_iter().map(|(_, told)| told).collect()
}

/// Topics that are asked at once.
const AT_ONCE: usize = 32;

async fn link(host: &Host, topic: &ManagedLedger, remote: &str) -> Result<Link, Failure> {
    let name = topic.name().to_owned();
    let running = host.lanes.running(&name, remote);
    let cursor = inspect_cursor(topic, remote).await?;
    let lost = lost(&cursor);
    let Some(replicator) = running else {
        let link = not_running(host, topic, remote, cursor.backlog(), lost).await;
        let quarantine = quarantine::summary(host, &name, remote, &cursor.progress().kept);
        return Ok(Link { quarantine, why: told(link.why, &cursor), ..link });
    };
    let why = replicator.why();
    let stuck = needs_operator(&why) || is_full(&why) || lost.is_some();
    let words = with_lost(in_words(&why), lost);
    Ok(Link {
        quarantine: quarantine::summary(host, &name, remote, &replicator.quarantine()),
        topic: name,
        remote: Some(remote.to_owned()),
        backlog: Some(why.backlog),
        reason: why.reason.name().to_owned(),
        since_seconds: why.since.as_secs_f64(),
        stuck,
        why: told(words, &cursor),
        stopped: None,
    })
}

/// What is said, and what the remote has lost unless that says it.
fn with_lost(said: String, lost: Option<String>) -> String {
    match lost {
        Some(lost) if !said.contains(&lost) => format!("{said}; {lost}"),
        _ => said,
    }
}

/// A remote that did not open when the topic was to be replicated to it, and has no cursor.
async fn never_reached(host: &Host, topic: &ManagedLedger, remote: &str) -> Link {
    let (ledger, name) = (topic, topic.name());
    let backlog = ledger.end().since(ledger.start());
    let link = not_running(host, topic, remote, backlog, None).await;
    let from = host.location();
    let forget = format!("georepl clear {name} --remote {remote} --region {from} --yes");
    Link { why: format!("{}, or forget that with {forget}", link.why), ..link }
}

async fn not_running(
    host: &Host,
    topic: &ManagedLedger,
    remote: &str,
    backlog: u64,
    lost: Option<String>,
) -> Link {
    let name = topic.name().to_owned();
    let stop = Stop::last(topic, remote).await;
    let ago = stop.as_ref().map(Stop::ago).unwrap_or_default();
    let last = stop.as_ref().map_or_else(String::new, |Stop { why, .. }| {
        format!("; the last one stopped {} ago and said: {why}", stops::in_words(ago))
    });
    let is_lossy = lost.is_some();
    let last = with_lost(last, lost);
    let from = host.location();
    let entries = if backlog == 1 { "entry" } else { "entries" };
    let why = format!(
        "{backlog} {entries} behind: no replicator runs{last}; start georepl replicate --from {from} \
         --to <place of {remote}> {name}"
    );
    Link {
        quarantine: None,
        topic: name,
        remote: Some(remote.to_owned()),
        backlog: Some(backlog),
        reason: "not-running".to_owned(),
        since_seconds: ago.as_secs_f64(),
        // What either side has lost shows without a backlog as well.
        stuck: backlog > 0 || stop.is_some() || is_lossy,
        why,
        stopped: stop.map(|stop| stop.why),
    }
}

/// Why a topic does not get on to a remote until somebody acts, if that is so: what the replicator says that runs, or what
/// the last one said, or what the cursor knows of the remote.
pub(super) async fn stuck(host: &Host, cursor: &ManagedCursor, remote: &str) -> Option<String> {
    let ledger = cursor.ledger();
    let said = match host.lanes.running(ledger.name(), remote) {
        Some(replicator) => {
            let why = replicator.why();
            (needs_operator(&why) || is_full(&why)).then(|| why.reason.to_string())
        }
        None => Stop::last(ledger, remote).await.map(|stop| stop.why),
    };
    match said {
        Some(said) => Some(with_lost(said, lost(cursor))),
        None => lost(cursor),
    }
}

/// Why a topic does not get on, and where to look if it is the remote that takes no more.
pub(super) fn in_words(why: &Why) -> String {
    match is_full(why) {
        true => format!(
            "{why}; if the remote is a region, its georepl status shows which cursors of its topic have a backlog"
        ),
        false => why.to_string(),
    }
}

/// Whether somebody has to act at the remote, who reads there or gives it room.
fn is_full(why: &Why) -> bool {
    matches!(why.reason, Reason::RemoteNotWritable { .. })
}

/// Whether somebody has to act. What a remote or a source has lost shows without a backlog as well.
pub(super) fn needs_operator(why: &Why) -> bool {
    let meant = matches!(
        &why.reason,
        Reason::Stopped(reason) if reason.may_restart() || *reason == StopReason::Drained
    );
    why.wake == Wake::Operator && (why.backlog > 0 || !meant)
}

pub(super) async fn open_cursor(
    ledger: &ManagedLedger,
    remote: &str,
) -> Result<Arc<ManagedCursor>, Failure> {
    let cursor = ManagedCursor::open(ledger, &cursor_name(remote), StartAt::Earliest).await;
    cursor.map_err(Failure::failed)
}

async fn inspect_cursor(
    ledger: &ManagedLedger,
    remote: &str,
) -> Result<Arc<ManagedCursor>, Failure> {
    ManagedCursor::inspect(ledger, &cursor_name(remote)).await.map_err(Failure::failed)
}

/// The cursor of a topic for a remote that it was replicated to before.
pub(super) async fn existing_cursor(
    host: &Host,
    topic: &str,
    remote: &str,
    run: Run,
) -> Result<Arc<ManagedCursor>, Failure> {
    let log = host.ledger(topic, run).await?;
    if !log.cursors().contains(&cursor_name(remote)) {
        let message = format!("{topic} was never replicated to {remote}; see georepl status");
        return Err(Failure::failed(message));
    }
    match run {
        Run::Real => open_cursor(&log, remote).await,
        Run::Dry => inspect_cursor(&log, remote).await,
    }
}

/// Moves the cursor of a remote, or says what that would do.
pub(super) async fn moved(
    host: &Arc<Host>,
    name: String,
    remote: String,
    how: Move,
    run: Run,
    consent: Consent,
) -> Result<Moved, Failure> {
    // Before the cursor is opened, so that it is not one that is just being closed.
    let claimed = host.lanes.claim(&name, &remote)?;
    let cursor = match existing_cursor(host, &name, &remote, run).await {
        Err(failure) if how == Move::Clear => {
            let forgotten = forget(host, &name, &remote, run, consent).await?;
            return forgotten.map(|report| Moved { topic: name, remote, ..report }).ok_or(failure);
        }
        cursor => cursor?,
    };
    let under_way = match &claimed {
        Claimed::Running(replicator) => replicator.accounting().open,
        Claimed::Free(_) => 0,
    };
    let mut report = plan(&cursor, how, under_way)?;
    if run == Run::Real {
        guard_move(&report, consent)?;
        match &claimed {
            Claimed::Running(replicator) => order(replicator, how).await?,
            Claimed::Free(_) => {
                carry_out(&cursor, how).await?;
                // Somebody has decided about it. What the two sides disagree about is not decided by passing over entries.
                if matches!(how, Move::Seek(_)) || !disagrees(&cursor.progress()) {
                    stops::note(cursor.ledger(), &remote, None).await;
                }
            }
        }
        report.done = true;
        report.backlog = cursor.backlog();
        let Moved { passed_over, sent_again, given_up, .. } = report;
        tracing::warn!(
            topic = name,
            remote,
            passed_over,
            sent_again,
            given_up,
            "the cursor was moved by hand"
        );
    }
    Ok(Moved { topic: name, remote, ..report })
}

/// Forgets that a remote was never reached. None if that is not so.
async fn forget(
    host: &Host,
    name: &str,
    remote: &str,
    run: Run,
    consent: Consent,
) -> Result<Option<Moved>, Failure> {
    let ledger = &host.ledger(name, run).await?;
    let has_cursor = ledger.cursors().contains(&cursor_name(remote));
    if has_cursor || Stop::last(ledger, remote).await.is_none() {
        return Ok(None);
    }
    if run == Run::Real {
        guard(consent, || format!("{name} would not be said to wait for {remote} any more"))?;
        stops::note(ledger, remote, None).await;
    }
    Ok(Some(Moved { done: run == Run::Real, ..Moved::default() }))
}

/// What a move would do, while so many entries from mark-delete on are under way.
fn plan(cursor: &ManagedCursor, how: Move, under_way: u64) -> Result<Moved, Failure> {
    let (ledger, mark_delete) = (cursor.ledger(), cursor.mark_delete_offset());
    let (end, backlog) = (ledger.end(), cursor.backlog());
    let nothing = Moved::default();
    Ok(match how {
        Move::Skip(entries) => {
            let passed_over = entries.min(backlog);
            Moved { passed_over, backlog: backlog - passed_over, ..nothing }
        }
        Move::Clear => Moved { passed_over: backlog, ..nothing },
        Move::Seek(to) => {
            let to = match to.at() {
                StartAt::Earliest => ledger.start(),
                StartAt::Latest => end,
                StartAt::Position(at) => offset_of(ledger, at)?,
            };
            Moved {
                // Single entries that are acknowledged further on count as passed over, which is at most too many.
                passed_over: to.since(mark_delete).min(backlog),
                sent_again: mark_delete.since(to),
                // The incarnation that begins takes none of them for a duplicate.
                may_repeat: mark_delete.plus(under_way).min(end).since(to.max(mark_delete)),
                // Whoever seeks answers what the remote has lost.
                given_up: given_up(cursor, to.min(mark_delete)),
                gone: gone(cursor),
                backlog: end.since(to),
                ..nothing
            }
        }
    })
}

/// The entries before a place that the remote had confirmed and has lost; at most too many.
fn given_up(cursor: &ManagedCursor, to: Offset) -> u64 {
    let Progress { loss: Some(loss), last_published: Some(last), .. } = cursor.progress() else {
        return 0;
    };
    let ledger = cursor.ledger();
    let behind = |at| ledger.offset_of(at).map(|offset| offset.plus(1));
    // The positions of two incarnations tell nothing of each other.
    let left = loss.left.filter(|left| left.incarnation == last.incarnation);
    let whole = left.and_then(|left| behind(left.position)).unwrap_or_else(|| ledger.start());
    let confirmed = behind(last.position).map_or(to, |confirmed| confirmed.min(to));
    confirmed.since(whole)
}

/// Whether a remote was found to hold what does not agree with the cursor: what begins then is a later incarnation, and until
/// then it stays so, or until a side is restored.
fn disagrees(progress: &Progress) -> bool {
    progress.newest_incarnation > progress.incarnation
}

/// Where an entry is, or where the one is that follows the entry before it: in another ledger it has another number.
pub(super) fn offset_of(ledger: &ManagedLedger, at: Position) -> Result<Offset, Failure> {
    let behind = |entry| Some(ledger.offset_of(Position::new(at.ledger, EntryId(entry)))?.plus(1));
    let before = at.entry.get().checked_sub(1);
    ledger.offset_of(at).or_else(|| before.and_then(behind)).ok_or_else(|| {
        let first = ledger.position_of(ledger.start()).filter(|_| ledger.is_trimmed(at));
        let deleted = first.map_or_else(String::new, |first| {
            format!(" any more; the first that it still has is {first}")
        });
        Failure::new(Exit::Usage, format!("topic {} has no entry {at}{deleted}", ledger.name()))
    })
}

/// Refuses what would repeat or lose something, unless it is meant.
fn guard_move(report: &Moved, consent: Consent) -> Result<(), Failure> {
    let counted = [
        (report.passed_over, "would not be replicated"),
        (report.sent_again, "would be sent again"),
        (report.may_repeat, "that are under way may arrive twice"),
        (report.given_up, "that the remote has lost would not be sent again"),
    ];
    let counted = counted.into_iter().filter(|(entries, _)| *entries > 0);
    let counted = counted.map(|(entries, what)| format!("{entries} entries {what}"));
    let costs: Vec<_> = counted.chain(report.gone.clone()).collect();
    if costs.is_empty() { Ok(()) } else { guard(consent, || costs.join("; ")) }
}

/// Lets the replicator that runs do it.
async fn order(replicator: &Replicator, how: Move) -> Result<(), Failure> {
    match how {
        Move::Skip(entries) => replicator.skip(entries).await,
        Move::Clear => replicator.clear().await,
        Move::Seek(to) => replicator.seek(to.at()).await,
    }
    .map(drop)
    .map_err(Failure::failed)
}

/// Does it where no replicator runs.
async fn carry_out(cursor: &ManagedCursor, how: Move) -> Result<(), Failure> {
    match how {
        Move::Skip(entries) => cursor.skip(entries).await.map(drop),
        Move::Clear => cursor.clear_backlog().await.map(drop),
        Move::Seek(to) => {
            let to = to.at();
            // Positions that are sent again must not be taken for duplicates.
            let seek = Change::seek(to, &cursor.progress());
            cursor.reset(to, |progress| seek.apply(progress)).await.map(drop)
        }
    }
    .map_err(Failure::failed)
}

#[cfg(test)]
mod tests {
    use georepl::Region;
    use georepl::replicator::EmbeddedTopics;
    use tokio::sync::Notify;

    use super::super::protocol::Start;
    use super::*;

    #[tokio::test]
    async fn seek_counts_what_is_under_way_behind_its_place() {
        let region = Region::builder().in_memory();
        let topic = region.topic("persistent://public/default/orders").await.unwrap();
        let ledger = topic.ledger();
        let mut positions = Vec::new();
        for entry in ["one", "two", "three"] {
            positions.push(ledger.append(entry.into()).await.unwrap());
        }
        let cursor = open_cursor(ledger, "east").await.unwrap();
        cursor.mark_delete(positions[0]).await.unwrap();
        let third =
            Start::Position { ledger: positions[2].ledger.get(), entry: positions[2].entry.get() };
        for (to, under_way, may_repeat) in [
            (Start::Earliest, 0, 0),
            (Start::Earliest, 2, 2),
            (Start::Earliest, 9, 2),
            (third, 1, 0),
            (third, 2, 1),
            (Start::Latest, 2, 0),
        ] {
            let report = plan(&cursor, Move::Seek(to), under_way).unwrap();
            assert_eq!(report.may_repeat, may_repeat, "{to:?} with {under_way}");
            let guarded = report.passed_over + report.sent_again + may_repeat > 0;
            assert_eq!(guard_move(&report, Consent::Missing).is_err(), guarded, "{to:?}");
        }
    }

    #[tokio::test]
    async fn topic_that_takes_long_holds_up_nothing_but_its_own_place() {
        let names: Vec<_> = (0..5 * AT_ONCE).map(|n| n.to_string()).collect();
        let (last, asked) = (names.last().expect("there are some").clone(), Notify::new());
        let how_far = HowFar::default();
        let told = of_each(names.clone(), &how_far, async |name| {
            match &name {
                first if *first == names[0] => asked.notified().await,
                name if *name == last => asked.notify_one(),
                _ => {}
            }
            name
        });
        assert_eq!(told.now_or_never(), Some(names.clone()), "in their order");
    }
}
