//! Markers and settings in the metadata store.
//!
//! | Key | Value |
//! |---|---|
//! | `underreplication/ledgers/urL…` | BookKeeper's marker |
//! | `underreplication/locks/urL…` | The worker, ephemeral |
//! | `underreplication/auditorelection/V_…` | A candidate, ephemeral |
//! | `underreplication/disable` | Exists while AutoRecovery is disabled |
//! | `underreplication/lostBookieRecoveryDelay` | Seconds. Rewriting it triggers an audit. |
//! | `underreplication/checkallledgersctime` | When the last check ended |
//! | `audit-trigger` | Writing it triggers an audit while no delay is stored |
//! | `repair-attempts/L…` | The next attempt, and why the last one failed; ephemeral |
//!
//! On ZooKeeper, `underreplication` is BookKeeper's znode below the ledgers root.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use prost::Message;

use super::AutoRecovery;
use super::plan::{Ledger, UNBOUNDED};
use super::report::Error;
use crate::id::{BookieId, EntryId, Instance, LedgerId};
use crate::marks;
use crate::metadata::underreplication::{self as format, MARKERS, Marker, marker_key};
use crate::metadata::{Expected, LedgerState, MetadataError, Version, Versioned, ledger_key};
use crate::shortfall::Shortfall;

const LAYOUT: &str = "underreplication/LAYOUT";
const DISABLE: &str = "underreplication/disable";
const DELAY: &str = "underreplication/lostBookieRecoveryDelay";
const TRIGGER: &str = "audit-trigger";
pub(super) const LAST_CHECK: &str = "underreplication/checkallledgersctime";
pub(super) const COOKIES: &str = "cookies";

/// How often a compare-and-set is tried.
pub(super) const WRITES_MAX: usize = 4;

/// The cluster-wide settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) enabled: bool,
    pub(super) delay: Duration,
    /// Changes when an operator sets the delay or triggers an audit.
    pub(super) delay_version: Option<Version>,
    /// Changes when an operator triggers an audit while no delay is stored.
    pub(super) trigger_version: Option<Version>,
}

impl AutoRecovery {
    /// Enables or disables all auditors and workers of the cluster, including Java's.
    ///
    /// # Errors
    /// [`Error::Metadata`].
    pub async fn set_enabled(&self, enabled: bool) -> Result<(), Error> {
        if enabled {
            self.remove(DISABLE).await?;
        } else {
            self.update(DISABLE, |_| Bytes::from_static(b"disabled")).await?;
        }
        Ok(())
    }

    /// Sets how long one bookie may be absent before its ledgers are marked, in whole seconds.
    ///
    /// # Errors
    /// [`Error::Metadata`].
    pub async fn set_lost_bookie_delay(&self, delay: Duration) -> Result<(), Error> {
        // Java parses an int.
        let seconds = delay.as_secs().min(i32::MAX as u64);
        // Writing the same value again would trigger an audit.
        let settings = self.settings().await?;
        if settings.delay_version.is_some() && settings.delay.as_secs() == seconds {
            return Ok(());
        }
        Ok(self.update(DELAY, |_| seconds.to_string().into()).await?)
    }

    /// Makes the elected auditor audit now, without the lost-bookie delay. Workers retry their
    /// blocked ledgers.
    ///
    /// # Errors
    /// [`Error::Disabled`] and [`Error::Metadata`].
    pub async fn trigger_audit(&self) -> Result<(), Error> {
        self.require_enabled().await?;
        // A Java auditor applies its configured delay only if none is stored, so none is created.
        let key = if self.get_latest(DELAY).await?.is_some() { DELAY } else { TRIGGER };
        Ok(self.update(key, |found| found.cloned().unwrap_or_else(|| "0".into())).await?)
    }

    /// Makes the elected auditor start its periodic check of replicas now. A Java auditor notices
    /// this only when it restarts.
    ///
    /// # Errors
    /// [`Error::Disabled`] and [`Error::Metadata`].
    pub async fn trigger_check(&self) -> Result<(), Error> {
        self.require_enabled().await?;
        Ok(self.set_last_check(SystemTime::UNIX_EPOCH).await?)
    }

    pub(super) async fn require_enabled(&self) -> Result<(), Error> {
        self.require_known_layout().await?;
        self.get(DISABLE).await?.map_or(Ok(()), |_| Err(Error::Disabled))
    }

    pub(super) async fn require_known_layout(&self) -> Result<(), Error> {
        match self.get(LAYOUT).await? {
            Some(found) if !format::is_basic_layout(&found.value) => Err(Error::UnknownLayout),
            _ => Ok(()),
        }
    }

    pub(super) async fn settings(&self) -> Result<Settings, MetadataError> {
        let (disabled, delay) = futures::try_join!(self.get(DISABLE), self.get(DELAY))?;
        let seconds = |found: &Versioned| str::from_utf8(&found.value).ok()?.trim().parse().ok();
        let trigger = match delay {
            Some(_) => None,
            None => if_authorized(self.get(TRIGGER).await)?.flatten(),
        };
        Ok(Settings {
            enabled: disabled.is_none(),
            delay: Duration::from_secs(delay.as_ref().and_then(seconds).unwrap_or(0)),
            delay_version: delay.map(|found| found.version),
            trigger_version: trigger.map(|found| found.version),
        })
    }

    pub(super) async fn set_last_check(&self, time: SystemTime) -> Result<(), MetadataError> {
        let value = CheckTime { millis: Some(to_millis(time)) }.encode_to_vec();
        self.update(LAST_CHECK, |_| value.clone().into()).await
    }

    /// Marks a ledger for these members.
    ///
    /// A Java worker closes a marked ledger, and believes the NoSuchEntry of a wiped bookie when it does.
    /// An open ledger therefore gets a marker that only georepl's workers read.
    pub(super) async fn mark(
        &self,
        ledger: Ledger<'_>,
        bookies: &[BookieId],
    ) -> Result<(), MetadataError> {
        // Java's workers need ZooKeeper, which orders its keys.
        if matches!(ledger.metadata.state(), LedgerState::Closed(_))
            || self.creation_order(&ledger_key(ledger.id)).await?.is_none()
        {
            return self.publish(ledger.id, bookies).await;
        }
        let merge = |found: Option<&Bytes>| {
            let Some(mut list) = found.map_or(Some(Vec::new()), |found| Shortfall::decode(found))
            else {
                return found.cloned().unwrap_or_default();
            };
            for bookie in bookies {
                Shortfall::note(&mut list, bookie, EntryId::FIRST, UNBOUNDED);
            }
            Shortfall::encode(&list)
        };
        match self.update(&marks::mark_key(ledger.id), merge).await {
            Err(MetadataError::NotAuthorized { .. }) if !self.has_new_cookie(ledger).await? => {
                self.publish(ledger.id, bookies).await
            }
            marked => marked.inspect(|()| self.shared.meters.markers_published.increment(1)),
        }
    }

    /// Whether a member of the last ensemble, registered or not, has a cookie that is newer than the ledger.
    async fn has_new_cookie(&self, ledger: Ledger<'_>) -> Result<bool, MetadataError> {
        let created = self.creation_order(&ledger_key(ledger.id)).await?;
        for member in ledger.metadata.last_ensemble().1 {
            let joined = ledger.metadata.instance_of(member).or(created);
            if self.creation_order(&format!("{COOKIES}/{member}")).await? > joined {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) async fn creation_order(
        &self,
        key: &str,
    ) -> Result<Option<Instance>, MetadataError> {
        self.core().metadata(key, self.core().store.newest_instance_at_creation(key)).await
    }

    /// Adds bookies to BookKeeper's marker. No bookies make a placement marker.
    ///
    /// The version changes even if the marker already names them, so that a worker that has just
    /// verified them cannot remove it.
    pub(super) async fn publish(
        &self,
        ledger: LedgerId,
        bookies: &[BookieId],
    ) -> Result<(), MetadataError> {
        let merge = |found: Option<&Bytes>| {
            let mut marker = match found.map(|found| Marker::decode(found)) {
                Some(Ok(marker)) => marker,
                None => Marker::default(),
                // Workers verify every replica of a ledger whose marker they cannot read.
                Some(Err(_)) => return found.cloned().unwrap_or_default(),
            };
            for bookie in bookies {
                if !marker.replicas.contains(bookie) {
                    marker.replicas.push(bookie.clone());
                }
            }
            marker.ctime.get_or_insert_with(|| to_millis(SystemTime::now()));
            marker.encode()
        };
        self.update(&marker_key(ledger), merge).await?;
        self.shared.meters.markers_published.increment(1);
        Ok(())
    }

    /// The ledgers with a marker of an auditor or of their writer. On ZooKeeper this can include a
    /// ledger whose marker left only its parent znode behind.
    pub(super) async fn marked(&self) -> Result<BTreeSet<LedgerId>, MetadataError> {
        let (names, by_writers) = futures::join!(self.children(MARKERS), marks::all(self.core()));
        let (names, by_writers) = (names?, if_authorized(by_writers)?.unwrap_or_default());
        Ok(names.iter().filter_map(|name| format::ledger_of(name)).chain(by_writers).collect())
    }

    /// Records, for [`list`](Self::list), when and why a ledger is tried again.
    pub(super) async fn record_attempt(&self, ledger: LedgerId, attempt: &Attempt) {
        let (key, core) = (attempt_key(ledger), self.core());
        let Attempt { next, code, reason } = attempt;
        let value = Bytes::from(format!("{} {code} {reason}", to_millis(*next)));
        // The record only informs operators, so a failure changes nothing.
        let _ = match self.get(&key).await {
            Ok(Some(found)) => self.put(&key, value, Expected::Version(found.version)).await,
            _ => core.metadata(&key, core.store.create_ephemeral(&key, value)).await,
        };
    }

    pub(super) async fn forget_attempt(&self, ledger: LedgerId) {
        let key = attempt_key(ledger);
        if let Ok(Some(found)) = self.get(&key).await {
            // It also ends with the session.
            let _ = self.delete(&key, found.version).await;
        }
    }

    pub(super) async fn last_attempt(&self, ledger: LedgerId) -> Option<Attempt> {
        let found = self.get(&attempt_key(ledger)).await.ok()??;
        let (next, rest) = str::from_utf8(&found.value).ok()?.split_once(' ')?;
        let (code, reason) = rest.split_once(' ')?;
        let next = from_millis(next.parse().ok()?)?;
        Some(Attempt { next, code: code.to_owned(), reason: reason.to_owned() })
    }

    pub(super) async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.core().metadata(key, self.core().store.get(key)).await
    }

    pub(super) async fn get_latest(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.core().metadata(key, self.core().store.get_latest(key)).await
    }

    pub(super) async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError> {
        self.core().metadata(key, self.core().store.children(key)).await
    }

    pub(super) async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        self.core().metadata(key, self.core().store.put(key, value, expected)).await
    }

    /// Deletes one version of a key. A key that is already gone is no error.
    pub(super) async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError> {
        match self.core().metadata(key, self.core().store.delete(key, version)).await {
            Err(MetadataError::NotFound { .. }) => Ok(()),
            result => result,
        }
    }

    pub(super) async fn remove(&self, key: &str) -> Result<(), MetadataError> {
        if let Some(found) = self.get_latest(key).await? {
            self.delete(key, found.version).await?;
            self.shared.changed.notify_one();
        }
        Ok(())
    }

    /// Writes what `change` makes of a key's value, by compare-and-set.
    pub(super) async fn update(
        &self,
        key: &str,
        change: impl Fn(Option<&Bytes>) -> Bytes,
    ) -> Result<(), MetadataError> {
        let mut retries = 1..WRITES_MAX;
        loop {
            let found = self.get(key).await?;
            let value = change(found.as_ref().map(|found| &found.value));
            // The store takes no empty value, but another client may have left one.
            let value = if value.is_empty() { "0".into() } else { value };
            let expected = found.map_or(Expected::Absent, |found| Expected::Version(found.version));
            match self.put(key, value, expected).await {
                Ok(_) => break,
                Err(error) => retries.next().map(drop).ok_or(error)?,
            }
        }
        self.shared.changed.notify_one();
        Ok(())
    }
}

/// Writers' markers belong to their region's login. A worker with another login does without them.
pub(super) fn if_authorized<T>(
    result: Result<T, MetadataError>,
) -> Result<Option<T>, MetadataError> {
    match result {
        Err(MetadataError::NotAuthorized { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// A worker's record of a failed attempt.
pub(super) struct Attempt {
    pub(super) next: SystemTime,
    pub(super) code: String,
    pub(super) reason: String,
}

fn attempt_key(ledger: LedgerId) -> String {
    format!("repair-attempts/{}", ledger.name())
}

#[derive(Message)]
struct CheckTime {
    #[prost(int64, optional, tag = "1")]
    millis: Option<i64>,
}

/// When the last complete check ended.
pub(super) fn last_check(stored: &Versioned) -> Option<SystemTime> {
    from_millis(CheckTime::decode(&stored.value[..]).ok()?.millis.filter(|millis| *millis > 0)?)
}

fn to_millis(time: SystemTime) -> i64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(i64::MAX)
}

pub(super) fn from_millis(millis: i64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(millis.try_into().ok()?))
}
