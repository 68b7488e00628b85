//! One attempt to replicate a topic of a Pulsar source.
//!
//! The supervisor stays connected to the anchor while it is idle, paused or blocked. An operator's
//! change, from any process, disconnects it, and the next attempt reads the changed record.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::Place;
use georepl_replicator::metrics::ReplicationState;
use georepl_replicator::pulsar::source::{Begin, CursorError, CursorOptions, Gap, RESTORED};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use georepl_replicator::{OpenError, Replicator, Source};
use georepl_storage::LedgerId;
use tokio::time::Instant;

use super::migration::Migration;
use super::{Next, Outcome, RECONNECTS, Supervisor, drain};
use crate::error::{self, Error, ErrorKind};
use crate::manager::NOTICES;
use crate::manager::assess::{Reason, describe_pause};
use crate::manager::replication::{Evicted, Finish, Phase};
use crate::manager::seeding::{Anchor, Copies, Found, Pair, refuse_merge};
use crate::manager::subscriptions::{Destination, Step};
use crate::manager::{Cause, Snapshot, Start, monitor, stall};
use crate::source::{RunOptions, cut, has_sent, pulsar as source};

const STANDBY_DELAY: Duration = Duration::from_secs(2);
const STANDBY_DELAY_PER_TOPIC: Duration = Duration::from_millis(8);
const BACKLOG_INTERVAL: Duration = Duration::from_secs(5);
/// A broker also fails to load topics while its bookies restart.
const LOAD_TIME_MAX: Duration = Duration::from_secs(20);
const REMOTE_LOAD_TIME_MAX: Duration = Duration::from_secs(10);
const UNLOADS_MAX: u64 = 4;
const TRANSACTION_OPEN: &str = "transaction-open";
const STOPPED: Next = Next::Finish(Finish::StoppedOrFailed);

impl Supervisor {
    pub(super) async fn attempt_pulsar(&self, source: &Arc<PulsarSource>) -> Next {
        let mut options = CursorOptions::default();
        options.start = match self.options.start {
            Start::Earliest => Begin::Earliest,
            Start::Latest => Begin::Latest,
            Start::Time(time) => Begin::Time(time),
            Start::Replicator => Begin::Subscription(source.replicator_cursor(self.remote.name())),
        };
        let open = async {
            let opened = source.open(self.replication.topic(), self.remote.name(), &options).await;
            if matches!(opened, Err(CursorError::Unavailable(_) | CursorError::Refused(_))) {
                self.note_stored_backlog(source).await;
            }
            // No later run would replace a record under a mistyped name.
            match &opened {
                Err(error @ CursorError::Refused(_)) if !error.is_wrong_name() => {
                    self.note_failure(&error.to_string(), None).await;
                }
                Err(error @ CursorError::Unavailable(_)) if self.options.until_drained => {
                    self.note_failure(&error.to_string(), None).await;
                }
                Err(error @ CursorError::Standby(_)) if self.options.until_drained => {
                    self.note_standby(error.to_string()).await;
                }
                Ok(_) | Err(CursorError::Unavailable(_)) => {}
                Err(_) => self.deselect().await,
            }
            opened
        };
        let opened = tokio::select! {
            opened = Box::pin(self.in_turn(open)) => opened,
            () = self.replication.stop_requested() => return STOPPED,
        };
        let is_unloadable = opened.as_ref().is_err_and(CursorError::is_storage_failure);
        let since = self.unloadable_since.lock().take().filter(|_| is_unloadable);
        *self.unloadable_since.lock() = is_unloadable.then(|| since.unwrap_or_else(Instant::now));
        let cursor = match opened {
            Ok(cursor) => cursor,
            Err(error) if since.is_some_and(|it| it.elapsed() > LOAD_TIME_MAX) => {
                let detail = format!("the brokers respond, but cannot load the topic: {error}");
                self.wait_for(Reason::recorded("not-opened"), detail);
                return Next::Retry;
            }
            Err(error) => return self.source_failed(source, error),
        };
        let started = tokio::select! {
            biased;
            () = self.replication.stop_requested() => Err(STOPPED),
            error = cursor.closed() => Err(self.source_failed(source, error)),
            started = Box::pin(self.keep_starting(source, &cursor)) => started,
        };
        match started {
            Ok(started) => Box::pin(self.replicate_pulsar(source, &cursor, started)).await,
            // It has replicated nothing, so a failed close loses no position.
            Err(next) => match (cursor.close().await, next) {
                // An unload at the source has caused the failure.
                (Err(error @ CursorError::Unavailable(_)), Next::Retry)
                    if self.may_blame_unload() =>
                {
                    self.source_failed(source, error)
                }
                (_, next) => next,
            },
        }
    }

    /// A refusal can also make the broker close the topic, and that recurs with every attempt.
    fn may_blame_unload(&self) -> bool {
        self.replication.snapshot().counters.restarts < UNLOADS_MAX
    }

    /// The admin API may respond although the anchor does not open.
    async fn note_stored_backlog(&self, source: &PulsarSource) {
        let link @ (topic, remote) = (self.replication.topic(), self.remote.name());
        if let Ok(state) = source.inspect(topic).await
            && let Some(anchor) = state.anchors.get(remote)
        {
            let gap = anchor.gap.map(|gap| source::describe_gap(gap, link));
            self.replication.set_anchor(gap, anchor.backlog);
        }
    }

    /// Keeps the anchor while the remote fails, so that other processes see the owner and the cause.
    async fn keep_starting(
        &self,
        source: &Arc<PulsarSource>,
        cursor: &Arc<PulsarCursor>,
    ) -> Result<(Replicator, Migration), Next> {
        let mut failures = 0_u32;
        loop {
            let next = match Box::pin(self.start_pulsar(source, cursor)).await {
                Err(next @ (Next::Retry | Next::Reconnect)) => next,
                started => return started,
            };
            let Snapshot { reason, detail, .. } = self.replication.snapshot();
            if failures == 0
                || source::stall(&cursor.notes().await).is_none_or(|it| {
                    // The text of an outage changes with each attempt.
                    it.reason.as_deref() != Some(reason)
                        || (matches!(next, Next::Retry)
                            && detail.as_deref().map(cut) != Some(&it.why))
                })
            {
                source::record_stall(cursor, Some((reason, detail.unwrap_or_default()))).await;
            }
            failures = match next {
                Next::Retry if self.options.until_drained => return Err(next),
                Next::Retry => failures.saturating_add(1),
                _ => RECONNECTS.min(failures + 1),
            };
            self.replication.metrics().measure_stored(&**cursor).await;
            self.wait(&next, failures).await;
        }
    }

    /// Fails if a Pulsar remote has a part of the backlog. For a new anchor, it returns whether the
    /// source has sent copies before.
    async fn check_remote(
        &self,
        source: &PulsarSource,
        cursor: &PulsarCursor,
        is_new: bool,
    ) -> Result<bool, Error> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        let Some(Destination::Pulsar(client)) = &remote.destination else {
            if is_new {
                self.note_run(Step::Checked(topic.into())).await?;
            }
            let of = Source { cluster: source.name().clone(), topic: topic.into() };
            let (has_copies, there) =
                (is_new && remote.has_watermark(of).await?, remote.topic_name(topic));
            let may_merge = match &remote.destination {
                _ if has_sent(&cursor.progress()) => false,
                Some(store) if !is_new && topic == there => !store.is_unused(&there, 0).await?,
                _ => topic != there,
            };
            if has_copies || may_merge {
                refuse_merge(source, (topic, remote.name()), (&there, None), is_new).await?;
            }
            return Ok(has_copies);
        };
        let (progress, notes) = (&cursor.progress(), &cursor.notes().await);
        let (has_backlog, forwards) = (cursor.backlog() > 0, self.options.forward);
        let anchor =
            Anchor { place: cursor.place(), has_backlog, is_new, forwards, progress, notes };
        let (link, there) = ((topic, remote.name()), &remote.topic_name(topic));
        match (Pair { source, client, link, there }).check(&anchor).await? {
            Found::Clear(copies) => {
                if let Copies::Unknown(cause) = copies {
                    tracing::warn!(topic, remote = remote.name(), "{}", cause.warning());
                    self.replication.add_notice(cause.warning());
                }
                if has_sent(progress) {
                    cursor.set_note(source::SEED, None).await?;
                }
                Ok(copies == Copies::Direct)
            }
            Found::Overlap { refusal, seed } => {
                if seed.is_some() {
                    cursor.set_note(source::SEED, seed).await?;
                }
                Err(refusal)
            }
        }
    }

    /// It does not return while the replication waits for an operator.
    async fn start_pulsar(
        &self,
        source: &Arc<PulsarSource>,
        cursor: &Arc<PulsarCursor>,
    ) -> Result<(Replicator, Migration), Next> {
        let Self { remote, options, replication, .. } = self;
        let topic = replication.topic();
        let failed = |error| self.source_failed(source, error);
        let has_seen_gap = replication.progress().gap.is_some();
        self.note_anchor(cursor);
        self.announce().await.map_err(|it| self.remote_failed(&it))?;
        cursor.set_note(source::EVICTED, None).await.map_err(failed)?;
        let shard = self.sharding.as_ref().map(|it| it.note(topic, remote.name()));
        cursor.set_note(source::SHARD, shard).await.map_err(failed)?;
        // A command that ends soon leaves the count to a process that is monitored.
        if !options.until_drained {
            let skipped = source::take_unreported(cursor, (topic, remote.name()), has_seen_gap);
            replication.report_dropped(Cause::Skip, skipped.await.map_err(failed)?);
        }
        if source::paused_for(&cursor.notes().await).is_some() {
            replication.set_loss(crate::source::remote_loss(&cursor.progress()));
            return Err(self
                .hold(cursor, Reason::Paused, describe_pause((topic, remote.name())))
                .await);
        }
        match self.compare_options(&**cursor).await {
            Ok(true) => cursor.refuse_forwardable(remote.name.clone()).await,
            Ok(false) => {}
            Err(error) => return Err(self.remote_refused(&error).await),
        }
        if let Err(error) = self.prepare_remote().await {
            if !options.until_drained {
                return Err(self.remote_failed(&error));
            }
            self.fail(error);
            return Err(Next::Retry);
        }
        let is_new = cursor.gap().is_none() && cursor.is_new().await;
        let check = async {
            let is_blocked = cursor.gap().is_some_and(|it| it.blocks());
            let has_copies = !is_blocked && self.check_remote(source, cursor, is_new).await?;
            // Since the anchor was created, a backup's directory may have been replaced, or the
            // topic restored.
            let may_differ =
                matches!(remote.destination, Some(Destination::Store(_))) || cursor.backlog() > 0;
            if is_new || (may_differ && !is_blocked && !has_sent(&cursor.progress())) {
                self.note_new_remote(cursor).await?;
            }
            Ok(has_copies)
        };
        let has_copies = match Box::pin(self.in_turn(check)).await {
            Ok::<_, Error>(has_copies) => has_copies,
            Err(error) if error.known_cause() == Some(error::Cause::UnreadableNamesake) => {
                return Err(failed(CursorError::Refused(error.to_string())));
            }
            Err(error) => return Err(self.remote_refused(&error).await),
        };
        if is_new {
            if options.start != Start::Earliest {
                let origin = Place { ledger: LedgerId(0), entries: 0 };
                source::note_move(cursor, origin..cursor.place(), 1).await.map_err(failed)?;
            }
            cursor.confirm(has_copies).await.map_err(failed)?;
        }
        if let Some(gap) = cursor.gap().filter(Gap::blocks) {
            let gap = source::describe_gap(gap, (topic, remote.name()));
            return Err(self.hold(cursor, Reason::Gap, gap.text).await);
        }
        let migration = async {
            self.skip_copied(source, cursor).await?;
            self.begin_migration(source, cursor).await
        };
        let migration = Box::pin(self.in_turn(migration)).await;
        let migration = migration.map_err(|error| match error.kind() {
            ErrorKind::Other if error.is_permanent() => {
                failed(CursorError::Refused(error.to_string()))
            }
            _ => self.remote_failed(&error),
        })?;
        if source::has_restored(&cursor.notes().await) {
            cursor.set_note(RESTORED, None).await.map_err(failed)?;
        }
        self.clear_stall(cursor).await;
        let built = self.run_replicator(cursor.clone(), None, remote.producer.clone()).await;
        Ok((built.map_err(|error| failed(CursorError::Unavailable(error.to_string())))?, migration))
    }

    /// A run that leaves the subscriptions out has not resolved their failure.
    async fn clear_stall(&self, cursor: &PulsarCursor) {
        let reason = source::stall(&cursor.notes().await).and_then(|it| it.reason);
        let omits_sync = self.remote.subscriptions.is_empty()
            && !RunOptions::of(&cursor.progress()).subscriptions.is_empty();
        if !omits_sync || reason.as_deref() != Some(Reason::SyncFailed.name()) {
            source::record_stall(cursor, None).await;
        }
    }

    /// A backup that refuses this run is as whole as before.
    async fn remote_refused(&self, error: &Error) -> Next {
        if error.is_permanent() {
            self.deselect().await;
        }
        self.remote_failed(error)
    }

    fn remote_failed(&self, error: &Error) -> Next {
        let lacks_admin = matches!(&self.remote.destination, Some(Destination::Pulsar(client))
            if self.options.until_drained && client.admin_has_only_failed());
        let may_pass = if OpenError::names_storage_failure(&error.to_string()) {
            let since = *self.unloadable_since.lock().get_or_insert_with(Instant::now);
            since.elapsed() < REMOTE_LOAD_TIME_MAX
        } else {
            error.kind() == ErrorKind::Unreachable && !lacks_admin
        };
        if may_pass {
            self.wait_for(
                Reason::recorded("connecting"),
                format!("connecting to the remote: {error}"),
            );
            return Next::Reconnect;
        }
        let detail = format!("cannot write to the remote: {error}");
        self.wait_for(Reason::recorded("remote-not-writable"), detail);
        Next::Retry
    }

    async fn replicate_pulsar(
        &self,
        source: &Arc<PulsarSource>,
        cursor: &Arc<PulsarCursor>,
        (replicator, mut migration): (Replicator, Migration),
    ) -> Next {
        let Self { options, replication, .. } = self;
        let record = |reason: Option<georepl_replicator::Reason>| {
            source::record_stall(cursor, reason.map(|it| (it.name(), it.to_string())))
        };
        let mut outcome = tokio::select! {
            biased;
            _ = cursor.closed() => None,
            _ = cursor.blocked() => None,
            outcome = drain(&replicator), if options.until_drained => Some(outcome),
            () = replication.stop_requested() => Some(Outcome::at_stop(&replicator)),
            why = monitor::run(record, (&replicator, replication), options.stop_when_blocked, false) => {
                Some(Outcome::of(&why))
            }
            () = self.loss_outdated_without_evicted(&replicator, cursor) => None,
            () = self.until_scalable(source) => None,
            never = self.beside(cursor) => match never {},
            never = self.update_shard_note(cursor) => match never {},
            never = self.recheck_while_quiet(&replicator) => match never {},
            cause = self.watch_transactions(cursor) => Some(Outcome::Blocked(cause)),
            never = self.follow(&mut migration, (source, cursor)) => match never {},
        };
        let mut is_unfinished = false;
        if matches!(outcome, Some(Outcome::Drained))
            && let Err(error) = self.finish_migration(&mut migration, cursor).await
        {
            (outcome, is_unfinished) = (Some(Outcome::Blocked(error.to_string())), true);
        }
        if let Err(error) = Box::pin(self.note_progress(&mut migration.reading, cursor)).await {
            self.warn(&error);
        }
        let mut why = replicator.diagnose();
        replicator.shutdown(replication.stop_timeout()).await;
        match &outcome {
            Some(Outcome::Drained) => self.clear_stall(cursor).await,
            Some(_) if stall::is_blocked(&why.why) => record(Some(why.why.reason.clone())).await,
            Some(Outcome::Blocked(cause)) if is_unfinished => {
                source::record_stall(cursor, Some((Reason::SyncFailed.name(), cause.clone())))
                    .await;
            }
            _ => {}
        }
        let closed = cursor.close().await;
        why.why.backlog = cursor.backlog();
        self.note_anchor(cursor);
        // An unload at the source has caused the failure.
        let is_unloaded = matches!(closed, Err(CursorError::Unavailable(_)));
        outcome.take_if(|_| is_unfinished && is_unloaded && self.may_blame_unload());
        let (phase, next) = match (outcome, closed) {
            (Some(Outcome::Blocked(cause)), _) => (Phase::Failed(Error::other(cause)), STOPPED),
            (Some(Outcome::Stopped), Err(error)) => (
                Phase::Failed(Error::other(format!("cannot store the position: {error}"))),
                STOPPED,
            ),
            (Some(Outcome::Stopped), Ok(())) if cursor.evicted() > 0 => {
                let cause = "stopped with entries that the source has deleted; the next start reports a gap";
                (Phase::Failed(Error::other(cause)), STOPPED)
            }
            (Some(Outcome::Stopped), Ok(())) => (Phase::Stopped, STOPPED),
            (_, Err(error)) => {
                replication.detach(&why, Phase::Starting);
                return self.source_failed(source, error);
            }
            // It stays stuck while the next attempt asks the remote again.
            (None, Ok(())) if let Some(loss) = crate::source::remote_loss(&cursor.progress()) => {
                (Phase::Waiting(Reason::recorded("remote-behind"), loss), Next::Reload)
            }
            // The next attempt reports the gap.
            (None, Ok(())) => (Phase::Starting, Next::Reload),
            (Some(Outcome::Drained), Ok(())) if cursor.gap().is_some_and(|gap| gap.blocks()) => {
                (Phase::Starting, Next::Reload)
            }
            (Some(Outcome::Drained), Ok(())) => (Phase::Stopped, Next::Finish(Finish::Drained)),
            (Some(_), Ok(())) => (Phase::Failed(Error::other(&why)), Next::Retry),
        };
        if let Phase::Failed(cause) = &phase {
            self.warn(cause);
        }
        replication.detach(&why, phase);
        next
    }

    /// A new replicator would not have the entries that the source has deleted.
    async fn loss_outdated_without_evicted(&self, replicator: &Replicator, cursor: &PulsarCursor) {
        self.loss_outdated(replicator).await;
        while cursor.evicted() > 0 {
            self.loss_outdated(replicator).await;
        }
    }

    /// Returns once the topic has been migrated to a scalable one. The next attempt refuses it.
    async fn until_scalable(&self, source: &PulsarSource) {
        let topic = self.replication.topic();
        while !matches!(source.refuse_scalable(topic).await, Err(CursorError::Refused(_))) {
            tokio::time::sleep(source.survey_interval()).await;
        }
    }

    /// Runs for as long as this process owns the anchor and replicates the topic.
    async fn beside(&self, cursor: &PulsarCursor) -> Infallible {
        let (mut known, mut evicted) = (None, 0);
        loop {
            tokio::select! {
                gap = cursor.gap_other_than(known) => known = gap,
                () = cursor.evicted_other_than(evicted) => {
                    if std::mem::replace(&mut evicted, cursor.evicted()) == 0 {
                        self.warn(&source::describe_evicted(evicted));
                    }
                    // A failure closes the cursor, which reports it.
                    let _ = cursor.set_note(source::EVICTED, (evicted > 0).then(|| evicted.to_string())).await;
                }
                () = cursor.has_withheld() => {}
            }
            self.note_anchor(cursor);
        }
    }

    /// Stores the selection again after a reload, because `status` judges the other shards by it.
    async fn update_shard_note(&self, cursor: &PulsarCursor) -> Infallible {
        let (topic, remote) = (self.replication.topic(), self.remote.name());
        while let Some(sharding) = &self.sharding {
            let stored = cursor.notes().await.remove(source::SHARD);
            let note = sharding.note_other_than(stored.as_ref(), topic, remote).await;
            // A failure closes the cursor, which reports it.
            if Box::pin(cursor.set_note(source::SHARD, Some(note))).await.is_err() {
                break;
            }
        }
        std::future::pending().await
    }

    /// Reports an open transaction that holds entries back. It returns only if the backlog has to be drained.
    async fn watch_transactions(&self, cursor: &PulsarCursor) -> String {
        let mut hidden = None;
        loop {
            // The replicator's own stalls replace the record.
            let wait = hidden.map_or(Duration::MAX, |_| BACKLOG_INTERVAL);
            let changed = tokio::time::timeout(wait, cursor.hidden_other_than(hidden)).await;
            let is_new = changed.map(|now| hidden = now).is_ok();
            let stall = source::stall(&cursor.notes().await).and_then(|it| it.reason);
            let Some(entry) = hidden else {
                self.replication.set_open_transaction(None);
                if stall.as_deref() == Some(TRANSACTION_OPEN) {
                    source::record_stall(cursor, None).await;
                }
                continue;
            };
            let cause = format!(
                "an open transaction at the source holds back the {} entries from {entry} on; they \
                 can be replicated once it is committed, is aborted or has timed out",
                cursor.backlog()
            );
            if self.options.until_drained {
                source::record_stall(cursor, Some((TRANSACTION_OPEN, cause.clone()))).await;
                return cause;
            }
            self.replication.set_open_transaction(Some(cause.clone()));
            if stall.is_none_or(|it| is_new && it == TRANSACTION_OPEN) {
                source::record_stall(cursor, Some((TRANSACTION_OPEN, cause.clone()))).await;
            }
            if is_new {
                let (topic, remote) = (self.replication.topic(), self.remote.name());
                tracing::warn!(target: NOTICES, topic, remote, "{cause}");
            }
        }
    }

    /// Keeps the anchor until an operator's change closes the cursor.
    async fn hold(&self, cursor: &PulsarCursor, reason: Reason, detail: String) -> Next {
        self.note_anchor(cursor);
        self.wait_for(reason, detail.clone());
        let mut was_empty = cursor.backlog() == 0;
        self.note_failure(&detail, Some(cursor)).await;
        if self.options.until_drained || (reason == Reason::Gap && self.options.stop_when_blocked) {
            self.replication.started(Phase::Failed(Error::other(detail)));
            return STOPPED;
        }
        // The backlog keeps growing.
        loop {
            self.replication.metrics().measure_stored(cursor).await;
            let _ = tokio::time::timeout(BACKLOG_INTERVAL, self.update_shard_note(cursor)).await;
            self.note_anchor(cursor);
            if was_empty && cursor.backlog() > 0 {
                self.note_failure(&detail, Some(cursor)).await;
                was_empty = false;
            }
        }
    }

    fn source_failed(&self, source: &PulsarSource, error: CursorError) -> Next {
        let detail = error.to_string();
        match error {
            CursorError::NotFound(_) => {
                self.replication.report_deleted();
                self.missing(error.into())
            }
            CursorError::Standby(_)
                if self.options.until_drained
                    && self.replication.snapshot().counters.restarts == 0 =>
            {
                let message =
                    format!("{detail}; stop it, or use --follow to take over when it exits");
                self.fail(Error::other(message).with_cause(error::Cause::Standby));
                STOPPED
            }
            CursorError::Standby(_) => {
                self.wait_for(Reason::Standby, format!("{detail} in cluster {}", source.name()));
                // Each replication to the remote holds its quota.
                let topics = u32::try_from(Arc::strong_count(&self.quota)).unwrap_or(u32::MAX);
                Next::Standby(STANDBY_DELAY.max(STANDBY_DELAY_PER_TOPIC * topics))
            }
            CursorError::Unavailable(_) => {
                self.wait_for(Reason::SourceUnavailable, detail);
                Next::Reconnect
            }
            _ => {
                self.wait_for(Reason::SourceRefused, detail);
                Next::Retry
            }
        }
    }

    fn wait_for(&self, reason: Reason, detail: String) {
        let (topic, remote) = (self.replication.topic(), self.remote.name());
        let is_new = self.replication.progress().waiting.as_deref() != Some(reason.name());
        self.replication.started(Phase::Waiting(reason, detail.clone()));
        match self.replication.snapshot().state {
            _ if !is_new => {}
            ReplicationState::Blocked | ReplicationState::Retrying => self.warn(&detail),
            _ => tracing::info!(topic, remote, "{detail}"),
        }
    }

    fn note_anchor(&self, cursor: &PulsarCursor) {
        let link = (self.replication.topic(), self.remote.name());
        let gap = cursor.gap().map(|gap| source::describe_gap(gap, link));
        self.replication.set_anchor(gap, cursor.backlog());
        let evicted = Some(cursor.evicted()).filter(|it| *it > 0);
        self.replication.set_evicted(evicted.map(|entries| Evicted {
            description: source::describe_evicted(entries),
            settings: (self.remote.clone(), self.options),
        }));
        self.replication.report_dropped(Cause::Filter, cursor.take_withheld());
    }
}
