//! From one ledger to the next, and the end of the last.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use georepl_storage::{
    CloseError as LedgerCloseError, CreateError, EntryId, LedgerEnd, LedgerId, LedgerWriter,
    MetadataError, recover,
};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::append::Replies;
use super::error::{CloseError, Refusal};
use super::open::known_end;
use super::trimming::{Recorded, Retention};
use super::{
    Confirmations, Current, Door, Ending, Inner, Intake, ManagedLedger, Progress, State, now_ms,
};
use crate::chain::LedgerState;
use crate::position::Offset;
use crate::records::{ListedEnd, ListedLedger};

/// How many ledgers in a row may fail with nothing confirmed before the topic takes no more appends. The first may have
/// met bookies that are about to leave the registry; three in a row say that this storage cannot be written to.
const LEDGERS_FAILED_IN_ROW_MAX: u32 = 3;

/// How long a close waits for ledgers that are being deleted. What is left is noted, and the next opening deletes it.
const DELETION_PATIENCE: Duration = Duration::from_secs(1);

impl ManagedLedger {
    /// Closes the topic. It refuses new appends, waits for pending ones, closes the last ledger,
    /// records its exact end, and closes the cursors. Later reads are refused.
    ///
    /// It may be repeated. Repeat it if the future was dropped or the error advises a retry.
    ///
    /// # Errors
    /// [`CloseError`] if the end could not be recorded. The cursors are closed in any case.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.close_boxed().await
    }

    fn close_boxed(&self) -> BoxFuture<'_, Result<(), CloseError>> {
        Box::pin(async move {
            let inner = &self.0;
            {
                let mut state = inner.state.lock();
                (state.outage.may_resume, state.outage.closing) = (false, true);
                if let Intake::Open = state.intake {
                    let topic = inner.topic.clone();
                    state.intake = Intake::Refused(Refusal::Closed { topic });
                }
            }
            inner.stop_waiting();
            // Or a topic that is opened often and for a moment would leave a ledger behind each time.
            let patience_until = Instant::now() + DELETION_PATIENCE;
            let _ = tokio::time::timeout_at(patience_until, inner.delete_ledgers(inner.closing()))
                .await;
            let closed = inner.close_current().await;
            // Under the register's lock, so that no cursor is registered behind the closed door.
            {
                let _register = inner.cursors.lock();
                inner.state.lock().door = Door::Closed;
            }
            if let Some(cache) = inner.cache.get() {
                cache.clear();
            }
            let cursors = inner.registered_by_name().map(|(_, cursor)| cursor.closed());
            // At once, so that none waits for the others' bookies.
            futures::future::join_all(cursors).await;
            inner.end_deletions(patience_until).await;
            inner.handles.clear();
            closed
        })
    }
}

impl ManagedLedger {
    /// Rolls the last ledger over if no cursor needs its entries and it is as old as the retention
    /// time. With a time or size of 0, the age is [`ROLLOVER_AGE`]. Trimming never deletes the last
    /// ledger, so an idle topic would otherwise keep it for ever. The topic has no timer, so call
    /// this periodically.
    pub fn roll_over_aged(&self) {
        let inner = &self.0;
        let floor = inner.floor();
        let mut state = inner.state.lock();
        if state.is_aged(floor, now_ms())
            && !inner.would_stop_appends(&state)
            && let Some(current) = &mut state.current
        {
            current.progress = Progress::RollingOver;
            // Only a close waits for its end.
            drop(inner.start_rollover());
        }
    }

    /// The ledger that takes the appends.
    #[doc(hidden)]
    pub fn open_ledger(&self) -> Option<LedgerId> {
        self.0.state.lock().current.as_ref().map(|current| current.writer.id())
    }

    /// Rolls this ledger over, if it is still open and its successor can have a full ensemble. Waits for the attempt.
    #[doc(hidden)]
    pub async fn roll_over(&self, ledger: LedgerId) {
        let rollover = {
            let mut state = self.0.state.lock();
            let (_, writable) = self.0.client.bookie_counts();
            if !matches!(state.intake, Intake::Open) || writable < state.sizes.ensemble() {
                return;
            }
            let Some(current) = &mut state.current else { return };
            if current.writer.id() != ledger || current.progress != Progress::Writing {
                return;
            }
            current.progress = Progress::RollingOver;
            self.0.start_rollover()
        };
        let _ = rollover.await;
    }

    /// Rolls over a fully acknowledged last ledger of any age, if the retention keeps nothing. Waits for the attempt.
    #[doc(hidden)]
    pub async fn roll_over_expired(&self) {
        let floor = self.0.backlog_start();
        let rollover = {
            let mut state = self.0.state.lock();
            let is_due = state.retention.keeps_nothing()
                && state.is_idle(floor)
                && !self.0.would_stop_appends(&state);
            let Some(current) = state.current.as_mut().filter(|_| is_due) else { return };
            current.progress = Progress::RollingOver;
            self.0.start_rollover()
        };
        let _ = rollover.await;
    }
}

impl Retention {
    fn keeps_nothing(&self) -> bool {
        self.time == Some(Duration::ZERO) || self.bytes == Some(0)
    }

    /// The age at which an idle topic rolls over. It is never 0, or each entry would get its own ledger.
    #[doc(hidden)]
    pub fn rollover_age(&self) -> Option<Duration> {
        let time = self.time.filter(|time| !time.is_zero());
        time.into_iter().chain(self.keeps_nothing().then_some(ROLLOVER_AGE)).min()
    }
}

impl State {
    pub(super) fn is_aged(&self, floor: Offset, now_ms: u64) -> bool {
        let (Some(age_max), Some(current)) = (self.retention.rollover_age(), &self.current) else {
            return false;
        };
        let age_ms = now_ms.saturating_sub(current.created_at_ms);
        self.is_idle(floor) && u128::from(age_ms) >= age_max.as_millis()
    }

    /// Whether the last ledger is open, has entries, and has none in flight or after `floor`.
    fn is_idle(&self, floor: Offset) -> bool {
        matches!(self.intake, Intake::Open)
            && self.current.as_ref().is_some_and(|it| it.progress == Progress::Writing)
            && self.queue.len() == 0
            && self.chain.ledgers().next_back().is_some_and(|info| info.entries > 0)
            && floor >= self.chain.end()
    }
}

/// The age at which an acknowledged last ledger rolls over, in a topic without a retention time.
pub const ROLLOVER_AGE: Duration = Duration::from_secs(600);

impl Intake {
    /// How grave the reason is for which appends are refused.
    pub(super) const fn gravity(&self) -> u8 {
        match self {
            Self::Open => 0,
            Self::Refused(refusal) => refusal.gravity(),
        }
    }

    /// What a close has to say when somebody else decides where the topic ends.
    fn close_error(&self) -> Option<CloseError> {
        match self {
            Self::Refused(Refusal::Fenced { topic }) => {
                Some(CloseError::Fenced { topic: topic.clone() })
            }
            Self::Refused(Refusal::Lost { topic, elsewhere }) => {
                Some(CloseError::Lost { topic: topic.clone(), elsewhere: *elsewhere })
            }
            Self::Open
            | Self::Refused(
                Refusal::WriteFailed { .. } | Refusal::Closed { .. } | Refusal::Terminated { .. },
            ) => None,
        }
    }
}

impl Inner {
    /// Whether the open ledger can be written, but bookies are missing for a new one. A read-only
    /// bookie is not missing: the open ledger may be what fills its disk.
    fn would_stop_appends(&self, state: &State) -> bool {
        let (registered, writable) = self.client.bookie_counts();
        writable >= state.sizes.ack() && registered < state.sizes.ensemble()
    }

    pub(super) async fn create_ledger(self: &Arc<Self>) -> Result<LedgerWriter, CreateError> {
        let sizes = self.state.lock().sizes;
        self.ledgers().create(sizes, Arc::new(Confirmations(Arc::downgrade(self)))).await
    }

    /// Starts a task that closes full ledgers and begins the next until one has room for all that
    /// waits. Several such tasks take turns.
    pub(super) fn start_rollover(self: &Arc<Self>) -> JoinHandle<()> {
        let inner = self.clone();
        self.runtime.spawn(async move {
            loop {
                // Each rollover locks the record again, so that trimming keeps up with a long burst.
                let mut record = inner.record.lock().await;
                if !inner.is_rolling_over() {
                    return;
                }
                if let Err(refusal) = inner.begin_next(&mut record).await {
                    return inner.fail(refusal);
                }
            }
        })
    }

    fn is_rolling_over(&self) -> bool {
        let state = self.state.lock();
        state.current.as_ref().is_some_and(|current| current.progress == Progress::RollingOver)
    }

    async fn begin_next(self: &Arc<Self>, record: &mut Recorded) -> Result<(), Refusal> {
        let Some(old) = self.writer() else { return Ok(()) };
        // The close waits for the last entries, the creation does not: both run at once.
        let create = async {
            self.check_capacity(record)?;
            self.create_ledger().await.map_err(|error| self.write_failed(error))
        };
        let (end, created) = tokio::join!(self.end_ledger(&old), create);
        let (end, next) = match (end, created) {
            (Ok(end), Ok(next)) => (end, next),
            // That it is somebody else's, or what was lost, is the reason that counts.
            (Err(refusal), created) => {
                if let Ok(next) = created {
                    self.discard(next.id()).await;
                }
                return Err(refusal);
            }
            (Ok(_), Err(refusal)) => return Err(refusal),
        };
        let listed = match self.chain_next(&old, end, &next) {
            Ok(listed) => listed,
            Err(refusal) => {
                self.discard(next.id()).await;
                return Err(refusal);
            }
        };
        if let Err(error) = record.put(&self.store, listed).await {
            match error.leaves_doubt() {
                // The write may still land, so the ledger stays. It is closed when the topic resumes or closes.
                true => {
                    let next = Current { progress: Progress::Failed, ..Current::new(next) };
                    self.state.lock().current = Some(next);
                }
                false => self.discard(next.id()).await,
            }
            return Err(self.refusal_for(&error));
        }
        next.inherit_send_limit(&old);
        let mut state = self.state.lock();
        let current = state.current.replace(Current::new(next));
        if let Some(old) = current {
            self.handles.insert(old.writer.id(), old.reader);
        }
        self.send_to_current(&mut state);
        drop(state);
        self.let_go();
        Ok(())
    }

    /// Closes the last ledger; by a recovery, if its writer cannot tell whether or where it did.
    pub(super) async fn end_ledger(&self, writer: &LedgerWriter) -> Result<LedgerEnd, Refusal> {
        let ledger = writer.id();
        if self.state.lock().current.as_ref().is_some_and(|last| last.ending == Ending::Recovery) {
            return self.recovered_end(ledger).await.map_err(|error| self.unrecovered(error));
        }
        match writer.close_without_repair().await {
            Ok(end) => Ok(end),
            Err(LedgerCloseError::Fenced { .. }) => Err(self.fenced()),
            Err(LedgerCloseError::ClosedElsewhere(elsewhere)) => {
                Err(self.closed_elsewhere(elsewhere))
            }
            Err(
                error @ (LedgerCloseError::Stopped { .. }
                | LedgerCloseError::Refused { .. }
                | LedgerCloseError::Record { .. }
                | LedgerCloseError::Unknown { .. }),
            ) => {
                tracing::warn!(
                    topic = &*self.topic,
                    "cannot close the current ledger, so recovering it: {error}"
                );
                // Before the first request, since the recovery may be cut short at any.
                if let Some(current) = &mut self.state.lock().current {
                    current.ending = Ending::Recovery;
                }
                self.recovered_end(ledger).await.map_err(|error| self.unrecovered(error))
            }
        }
    }

    /// Closes the old ledger in the chain and adds the next; the list that is to be stored.
    ///
    /// What the ledger holds beyond the confirmed entries is the oldest of what was sent to it, since nobody else writes
    /// to it: that is confirmed. The rest it will never hold: that goes to the next.
    ///
    /// Nothing reads or confirms in the next one before it is stored; if that fails the topic
    /// is at its end, and an empty ledger at the end of the chain does no harm.
    fn chain_next(
        &self,
        old: &LedgerWriter,
        end: LedgerEnd,
        next: &LedgerWriter,
    ) -> Result<Vec<ListedLedger>, Refusal> {
        let mut replies = Replies::default();
        let listed = {
            let mut state = self.state.lock();
            self.count_failure(&mut state, end)?;
            let more = state.beyond_confirmed(old.id(), end);
            let more = more.map_err(|elsewhere| self.closed_elsewhere(elsewhere))?;
            let info = state.chain.ledgers().next_back().expect("a topic has an open ledger");
            if more > state.queue.sent() as u64 {
                let reason =
                    format!("ledger {} has entries that this owner did not append", old.id());
                return Err(self.write_failed(reason));
            }
            self.confirm(&mut state, info.ledger, EntryId(info.entries), more, &mut replies);
            state.queue.take_back();
            state.chain.close_last();
            state.closed_at_ms.insert(old.id(), now_ms());
            if let Err(error) = state.chain.push_open(next.id()) {
                state.current = None;
                return Err(self.write_failed(error));
            }
            state.listed()
        };
        replies.send();
        self.wake_cursors();
        Ok(listed)
    }

    /// A storage on which one ledger after the other fails with nothing confirmed gets no more of them.
    fn count_failure(&self, state: &mut State, end: LedgerEnd) -> Result<(), Refusal> {
        let failure = state.current.as_mut().and_then(|current| current.failure.take());
        let Some(failure) = failure.filter(|_| end.last_entry.is_none()) else {
            state.failed_in_row = 0;
            return Ok(());
        };
        state.failed_in_row += 1;
        match state.failed_in_row < LEDGERS_FAILED_IN_ROW_MAX {
            true => Ok(()),
            false => Err(self.write_failed(failure)),
        }
    }

    pub(super) fn refusal_for(&self, error: &MetadataError) -> Refusal {
        match error {
            // A record that is gone was deleted by somebody who owns the topic.
            MetadataError::VersionConflict { .. } | MetadataError::NotFound { .. } => self.fenced(),
            MetadataError::Unavailable { .. } | MetadataError::NotAuthorized { .. } => {
                self.write_failed(error)
            }
        }
    }

    /// Deletes a ledger that was created and not listed. If that fails it is left, empty.
    pub(super) async fn discard(&self, ledger: LedgerId) {
        if let Err(error) = self.client.delete(ledger).await {
            tracing::warn!(topic = &*self.topic, %ledger, "cannot delete an empty ledger: {error}");
        }
    }

    pub(super) async fn close_current(self: &Arc<Self>) -> Result<(), CloseError> {
        loop {
            // A rollover that is due or runs is waited for: it still sends what was taken. It fails only together with
            // its runtime.
            let rolled = self.start_rollover().await;
            let record = self.record.lock().await;
            let Some(writer) = self.writer() else {
                return self.state.lock().intake.close_error().map_or(Ok(()), Err);
            };
            let closed = self.closed(&writer).await;
            // It failed, and what it had taken goes to another. That ends, since nothing more is taken.
            if rolled.is_ok() && self.is_rolling_over() {
                continue;
            }
            return self.list_end(record, closed).await;
        }
    }

    /// Closes the last ledger. A recovery that was begun is finished: it alone can tell the end.
    async fn closed(&self, writer: &LedgerWriter) -> Result<LedgerEnd, CloseError> {
        let ending = self.state.lock().current.as_ref().map(|current| current.ending);
        let Some(Ending::Recovery) = ending else {
            return Ok(writer.close().await?);
        };
        let end = self.recovered_end(writer.id()).await?;
        let more = self.state.lock().beyond_confirmed(writer.id(), end);
        more.map_err(LedgerCloseError::from)?;
        Ok(end)
    }

    /// Writes the end of the last ledger into the record, unless it is for somebody else to do so.
    async fn list_end(
        self: &Arc<Self>,
        mut record: tokio::sync::MutexGuard<'_, Recorded>,
        closed: Result<LedgerEnd, CloseError>,
    ) -> Result<(), CloseError> {
        let topic = || self.topic.clone();
        if let Err(CloseError::Ledger(LedgerCloseError::ClosedElsewhere(elsewhere))) = closed
            && elsewhere.lost().is_some()
        {
            self.fail(self.closed_elsewhere(elsewhere));
            return Err(CloseError::Lost { topic: topic(), elsewhere });
        }
        if let Some(error) = self.state.lock().intake.close_error() {
            return Err(error);
        }
        let end = closed?;
        let mut listed = self.state.lock().listed();
        let closed = ListedEnd {
            entries: EntryId::following(end.last_entry).get(),
            bytes: end.length,
            closed_at_ms: now_ms(),
        };
        if let Some(last) = listed.last_mut() {
            last.end = Some(closed);
        }
        let terminated =
            matches!(self.state.lock().intake, Intake::Refused(Refusal::Terminated { .. }));
        let mut noted = record.noted.clone();
        if terminated {
            // Behind the last real entry, also when the last ledger is empty.
            let chain = &self.state.lock().chain;
            noted.terminated = chain.place_of(chain.end());
        }
        match record.put_noting(&self.store, listed, noted).await {
            Ok(()) => {}
            Err(error) if error.leaves_doubt() => return Err(error.into()),
            Err(_) => {
                self.fail(self.fenced());
                return Err(CloseError::Fenced { topic: topic() });
            }
        }
        let mut state = self.state.lock();
        state.current = None;
        // Retention may now delete the last ledger too.
        let last = state.chain.ledgers().next_back();
        if let Some(last) = last.filter(|it| terminated && it.state == LedgerState::Open) {
            state.chain.close_last();
            state.closed_at_ms.insert(last.ledger, now_ms());
        }
        Ok(())
    }

    /// Recovers a ledger that this owner created.
    async fn recovered_end(&self, ledger: LedgerId) -> Result<LedgerEnd, recover::Error> {
        Ok(known_end(&self.client.recover(ledger, &self.config.password).await?))
    }

    fn unrecovered(&self, error: recover::Error) -> Refusal {
        match error {
            // A later owner or an operator deleted it.
            recover::Error::NoSuchLedger { .. } => self.fenced(),
            other => self.write_failed(other),
        }
    }

    pub(super) fn writer(&self) -> Option<Arc<LedgerWriter>> {
        self.state.lock().current.as_ref().map(|current| current.writer.clone())
    }
}
