//! Restores a remote from this region.

use std::sync::Arc;

use async_trait::async_trait;
use georepl_cursor::{Loss, ManagedCursor, Position, Progress, StartAt};
use georepl_replicator::failback::Announcement;
use georepl_replicator::filter::Scope;
use georepl_replicator::{
    Change, OpenError, OpenedSession, Opening, Reason, RemoteProducer, Replicator, SessionEvents,
    TextCause,
};
use georepl_storage::{EntryId, LedgerId};
use tokio::sync::watch;

use super::remote::Remote;
use super::stall;
use crate::error::Error;
use crate::source::RESTORES;
use crate::source::region::restores::is_in_progress;

/// The cursor properties that store where it was before the restore.
const PREVIOUS: [&str; 2] = ["restore.previous.ledger", "restore.previous.entry"];

/// Whether a restore has to start from the first entry: the remote has lost everything, or has
/// confirmed nothing and no restore is in progress.
pub(super) fn must_begin(cursor: &ManagedCursor) -> bool {
    let progress = cursor.progress();
    is_empty(&progress) || (progress.last_published.is_none() && !is_in_progress(cursor))
}

/// Whether the last handshake found that the remote had lost everything.
pub(super) fn is_empty(progress: &Progress) -> bool {
    progress.loss == Some(Loss { left: None })
}

fn end(progress: &Progress) -> Option<Position> {
    Scope::of(progress, false).restore_before
}

/// Moves the cursor to the first entry and records the end of the restore, in one write.
pub(super) async fn begin(
    cursor: &ManagedCursor,
    restore: &Announcement,
    is_to_pulsar: bool,
) -> Result<(), Error> {
    let next = cursor.ledger().position_of(cursor.mark_delete_offset());
    let reset = cursor.reset(StartAt::Earliest, |progress| {
        Change::seek(StartAt::Earliest, progress).apply(progress);
        restore.apply(progress);
        progress.others.extend(is_to_pulsar.then(|| (RESTORES.to_owned(), 1)));
        if let Some(Position { ledger, entry }) = next.or_else(|| end(progress)) {
            let ids = [ledger.get(), entry.get()].map(u64::cast_signed);
            progress.others.extend(PREVIOUS.map(str::to_owned).into_iter().zip(ids));
        }
    });
    reset.await.map(drop).map_err(Error::other)
}

/// Asks the remote for its watermark before a restore begins, and lets no session open.
///
/// A cursor that has published nothing may replace a removed one. The remote then has a watermark,
/// and a restore would continue after it with messages that the remote has.
pub(super) struct Probe {
    remote: Arc<dyn RemoteProducer>,
    has_watermark: watch::Sender<Option<bool>>,
    /// Why the earlier restore, if the remote still has it, does not do.
    left_out: Option<String>,
}

impl Probe {
    pub(super) fn new(remote: Arc<dyn RemoteProducer>, left_out: Option<String>) -> Arc<Self> {
        Arc::new(Self { remote, has_watermark: watch::Sender::new(None), left_out })
    }
}

#[async_trait]
impl RemoteProducer for Probe {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let watermark = self.remote.open(opening, events).await?.watermark;
        self.has_watermark.send_replace(Some(watermark.is_some()));
        Err(OpenError::Unreachable("checking that the remote is empty".into()))
    }
}

/// Returns `Ok` when the probe has found the remote empty, and `Err` when the remote's response
/// shows that the restore must not continue.
pub(super) async fn verdict(
    cursor: &ManagedCursor,
    replicator: &Replicator,
    probe: Option<&Probe>,
    remote: &Remote,
) -> Result<(), String> {
    let would_repeat = || {
        let remedy = match remote.producer.keeps_watermark() {
            true => {
                "delete the topic there first; a run without --restore sends only this region's own messages"
            }
            false => "if its topic is empty now, run georepl remote remove for this topic first",
        };
        let name = remote.name();
        format!(
            "{name} has received entries of this topic before, and a restore would repeat them; {remedy}"
        )
    };
    if let Some(probe) = probe {
        // The probe owns the sender.
        let _ = probe.has_watermark.subscribe().wait_for(Option::is_some).await;
        return match *probe.has_watermark.borrow() {
            Some(false) => Ok(()),
            _ => Err(probe.left_out.clone().unwrap_or_else(would_repeat)),
        };
    }
    if end(&cursor.progress()).is_none() && stall::handshake(replicator).await.is_ok() {
        return Err(would_repeat());
    }
    loop {
        let changed = replicator.changed();
        if let Reason::Refused { message, .. } = replicator.why().reason
            && TextCause::TopicNotEmpty.is_in(&message)
        {
            // The remote has stored nothing, so the cursor can return to where it was.
            return Err(match replicator.seek(previous(&cursor.progress())).await {
                Ok(_) => message.to_string(),
                Err(error) => format!("{message}; cannot cancel the restore: {error}"),
            });
        }
        changed.await;
    }
}

fn previous(progress: &Progress) -> StartAt {
    match PREVIOUS.map(|name| progress.others.get(name).map(|id| id.cast_unsigned())) {
        [Some(ledger), Some(entry)] => {
            StartAt::Position(Position::new(LedgerId(ledger), EntryId(entry)))
        }
        _ => StartAt::Earliest,
    }
}
