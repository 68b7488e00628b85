//! What a topic notes of itself, and what it forgets: properties, retention, the end.
//!
//! Ledgers are deleted oldest first, never the last, and only when every cursor has acknowledged them durably and
//! retention has let them go. First the record stops listing them and notes that they are to be deleted, in one
//! compare-and-set; a crash in between leaves them to the next owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use georepl_storage::{LedgerId, MetadataError};
use tokio::time::Instant;

use super::error::{AppendError, BacklogFull, ChangeError, CloseError, Refusal};
use super::{Inner, Intake, ManagedLedger, State, now_ms};
use crate::chain::LedgerState;
use crate::own_record::OwnRecord;
use crate::position::{Offset, Place, Position};
use crate::records::{ListedLedger, TopicRecord};
use crate::store::Store;

/// How long a topic keeps ledgers that every cursor has acknowledged. A ledger expires when it
/// exceeds either limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The time since the ledger was closed. `None` is unlimited.
    pub time: Option<Duration>,
    /// The payload bytes in the ledgers after it. `None` is unlimited.
    pub bytes: Option<u64>,
}

impl Retention {
    /// Keeps everything.
    pub const FOREVER: Self = Self { time: None, bytes: None };
    /// Deletes a ledger as soon as every cursor has acknowledged it.
    pub const NONE: Self = Self { time: Some(Duration::ZERO), bytes: Some(0) };

    /// As a property of a topic: milliseconds, `/`, bytes; `-` without a limit.
    fn to_property(self) -> Result<String, ChangeError> {
        let millis = |time: Duration| {
            u64::try_from(time.as_millis()).map_err(|_| ChangeError::RetentionTooLong { time })
        };
        let text = |limit: Option<u64>| limit.map_or_else(|| "-".to_owned(), |n| n.to_string());
        Ok(format!("{}/{}", text(self.time.map(millis).transpose()?), text(self.bytes)))
    }

    /// From a property of a topic; none if it is not understood.
    fn from_property(text: &str) -> Option<Self> {
        let limit = |text: &str| match text {
            "-" => Some(None),
            number => number.parse::<u64>().ok().map(Some),
        };
        let (time, bytes) = text.split_once('/')?;
        let time = limit(time)?.map(Duration::from_millis);
        Some(Self { time, bytes: limit(bytes)? })
    }
}

/// The part of a topic that retention allows to delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// The number of ledgers, counted from the oldest.
    pub ledgers: u64,
    /// The number of entries in them.
    pub entries: u64,
}

/// A limit for the slowest cursor's backlog. georepl's internal cursors
/// ([`OWN_CURSORS`](crate::OWN_CURSORS)) do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogQuota {
    /// The payload bytes from that cursor's mark-delete position to the end.
    pub bytes: u64,
    /// What happens to publishers at the limit.
    pub beyond: BeyondQuota,
}

/// What happens to publishers when a topic is at its backlog quota. Published entries are never
/// dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeyondQuota {
    /// They wait until the slowest cursor advances.
    Hold,
    /// Their appends are refused.
    Refuse,
}

/// Whether a topic may be trimmed now.
pub(super) type TrimGuard = Box<dyn Fn(&ManagedLedger) -> bool + Send + Sync>;

/// The topic's record as its owner knows it. Whoever holds it may change the record.
pub(super) struct Recorded {
    pub(super) own: OwnRecord,
    pub(super) noted: Noted,
    deletion: Deletion,
    token: String,
}

/// What the record says besides its ledgers. It is changed by putting another, so that a put which fails or is dropped
/// leaves nothing behind that is not stored.
#[derive(Clone)]
pub(super) struct Noted {
    properties: BTreeMap<String, String>,
    pub(super) terminated: Option<Place>,
    /// Ledgers that the record lists no more and that may still be there.
    pub(super) deleting: Vec<LedgerId>,
    /// The topic's own, as it is stored: a later version may mean something by it that is not understood here. None if
    /// that of its owner's settings applies.
    retention: Option<String>,
    /// The entries that trimming has deleted.
    trimmed: u64,
    /// The place after the last of them, if it is known.
    pub(super) trimmed_end: Option<Place>,
}

/// Whether it is known what became of the last deletion.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deletion {
    Decided,
    /// The store did not answer: the record may come to list less than it seems to.
    InDoubt,
}

/// The property with the token of the owner that wrote the record: nobody else ever writes the same bytes.
const OWNER: &str = "georepl.owner";
/// The property with the ledgers that are to be deleted.
const DELETING: &str = "georepl.deleting";
/// The property with the topic's own retention.
const RETENTION: &str = "georepl.retention";
const TRIMMED: &str = "georepl.trimmed";
const TRIMMED_END: &str = "georepl.trimmed-end";

/// Parses `LEDGER ENTRIES FIRST`. An older version may have trimmed more and kept the property, so it counts only
/// while the record starts with the ledger `FIRST`.
fn trimmed_end_in(property: &str, record: &TopicRecord) -> Option<Place> {
    let numbers: Vec<u64> = property.split(' ').map(|it| it.parse().ok()).collect::<Option<_>>()?;
    let [ledger, entries, first] = numbers[..] else { return None };
    (record.ledgers.first()?.ledger.get() == first)
        .then_some(Place { ledger: LedgerId(ledger), entries })
}

/// Ledgers that are noted as to be deleted. A number that is none can only be somebody else's: it is left alone.
fn deleting_in(noted: Option<&str>) -> impl Iterator<Item = LedgerId> {
    let noted = noted.unwrap_or_default().split(',');
    noted.filter_map(|id| id.parse().ok()).map(LedgerId)
}

/// Whether the record of a topic lists a ledger, or notes that it is to be deleted.
pub(crate) fn has_in_record(record: &TopicRecord, ledger: LedgerId) -> bool {
    let mut deleting = deleting_in(record.properties.get(DELETING).map(String::as_str));
    record.ledgers.iter().any(|listed| listed.ledger == ledger)
        || deleting.any(|noted| noted == ledger)
}

impl Recorded {
    /// What was found under the topic's key, of which `record` was read.
    pub(super) fn new(own: OwnRecord, record: &TopicRecord) -> Self {
        let mut properties = record.properties.clone();
        properties.remove(OWNER);
        let deleting = deleting_in(properties.remove(DELETING).as_deref()).collect();
        let retention = properties.remove(RETENTION);
        let trimmed = properties.remove(TRIMMED).and_then(|it| it.parse().ok()).unwrap_or(0);
        let trimmed_end = properties.remove(TRIMMED_END).and_then(|it| trimmed_end_in(&it, record));
        let terminated = record.terminated;
        let noted = Noted { properties, terminated, deleting, retention, trimmed, trimmed_end };
        let token = format!("{:016x}", fastrand::u64(..));
        Self { own, noted, deletion: Deletion::Decided, token }
    }

    /// Lists these ledgers, and notes what is noted.
    pub(super) async fn put(
        &mut self,
        store: &Store,
        ledgers: Vec<ListedLedger>,
    ) -> Result<(), MetadataError> {
        self.put_noting(store, ledgers, self.noted.clone()).await
    }

    /// Lists these ledgers, and notes this from then on.
    pub(super) async fn put_noting(
        &mut self,
        store: &Store,
        ledgers: Vec<ListedLedger>,
        mut noted: Noted,
    ) -> Result<(), MetadataError> {
        // An ID that was marked for deletion through another cluster may name a listed ledger of this one.
        noted.deleting.retain(|id| ledgers.binary_search_by_key(id, |l| l.ledger).is_err());
        self.own.put(store, self.encode(ledgers, &noted)).await?;
        self.noted = noted;
        // Nothing that was put earlier can land any more.
        self.deletion = Deletion::Decided;
        Ok(())
    }

    pub(super) fn encode(&self, ledgers: Vec<ListedLedger>, noted: &Noted) -> Bytes {
        let mut properties = noted.properties.clone();
        properties.insert(OWNER.into(), self.token.clone());
        if !noted.deleting.is_empty() {
            let ids: Vec<_> =
                noted.deleting.iter().map(|ledger| ledger.get().to_string()).collect();
            properties.insert(DELETING.into(), ids.join(","));
        }
        if let Some(retention) = &noted.retention {
            properties.insert(RETENTION.into(), retention.clone());
        }
        if noted.trimmed > 0 {
            properties.insert(TRIMMED.into(), noted.trimmed.to_string());
        }
        if let Some((Place { ledger, entries }, first)) = noted.trimmed_end.zip(ledgers.first()) {
            let end = format!("{} {entries} {}", ledger.get(), first.ledger.get());
            properties.insert(TRIMMED_END.into(), end);
        }
        TopicRecord { ledgers, terminated: noted.terminated, properties }.encode()
    }

    /// Lists these ledgers, and notes that those which are listed no more are to be deleted.
    pub(super) async fn put_deleting(
        &mut self,
        store: &Store,
        kept: Vec<ListedLedger>,
        deleted: impl IntoIterator<Item = LedgerId>,
        trimmed: &[ListedLedger],
    ) -> Result<(), MetadataError> {
        let mut noted = self.noted.clone();
        for &ListedLedger { ledger, end } in trimmed {
            let entries = end.map_or(0, |it| it.entries);
            noted.trimmed = noted.trimmed.saturating_add(entries);
            if entries > 0 {
                noted.trimmed_end = Some(Place { ledger, entries });
            }
        }
        let all: BTreeSet<_> = noted.deleting.into_iter().chain(deleted).collect();
        noted.deleting = all.into_iter().collect();
        // Before the put, which may be dropped, or not be answered.
        self.deletion = Deletion::InDoubt;
        self.put_noting(store, kept, noted).await
    }
}

impl Noted {
    /// The topic's retention, if that of its owner's settings is `default`.
    pub(super) fn retention(&self, default: Retention) -> Retention {
        let Some(text) = &self.retention else { return default };
        Retention::from_property(text).unwrap_or_else(|| {
            tracing::warn!(
                text,
                "the topic's stored retention policy is invalid, so trimming is disabled; set the retention again"
            );
            // Which can be made up for.
            Retention::FOREVER
        })
    }
}

impl ManagedLedger {
    /// The properties in the topic's metadata.
    pub async fn properties(&self) -> BTreeMap<String, String> {
        self.0.record.lock().await.noted.properties.clone()
    }

    /// The number of entries that trimming has deleted. Versions up to 0.1.1 did not count them.
    #[doc(hidden)]
    pub async fn trimmed_entries(&self) -> u64 {
        self.0.record.lock().await.noted.trimmed
    }

    /// Changes the topic's properties atomically and durably. `None` removes a property.
    ///
    /// If the future is dropped, the change may still be made.
    ///
    /// # Errors
    /// [`ChangeError`]. If the store did not respond, the change may still be made.
    pub async fn set_properties(
        &self,
        changes: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Result<(), ChangeError> {
        let inner = &self.0;
        let changes: Vec<_> = changes.into_iter().collect();
        if let Some((name, _)) = changes
            .iter()
            .find(|(name, _)| [OWNER, DELETING, RETENTION, TRIMMED, TRIMMED_END].contains(&&**name))
        {
            return Err(ChangeError::ReservedProperty { name: name.clone() });
        }
        let mut record = inner.record.lock().await;
        let listed = inner.listed_if_open()?;
        let mut noted = record.noted.clone();
        let grows = changes.iter().any(|(_, value)| value.is_some());
        for (name, value) in changes {
            match value {
                Some(value) => noted.properties.insert(name, value),
                None => noted.properties.remove(&name),
            };
        }
        if grows {
            inner.check_properties(&record, &noted)?;
        }
        let put = record.put_noting(&inner.store, listed, noted).await;
        inner.changed(put)
    }

    /// The retention that applies to the topic.
    pub fn retention(&self) -> Retention {
        self.0.state.lock().retention
    }

    /// Durably stores a retention for this topic. It replaces
    /// [`ManagedLedgerConfig::retention`](crate::ManagedLedgerConfig::retention), also after a
    /// reopen. The next [`trim`](Self::trim) deletes what has expired.
    ///
    /// If the future is dropped, the change may still be made.
    ///
    /// # Errors
    /// [`ChangeError`]. If the store did not respond, the change may still be made.
    pub async fn set_retention(&self, retention: Retention) -> Result<(), ChangeError> {
        self.store_retention(Some(retention.to_property()?), retention).await
    }

    /// Removes the topic's own retention, so that `default` applies.
    #[doc(hidden)]
    pub async fn remove_retention(&self, default: Retention) -> Result<(), ChangeError> {
        self.store_retention(None, default).await
    }

    async fn store_retention(
        &self,
        property: Option<String>,
        retention: Retention,
    ) -> Result<(), ChangeError> {
        let inner = &self.0;
        let mut record = inner.record.lock().await;
        let listed = inner.listed_if_open()?;
        let noted = Noted { retention: property, ..record.noted.clone() };
        let put = record.put_noting(&inner.store, listed, noted).await;
        if put.is_ok() {
            inner.state.lock().retention = retention;
        }
        inner.changed(put)
    }

    /// Replaces [`ManagedLedgerConfig::retention`](crate::ManagedLedgerConfig::retention) for this handle.
    #[doc(hidden)]
    pub async fn set_default_retention(&self, retention: Retention) {
        let record = self.0.record.lock().await;
        self.0.state.lock().retention = record.noted.retention(retention);
    }

    /// The retention that is stored with the topic, if it has one.
    #[doc(hidden)]
    pub async fn own_retention(&self) -> Option<Retention> {
        let record = self.0.record.lock().await;
        record.noted.retention.as_ref().map(|_| record.noted.retention(Retention::FOREVER))
    }

    /// Whether only georepl's own cursors keep an expired ledger, or keep an aged one from rolling over.
    #[doc(hidden)]
    pub fn waits_for_own_cursors(&self) -> bool {
        let floors = [self.0.floor(), self.0.backlog_start()];
        let (state, now) = (self.0.state.lock(), now_ms());
        let [with, without] =
            floors.map(|it| (state.expired(it, &state.retention, now), state.is_aged(it, now)));
        with != without
    }

    /// What a trim would delete now if the topic had this retention, once georepl's own cursors have moved on.
    pub fn expired(&self, retention: &Retention) -> Expired {
        let expired = self.expired_by_cursors(retention);
        if expired.ledgers == 0 || self.0.may_trim() { expired } else { Expired::default() }
    }

    /// Makes every trim ask `may_trim` first, so that an owner can keep entries for a cursor that does not exist yet.
    /// Only the first call has an effect. The guard must not block. Call [`trim_if_due`](Self::trim_if_due) when its
    /// result may have changed.
    #[doc(hidden)]
    pub fn set_trim_guard(&self, may_trim: impl Fn(&Self) -> bool + Send + Sync + 'static) {
        let _ = self.0.trim_guard.set(Box::new(may_trim));
    }

    /// Starts a trim in the background if there is anything to delete.
    #[doc(hidden)]
    pub fn trim_if_due(&self) {
        self.0.let_go();
    }

    /// [`expired`](Self::expired) without the trim guard, which only delays a trim.
    #[doc(hidden)]
    pub fn expired_by_cursors(&self, retention: &Retention) -> Expired {
        let floor = self.0.backlog_start();
        let state = self.0.state.lock();
        // An owner would first create a ledger after the last one of a view, or of a topic that is resuming.
        let last_stays = !state.is_terminated()
            && (!(self.is_read_only() || state.is_resuming())
                || state.chain.ledgers().next_back().is_some_and(|last| last.entries == 0));
        let ledgers = state.expired_but(usize::from(last_stays), floor, retention, now_ms());
        let entries = state.chain.ledgers().take(ledgers).map(|info| info.entries).sum();
        Expired { ledgers: ledgers as u64, entries }
    }

    /// Deletes the oldest ledgers that every cursor has acknowledged and that have expired, and
    /// returns their number. The topic also trims when a cursor advances or a ledger rolls over,
    /// but it has no timer.
    ///
    /// If the future is dropped, the trim continues.
    ///
    /// # Errors
    /// [`ChangeError`]. No entry that a cursor needs is deleted.
    pub async fn trim(&self) -> Result<u64, ChangeError> {
        let inner = self.0.clone();
        let trimming = self.0.runtime.spawn(async move {
            let trimmed = inner.trim().await?;
            if trimmed == 0 {
                // Earlier owners may have left deletions unfinished.
                inner.delete_ledgers(inner.closing()).await;
            }
            Ok(trimmed)
        });
        trimming
            .await
            .unwrap_or_else(|_| Err(self.0.write_failed("the topic's runtime shut down").into()))
    }

    /// Rules out that a deletion lands late which the store did not answer for. Only then may a cursor durably begin where
    /// it deletes, or go back there: else the next owner would find that place deleted. That no later deletion begins
    /// meanwhile is for the caller to see to.
    pub(crate) async fn decide_deletion(&self) -> Result<(), ChangeError> {
        let inner = &self.0;
        let mut record = inner.record.lock().await;
        if record.deletion == Deletion::Decided {
            return Ok(());
        }
        let listed = inner.listed_if_open()?;
        let put = record.put(&inner.store, listed).await;
        inner.changed(put)
    }

    /// Deletes the ledgers and the record of a topic whose cursors are gone. Refuses appends and reads from now on.
    pub(crate) async fn delete_without_cursors(&self) -> Result<(), ChangeError> {
        let inner = &self.0;
        // What it holds is not wanted; whether its end could be recorded does not matter.
        if let Err(error) = self.close().await {
            tracing::debug!(
                topic = &*inner.topic,
                "deleting a topic that failed to close: {error}"
            );
        }
        inner.give_up_record().await?;
        inner.delete_ledgers(std::future::pending()).await;
        let mut record = inner.record.lock().await;
        if let Some(ledger) = record.noted.deleting.first() {
            let reason = "its bookkeeping is kept until it is deleted".into();
            let key = georepl_storage::ledger_key(*ledger);
            return Err(MetadataError::Unavailable { key, reason }.into());
        }
        let deleted = record.own.delete(&inner.store).await;
        inner.changed(deleted)
    }

    /// Terminates the topic permanently, and returns its last position. New appends are refused,
    /// pending ones complete, and readers learn that no entry will follow. It may be repeated.
    ///
    /// # Errors
    /// [`CloseError`]. Call it again.
    pub async fn terminate(&self) -> Result<Option<Position>, CloseError> {
        let inner = &self.0;
        {
            let mut state = inner.state.lock();
            match &state.intake {
                Intake::Open => {
                    let topic = inner.topic.clone();
                    state.intake = Intake::Refused(Refusal::Terminated { topic });
                    state.outage.may_resume = false;
                }
                Intake::Refused(Refusal::Terminated { .. }) => {}
                Intake::Refused(refusal) => return Err(CloseError::Refused(refusal.clone())),
            }
        }
        inner.stop_waiting();
        inner.close_current().await?;
        if !self.is_terminated() {
            // A failure or a close came in between.
            let refusal = self.refusal().expect("a topic that was terminated takes no appends");
            return Err(CloseError::Refused(refusal));
        }
        for (_, cursor) in inner.registered_by_name() {
            cursor.terminated();
        }
        Ok(self.last_confirmed())
    }

    /// Whether the topic is terminated.
    pub fn is_terminated(&self) -> bool {
        self.0.state.lock().is_terminated()
    }
}

impl Inner {
    /// Lists no ledger any more, so that it is an empty topic for whoever opens it, and notes that all are to be deleted.
    /// Whatever a handle of this topic is asked later is refused: it would write the record again.
    async fn give_up_record(self: &Arc<Self>) -> Result<(), ChangeError> {
        // A cursor that is being opened has its record before it is known here.
        let _opening = self.opening.lock().await;
        let mut record = self.record.lock().await;
        let closed = Refusal::Closed { topic: self.topic.clone() };
        let listed = {
            let is_needed = self.cursors.lock().values().any(|cursor| cursor.is_durable());
            let mut state = self.state.lock();
            match &state.intake {
                Intake::Refused(refusal @ (Refusal::Fenced { .. } | Refusal::Lost { .. })) => {
                    return Err(refusal.clone().into());
                }
                // One that was opened after the others were removed.
                Intake::Open | Intake::Refused(_) if is_needed => return Err(closed.into()),
                Intake::Open | Intake::Refused(_) => {}
            }
            state.intake = Intake::Refused(closed);
            state.listed()
        };
        let deleted = listed.into_iter().map(|listed| listed.ledger);
        let put = record.put_deleting(&self.store, Vec::new(), deleted, &[]).await;
        self.changed(put)?;
        // Nor is its end to be recorded any more, if that was not possible.
        self.state.lock().current = None;
        Ok(())
    }

    /// Wakes publishers that wait, so that they see why they must not.
    pub(super) fn stop_waiting(&self) {
        self.budget.close();
        self.lifecycle.notify_waiters();
        self.activity.notify_waiters();
        self.floor_moved.notify_waiters();
    }

    pub(super) async fn trim(self: &Arc<Self>) -> Result<u64, ChangeError> {
        let deleted = {
            let _opening = self.opening.lock().await;
            let mut record = self.record.lock().await;
            let mut listed = self.listed_if_open()?;
            let floor = self.floor();
            let gone = {
                let state = self.state.lock();
                state.expired(floor, &state.retention, now_ms())
            };
            if gone == 0 || !self.may_trim() {
                return Ok(0);
            }
            let kept = listed.split_off(gone);
            let deleted = listed.iter().map(|listed| listed.ledger);
            let put = record.put_deleting(&self.store, kept, deleted, &listed).await;
            self.changed(put)?;
            let start = {
                let mut state = self.state.lock();
                state.chain.trim_oldest(gone);
                for listed in &listed {
                    state.closed_at_ms.remove(&listed.ledger);
                }
                state.chain.start()
            };
            for (_, cursor) in self.registered_by_name() {
                cursor.trimmed(start);
            }
            listed
        };
        for listed in &deleted {
            self.handles.remove(listed.ledger);
        }
        self.delete_ledgers(self.closing()).await;
        Ok(deleted.len() as u64)
    }

    /// Deletes, in a task, what the record lists no more.
    pub(super) fn start_deleting(self: &Arc<Self>) {
        let inner = self.clone();
        self.delete_in_task(async move { inner.delete_ledgers(inner.closing()).await });
    }

    pub(super) fn delete_in_task(&self, deletion: impl Future<Output = ()> + Send + 'static) {
        let mut deletions = self.deletions.lock();
        // Those that have ended.
        while deletions.try_join_next().is_some() {}
        // Boxed, because the set keeps the memory of a finished task until the next call.
        deletions.spawn_on(Box::pin(deletion), &self.runtime);
    }

    /// Ends the tasks that delete ledgers: those that do not end by then are dropped.
    pub(super) async fn end_deletions(&self, patience_until: Instant) {
        let mut deletions = std::mem::take(&mut *self.deletions.lock());
        let all = async { while deletions.join_next().await.is_some() {} };
        let _ = tokio::time::timeout_at(patience_until, all).await;
        deletions.shutdown().await;
    }

    /// Deletes what the record lists no more, without holding it up. What is not deleted stays noted.
    pub(super) async fn delete_ledgers(&self, stop: impl Future<Output = ()>) {
        let _deletion = self.deletion.lock().await;
        let deleting = self.record.lock().await.noted.deleting.clone();
        let deleted = self.ledgers().delete(deleting, stop).await;
        self.record.lock().await.noted.deleting.retain(|ledger| !deleted.contains(ledger));
    }

    pub(super) fn trim_is_due(self: &Arc<Self>) -> bool {
        self.has_expired_ledgers() && self.may_trim()
    }

    /// The caller holds neither the state's lock nor that of the cursors.
    fn may_trim(self: &Arc<Self>) -> bool {
        self.trim_guard.get().is_none_or(|may_trim| may_trim(&ManagedLedger(self.clone())))
    }

    fn has_expired_ledgers(&self) -> bool {
        let floor = self.floor();
        let state = self.state.lock();
        let may_change =
            matches!(state.intake, Intake::Open | Intake::Refused(Refusal::Terminated { .. }));
        let may_change = self.view.is_none() && (may_change || state.is_resuming());
        may_change && state.expired(floor, &state.retention, now_ms()) > 0
    }

    /// The ledgers as the record lists them, while this owner may change it.
    fn listed_if_open(&self) -> Result<Vec<ListedLedger>, ChangeError> {
        let state = self.state.lock();
        match &state.intake {
            Intake::Open | Intake::Refused(Refusal::Terminated { .. }) => Ok(state.listed()),
            Intake::Refused(_) if state.is_resuming() => Ok(state.listed()),
            Intake::Refused(refusal) => Err(refusal.clone().into()),
        }
    }

    /// Judges a change of the record.
    pub(super) fn changed(
        self: &Arc<Self>,
        put: Result<(), MetadataError>,
    ) -> Result<(), ChangeError> {
        match put {
            Ok(()) => Ok(()),
            Err(error) if error.leaves_doubt() => Err(error.into()),
            Err(_) => {
                self.fail(self.fenced());
                Err(self.fenced().into())
            }
        }
    }

    /// Waits while the topic is at its quota.
    pub(super) async fn within_quota(&self) -> Result<(), AppendError> {
        let Some(quota) = self.config.backlog_quota else { return Ok(()) };
        loop {
            // Made before the backlog is asked for: a move in between is not missed.
            let moved = self.floor_moved.notified();
            if let Intake::Refused(refusal) = &self.state.lock().intake {
                return Err(refusal.clone().into());
            }
            match (self.backlog_full(), quota.beyond) {
                (None, _) => return Ok(()),
                (Some(_), BeyondQuota::Hold) => moved.await,
                (Some(full), BeyondQuota::Refuse) => return Err(full.into()),
            }
        }
    }

    pub(super) fn backlog_full(&self) -> Option<BacklogFull> {
        let bytes_max = self.config.backlog_quota?.bytes;
        let start = self.backlog_start();
        let backlog = self.state.lock().chain.bytes_from(start);
        let topic = &self.topic;
        (backlog >= bytes_max).then(|| BacklogFull { topic: topic.clone(), backlog, bytes_max })
    }
}

impl State {
    /// Not before its end is recorded.
    fn is_terminated(&self) -> bool {
        matches!(self.intake, Intake::Refused(Refusal::Terminated { .. })) && self.current.is_none()
    }

    /// How many of the oldest ledgers nobody needs: every cursor has acknowledged them, and they are too old, or what
    /// follows them is enough.
    fn expired(&self, floor: Offset, retention: &Retention, now_ms: u64) -> usize {
        self.expired_but(usize::from(!self.is_terminated()), floor, retention, now_ms)
    }

    /// The same, if the newest `kept` ledgers must stay.
    pub(super) fn expired_but(
        &self,
        kept: usize,
        floor: Offset,
        retention: &Retention,
        now_ms: u64,
    ) -> usize {
        let mut bytes_left = self.chain.bytes();
        let mut end = self.chain.start();
        let ledgers = self.chain.ledgers();
        let removable = ledgers.len().saturating_sub(kept);
        let mut expired = 0;
        for info in ledgers.take(removable) {
            end = end.plus(info.entries);
            // A clock that was set back makes nothing older.
            let age_ms = now_ms
                .saturating_sub(self.closed_at_ms.get(&info.ledger).copied().unwrap_or(now_ms));
            let too_old = retention.time.is_some_and(|time| u128::from(age_ms) >= time.as_millis());
            bytes_left -= info.bytes;
            let enough_follows = retention.bytes.is_some_and(|bytes| bytes_left >= bytes);
            if info.state == LedgerState::Open || end > floor || !(too_old || enough_follows) {
                break;
            }
            expired += 1;
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimmed_end_is_ignored_after_an_older_version_has_trimmed_more() {
        let parse = |property, first| {
            let ledgers = vec![ListedLedger { ledger: LedgerId(first), end: None }];
            let record = TopicRecord { ledgers, terminated: None, properties: BTreeMap::new() };
            trimmed_end_in(property, &record)
        };
        assert_eq!(parse("4 100 7", 7), Some(Place { ledger: LedgerId(4), entries: 100 }));
        assert_eq!([parse("4 100 7", 9), parse("4 100", 7), parse("4 x 7", 7)], [None; 3]);
    }
}
