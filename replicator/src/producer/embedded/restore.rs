//! A topic's part in a [failback](crate::failback), as the restored topic and as the restorer.

use std::sync::Arc;

use georepl_cursor::{Entry, ManagedCursor, ManagedLedger, Offset, Position, Progress, ReadError};

use super::keeping::{KEEPER, history_in};
use super::{EmbeddedTopic, Inner, OpenTopicError, State};
use crate::failback::{Announcement, History, Properties, Request};
use crate::filter::Scope;
use crate::message::Frame;
use crate::session::OpenError;

impl State {
    pub(super) fn admit(&self, sender: &str) -> Result<(), OpenError> {
        self.history.admit(sender).map_err(|message| OpenError::NotWritable(message.into()))
    }

    /// The sender's target has accepted the handshake.
    pub(super) fn note_request(&mut self, sender: &Arc<str>, request: &Request, now_us: u64) {
        let target = &self.sources[sender].target;
        let link = (target.incarnation(), target.watermark());
        if self.history.open(sender, request, link, (self.index == 0).then_some(now_us)) {
            let others = self.sources.iter_mut().filter(|(cluster, _)| *cluster != sender);
            others.for_each(|(_, inbound)| inbound.target.failed());
        }
    }

    pub(super) fn response(&mut self, sender: &Arc<str>) -> Result<Properties, OpenError> {
        // A restore may have begun while the handshake was being persisted.
        self.admit(sender)?;
        self.returns.opened(sender);
        Ok(self.history.response(sender))
    }
}

impl Inner {
    pub(super) fn report_restores(&self) {
        let state = self.state.lock();
        let now = state.history.restore_state();
        self.restores.send_if_modified(|known| std::mem::replace(known, now) != now);
    }
}

impl EmbeddedTopic {
    /// It changes when a restore of this topic begins or ends, and when a restored region connects.
    /// The topic's replicators need a new handshake then, also if they are idle or blocked.
    #[doc(hidden)]
    pub fn watch_restores(&self) -> tokio::sync::watch::Receiver<(u64, bool, u64)> {
        self.0.restores.subscribe()
    }

    pub(crate) fn history(&self) -> History {
        self.0.state.lock().history.clone()
    }

    /// 0 unless the topic was refilled by a restore.
    #[doc(hidden)]
    pub fn log_id(&self) -> u64 {
        self.0.state.lock().history.log
    }

    /// The [`log_id`](Self::log_id) of a topic that may be a read-only view.
    ///
    /// # Errors
    /// [`OpenTopicError`].
    #[doc(hidden)]
    pub async fn stored_log_id(ledger: &ManagedLedger) -> Result<u64, OpenTopicError> {
        if !ledger.cursors().iter().any(|name| name == KEEPER) {
            return Ok(0);
        }
        let progress = ManagedCursor::inspect(ledger, KEEPER).await?.progress();
        Ok(history_in(&progress.others)?.map_or(0, |history| history.log))
    }

    /// Plans the restore of the cluster `remote` from this topic of the cluster `local`.
    ///
    /// # Errors
    /// [`ReadError`].
    #[doc(hidden)]
    pub async fn plan_restore(&self, local: &str, remote: &str) -> Result<Announcement, ReadError> {
        let (ledger, history) = (self.ledger(), self.history());
        let end = ledger.end();
        let last = self.position_before(end);
        let first =
            self.entry_at(ledger.start()).await?.and_then(|it| Frame::parse(it.payload).ok());
        let follows_trimmed = first.is_some_and(|first| crate::failback::follows_trimmed(&first));
        let mut announcement = Announcement::new(&history, last, follows_trimmed);
        let mut progress = Progress::default();
        announcement.apply(&mut progress);
        let scope = Scope::of(&progress, false);
        // An aborted message is not sent. An unreadable entry blocks the restore until it is skipped.
        let is_sent = |Entry { position, payload, .. }: Entry| {
            Frame::parse(payload).is_ok_and(|frame| {
                frame.facts().is_ok_and(|facts| {
                    !facts.is_in_transaction()
                        && scope.relay(&facts, position, local, remote).is_some()
                })
            })
        };
        for offset in (ledger.start().get()..end.get()).rev().map(Offset::new) {
            if self.entry_at(offset).await?.is_some_and(is_sent) {
                announcement.restore.last = ledger.position_of(offset);
                break;
            }
        }
        Ok(announcement)
    }

    /// `None` if the entry does not exist, is trimmed or is lost.
    pub(crate) async fn entry_at(&self, offset: Offset) -> Result<Option<Entry>, ReadError> {
        if offset >= self.ledger().end() {
            return Ok(None);
        }
        match self.ledger().read(offset, offset.plus(1), u64::MAX).await {
            Ok(mut entries) => Ok(entries.pop()),
            Err(ReadError::Trimmed { .. }) => Ok(None),
            Err(error) if error.lost().is_some() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The position of the last entry before `offset`, if the topic still has it.
    pub(crate) fn position_before(&self, offset: Offset) -> Option<Position> {
        self.ledger().position_of(Offset::new(offset.get().checked_sub(1)?))
    }
}
