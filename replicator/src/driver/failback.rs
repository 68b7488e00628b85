//! Collects the evidence for the [failback](crate::failback) decision of a handshake.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use georepl_cursor::{Position, Progress, StartAt};

use super::flow_control::oldest_kept_ms;
use super::{Event, Shared};
use crate::failback::{
    AtMark, Cause, Decision, Evidence, Handshake, History, Id, Recheck, Record, Request, Resync,
    Selection, has_predecessors,
};
use crate::machine::Held;
use crate::message::{Facts, Frame};
use crate::producer::{EmbeddedTopic, SessionEvents};
use crate::session::Watermark;
use crate::source::{Fetched, SourceError};
use crate::verify::{Item, scan_topic};

/// A source that is a region's topic.
#[derive(Clone, Debug)]
pub(super) struct RegionTopic {
    pub(super) topic: EmbeddedTopic,
    pub(super) instance: u64,
    /// The topic's log ID when the replicator was built.
    pub(super) log: u64,
    pub(super) ttl: Option<Duration>,
    /// Only a restart finds a directory's missing bookies again.
    pub(super) lacks_bookies: bool,
}

impl RegionTopic {
    /// Also true if the first entry cannot be read.
    pub(super) async fn was_trimmed(&self) -> bool {
        let start = self.topic.ledger().start();
        let Ok(first) = self.topic.entry_at(start).await else { return true };
        let first = first.and_then(|entry| Frame::parse(entry.payload).ok());
        start.get() > 0 || first.as_ref().is_some_and(has_predecessors)
    }
}

/// How a handshake continues.
pub(super) enum Outcome {
    /// Compare the watermark with the source's log. False if another region wrote the watermark.
    Check {
        is_same_region: bool,
    },
    Held(Held),
    Resync(Resync),
    /// The stored progress has changed, and the machine does not know it.
    Reload,
    /// No reason of the machine describes it.
    Fail(Cause),
}

impl Shared {
    pub(super) fn log_id(&self) -> u64 {
        self.region.as_ref().map_or(0, |region| region.log)
    }

    /// Whether a restore has begun to fill the topic since the replicator was built.
    pub(super) fn has_new_log(&self) -> bool {
        self.region.as_ref().is_some_and(|region| region.topic.log_id() != region.log)
    }

    /// The entries that a new session sends. `theirs` is the history in its handshake.
    pub(super) fn selection(&self, theirs: Option<Arc<History>>) -> Selection {
        let lost = self.region.as_ref().map(|region| region.topic.history().lost);
        Selection::new(&self.source.progress(), self.log_id(), theirs)
            .with_lost(lost.unwrap_or_default())
    }

    /// The error says why the handshake has to wait.
    pub(super) fn failback_request(&self) -> Result<Request, String> {
        let history = self.region.as_ref().map(|region| region.topic.history());
        if let Some(restorer) = history.as_ref().and_then(History::restoring_from) {
            return Err(format!(
                "this topic is being restored from {restorer}; wait for that restore, or run it again \
                 if it was interrupted; if it cannot be completed, delete this topic and restore it again"
            ));
        }
        let instance = self.region.as_ref().map_or(0, |region| region.instance);
        let is_acknowledged = |position| self.source.is_acknowledged(position);
        let request =
            Request::new(&self.source.progress(), (instance, self.log_id()), is_acknowledged);
        Ok(request.with_history(history.as_ref(), &self.config.remote_cluster))
    }
}

pub(super) async fn examine(
    shared: &Shared,
    events: &SessionEvents,
    (request, theirs, watermark): (&Request, Option<&History>, Option<Watermark>),
) -> Result<Outcome, SourceError> {
    let (own, progress) =
        (shared.region.as_ref().map(|it| it.topic.history()), shared.source.progress());
    let (local, remote) = (&*shared.config.local_cluster, &*shared.config.remote_cluster);
    let handshake = Handshake {
        local,
        remote,
        own: own.as_ref(),
        theirs,
        request,
        acknowledged: shared
            .region
            .as_ref()
            .and_then(|it| it.topic.position_before(shared.source.acknowledged())),
        watermark,
        progress: &progress,
    };
    let rebuilt = handshake.rebuilt_watermark().map(Held::Before);
    if !handshake.is_due() {
        if let Some((recheck, theirs)) = handshake.recheck().zip(theirs) {
            shared.source.store(&|progress| recheck.apply(progress, theirs, local)).await?;
            if matches!(recheck, Recheck::Lost { skipped: Some(_), .. }) {
                return Ok(Outcome::Reload);
            }
        }
        if let Some(watermark) = handshake.overtakes_resend()
            && let Fetched::Entry(own) = shared.source.fetch(watermark.position).await?
            && crc32c::crc32c(&own) == watermark.checksum
        {
            return Ok(Outcome::Resync(Resync::after(watermark)));
        }
        let instance = shared.region.as_ref().map_or(0, |region| region.instance);
        let is_same_region = progress.last_published.is_some()
            || !theirs.is_some_and(|theirs| theirs.knows_other_instance(local, instance));
        return Ok(rebuilt.map_or(Outcome::Check { is_same_region }, Outcome::Held));
    }
    let (cause, position) = match handshake.decide(evidence(shared, events, &handshake).await?) {
        Decision::Resync(resync) => {
            // Only these skip entries that no watermark of theirs covers.
            let skips = shared.log_id() != 0 || (own.is_some() && Record::of(&progress).forwards);
            if let Some(theirs) = theirs.filter(|_| skips) {
                let note = |progress: &mut Progress| {
                    Record::note_had(progress, theirs, local);
                    Record::note_others(progress, theirs, local, shared.log_id());
                };
                shared.source.store(&note).await?;
            }
            return Ok(Outcome::Resync(resync));
        }
        Decision::Block(cause, position) => (cause, position),
    };
    let mut blocked = progress.clone();
    Record::block(&mut blocked, cause);
    if blocked != progress {
        shared.source.store(&|progress| Record::block(progress, cause)).await?;
    }
    let held = match cause {
        Cause::TrimmedHere | Cause::HoleInRestore => Some(rebuilt.unwrap_or(Held::Through(None))),
        Cause::CannotRewind => Some(Held::Through(None)),
        Cause::TwoLogs => None,
        Cause::Unidentified => watermark.map(|it| Held::Foreign(it.position)),
        Cause::HoleInLostLog | Cause::OtherLog => position.map(Held::Foreign),
    };
    // The machine blocks only on a watermark that disagrees with its cursor.
    Ok(held
        .filter(|held| held.checked(&progress).is_err())
        .map_or(Outcome::Fail(cause), Outcome::Held))
}

async fn evidence(
    shared: &Shared,
    events: &SessionEvents,
    handshake: &Handshake<'_>,
) -> Result<Evidence, SourceError> {
    let mut evidence =
        Evidence { at_mark: AtMark::Same, unreached: None, cannot_return: false, uncounted: None };
    if let Some(Id { position, checksum, .. }) = handshake.restored_mark() {
        evidence.at_mark = match shared.source.fetch(position).await? {
            Fetched::Entry(own) if checksum.is_none_or(|it| it == crc32c::crc32c(&own)) => {
                AtMark::Same
            }
            Fetched::Lost(_) => AtMark::Same,
            Fetched::Trimmed => AtMark::Trimmed,
            Fetched::Entry(_) | Fetched::Absent => AtMark::Different,
        };
    }
    let Some(RegionTopic { topic, ttl, .. }) = &shared.region else { return Ok(evidence) };
    let ledger = topic.ledger();
    let first = topic.entry_at(ledger.start()).await.map_err(SourceError::unavailable)?;
    let first = first.and_then(|entry| Frame::parse(entry.payload).ok());
    if handshake.restored_mark().is_none() && first.as_ref().is_none_or(has_predecessors) {
        evidence.at_mark = AtMark::Trimmed;
    }
    for (log, last) in handshake.required(first.as_ref(), |position| ledger.is_trimmed(position)) {
        if !reaches(topic, events, handshake, (handshake.local, log), last).await? {
            evidence.unreached = Some(last);
        }
    }
    for (log, last) in handshake.required_to_return(first.as_ref()) {
        evidence.cannot_return |=
            !reaches(topic, events, handshake, (handshake.remote, log), last).await?;
    }
    if let Some(mut matches) = handshake.recount() {
        // An expired entry would not be sent anyway.
        let oldest_kept = ttl.map_or(0, |ttl| oldest_kept_ms(ttl, SystemTime::now()));
        let is_live = |facts: &Facts<'_>| {
            facts.frame().timestamp_ms().is_none_or(|time| u128::from(time) >= oldest_kept)
        };
        evidence.uncounted =
            find(topic, events, |facts, at| (is_live(facts) && !matches(facts, at)).then_some(at))
                .await?;
    }
    Ok(evidence)
}

/// Whether the topic has the message at `last` of an origin's log, or an earlier one.
async fn reaches(
    topic: &EmbeddedTopic,
    events: &SessionEvents,
    handshake: &Handshake<'_>,
    (origin, log): (&str, u64),
    last: Option<Position>,
) -> Result<bool, SourceError> {
    let first = find(topic, events, |facts, _| {
        let id = Id::of(facts).filter(|_| facts.replicated_from() == Some(origin))?;
        (id.log == log && !handshake.is_lost_at_origin(facts)).then_some(id.position)
    });
    Ok(first.await?.is_some_and(|first| Some(first) <= last))
}

/// Reads the topic's valid entries until `test` returns a position. The handshake does not time out meanwhile.
async fn find(
    topic: &EmbeddedTopic,
    events: &SessionEvents,
    mut test: impl FnMut(&Facts<'_>, Position) -> Option<Position>,
) -> Result<Option<Position>, SourceError> {
    let mut entries = scan_topic(topic.ledger().clone());
    while let Some(batch) = entries.try_next().await.map_err(SourceError::unavailable)? {
        let found = batch.into_iter().find_map(|item| {
            let Item::Entry((position, entry)) = item else { return None };
            test(&Frame::parse(entry).ok()?.facts().ok()?, position)
        });
        if found.is_some() {
            return Ok(found);
        }
        events.progress();
        // Cached reads never wait.
        tokio::task::yield_now().await;
    }
    Ok(None)
}

/// Changes the cursor. It completes even if the replicator stops.
pub(super) fn store(shared: &Arc<Shared>, resync: Resync) {
    let (topic, remote) = (&shared.config.topic, &shared.config.remote_cluster);
    if resync.rewinds {
        tracing::warn!(%topic, %remote, "one side was restored; rewinding to send what the remote lacks");
    }
    super::commands::call_source(shared, move |shared| async move {
        let apply = |progress: &mut Progress| resync.apply(progress);
        let start = resync.continues_after.map_or(StartAt::Earliest, |last| {
            StartAt::Position(Position::new(last.position.ledger, last.position.entry.next()))
        });
        let stored = match resync.rewinds {
            true => shared.source.seek(start, &apply).await,
            false => shared.source.store(&apply).await,
        };
        Event::Stored(stored)
    });
}
