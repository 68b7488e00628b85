//! Whether a reader gets the history at the remote that the source's retention keeps for it.
//!
//! Pulsar trims a topic from its start, so the remote has all of that history if it has the first message.

use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use georepl_cursor::{Place, Position};
use tokio::time::timeout;

use crate::filter::{Verdict, decide};
use crate::message::{Facts, Frame};
use crate::pulsar::client::admin::{Policy, Readings, Retention};
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN};
use crate::pulsar::failover::Clients;
use crate::pulsar::source::CursorError;
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource, ServerError};
use crate::verify::{Item, Provenance, Scan, Stored};

/// How long the start of a topic is searched for a message that decides.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// A copy also names its source's cluster and position.
const COPY_OVERHEAD_BYTES: u64 = 64;
/// Stands for a default that the role cannot see.
const UNLIMITED: Retention = Retention { minutes: -1, megabytes: -1 };

/// What readers get at the remote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum History {
    /// The source keeps only what a subscription needs.
    #[default]
    NotRetained,
    /// The remote has what the source retains, as far as that is replicated.
    Complete,
    /// The remote lacks only messages that are beyond the size limit of the source's retention.
    Capped,
    /// The remote lacks the source's oldest messages.
    Missing,
    /// With the reason.
    Unknown(String),
}

/// One partition in both clusters.
pub struct Histories<'a> {
    /// The source, with the partition's name there.
    pub source: (&'a PulsarSource, &'a str),
    /// The same of the remote.
    pub remote: (&'a PulsarRemote, &'a str),
    /// The remote cluster's name.
    pub remote_name: &'a str,
    /// The anchor's place.
    pub replicated: Place,
    /// The stats that a caller has read already.
    pub readings: &'a Readings,
}

/// The source's oldest message that a reader would miss.
struct First {
    position: Position,
    publish_time_ms: u64,
    /// Its position at the remote, if it came from there.
    original: Option<Position>,
}

impl Histories<'_> {
    /// Whether the remote stores as many entries as the anchor has passed. That needs no further request, and misses a
    /// trim only if other messages make up for it.
    pub async fn have_as_many(&self) -> Result<bool, PulsarError> {
        let ((source, here), (remote, there)) = (self.source, self.remote);
        let ledgers =
            source.admin().using(&self.readings.source).internal_stats(here).await?.ledgers;
        Ok(self.readings.remote.entries(remote, there).await?
            >= ledgers.count(ORIGIN, self.replicated))
    }

    /// It fails only if a cluster does not respond.
    pub async fn compare(&self) -> Result<History, PulsarError> {
        match Box::pin(self.try_compare()).await {
            Err(error) if !error.is_transient() => Ok(History::Unknown(error.to_string())),
            compared => compared,
        }
    }

    async fn try_compare(&self) -> Result<History, PulsarError> {
        let (source, here) = self.source;
        let Some(retention) = promised(source, here).await? else {
            return Ok(History::NotRetained);
        };
        if self.has_first_after(ORIGIN).await? {
            return Ok(History::Complete);
        }
        // The clusters trim whole ledgers, so each keeps more than its policy says for a while.
        let age = u64::try_from(retention.minutes).map(|minutes| Duration::from_secs(minutes * 60));
        if let Some(oldest) = age.ok().and_then(|age| SystemTime::now().checked_sub(age)) {
            let from = source.place_at_time(here, oldest).await.map_err(|error| match error {
                CursorError::Unavailable(message) => unavailable(message),
                error => PulsarError::Unfit(error.to_string()),
            })?;
            if self.has_first_after(from).await? {
                return Ok(History::Complete);
            }
        }
        let Size { bytes, ledgers } = Size::read(source, here).await?;
        let beyond = entries_beyond(retention, bytes, ledgers.count(ORIGIN, ledgers.end()));
        let is_capped = beyond > 0 && self.has_first_after(ledgers.advance(ORIGIN, beyond)).await?;
        Ok(if is_capped { History::Capped } else { History::Missing })
    }

    async fn has_first_after(&self, from: Place) -> Result<bool, PulsarError> {
        let ((source, here), (remote, there)) = (self.source, self.remote);
        let first = find(source.scan_from(here, from).await?.0, |position, facts| {
            let is_meant = facts.replicated_from().is_some()
                || decide(facts, self.remote_name) == Verdict::Send;
            let original = Provenance::of(facts, self.remote_name).sent_from();
            is_meant.then(|| First { position, publish_time_ms: facts.publish_time(), original })
        });
        let Some(first) =
            first.await?.filter(|first| Place::before(first.position) < self.replicated)
        else {
            return Ok(true);
        };
        if let Some(original) = first.original {
            let ledgers = remote.cluster.admin().internal_stats(there).await?.ledgers;
            return Ok(Place::before(original) >= ledgers.start());
        }
        let has_first = find(remote.scan_from(there, ORIGIN).await?, |_, facts| {
            let copy = Provenance::of(facts, source.name());
            let is_older = facts.publish_time() <= first.publish_time_ms;
            match copy.sent_from().filter(|_| copy.is_replicated()) {
                Some(position) => Some(position <= first.position),
                // A younger message that is no copy may have been stored before the copies.
                None => (is_older || copy.is_sent()).then_some(is_older),
            }
        });
        Ok(has_first.await?.unwrap_or(false))
    }
}

/// What the source stores of a partition.
struct Size {
    bytes: u64,
    ledgers: Ledgers,
}

impl Size {
    async fn read(source: &PulsarSource, topic: &str) -> Result<Self, PulsarError> {
        let (stats, internals) =
            (source.admin().stats(topic).await?, source.admin().internal_stats(topic).await?);
        Ok(Self { bytes: stats.storage_bytes, ledgers: internals.ledgers })
    }
}

/// How many of the oldest entries a size limit lets the broker trim, if all have the same size.
fn entries_beyond(retention: Retention, bytes: u64, entries: u64) -> u64 {
    if !retention.is_filled_by(bytes) {
        return 0;
    }
    let excess = bytes - (retention.megabytes.cast_unsigned() << 20);
    (u128::from(entries) * u128::from(excess) / u128::from(bytes)).try_into().unwrap_or(entries)
}

/// Says why the size limit of the remote's retention cannot hold the history that the source retains. `there` is the
/// remote's partition, or `None` if that gets the source's retention.
pub async fn exceeded_retention(
    source: &PulsarSource,
    here: &str,
    there: Option<(&PulsarRemote, &str)>,
) -> Result<Option<String>, PulsarError> {
    let Some(retention) = promised(source, here).await? else { return Ok(None) };
    let limit = match there {
        Some((remote, topic)) => remote.cluster.admin().policies(topic).retention().await?.if_set(),
        None => Some(retention),
    };
    let Some(limit) = limit.filter(|limit| limit.megabytes > 0) else { return Ok(None) };
    let Size { bytes, ledgers } = Size::read(source, here).await?;
    let entries = ledgers.count(ORIGIN, ledgers.end());
    let retained = entries - entries_beyond(retention, bytes, entries);
    let entry_bytes = bytes / entries.max(1);
    let needed = retained * (entry_bytes + COPY_OVERHEAD_BYTES);
    if !limit.is_filled_by(needed) {
        return Ok(None);
    }
    // No retention trims a backlog.
    let stats = source.admin().backlog_stats(here).await?;
    let backlogs = Clients::of(&stats, 0).subscriptions.into_iter();
    let held = backlogs.map(|name| stats.subscriptions[&name].backlog_bytes).max().unwrap_or(0);
    Ok((held < retained * entry_bytes).then(|| {
        format!(
            "the remote would retain {} MB of a partition, and the copies of the source's history need about {} MB, \
             because each is larger than its original; raise the retention's size at the source or at the remote",
            limit.megabytes,
            needed.div_ceil(1 << 20)
        )
    }))
}

/// Whether the source's policy keeps acknowledged messages of the topic, or may.
pub async fn retains_history(source: &PulsarSource, topic: &str) -> Result<bool, PulsarError> {
    Ok(promised(source, topic).await?.is_some())
}

async fn promised(source: &PulsarSource, topic: &str) -> Result<Option<Retention>, PulsarError> {
    Ok(match source.admin().policies(topic).retention().await? {
        Policy::Set(retention) => {
            (retention.minutes != 0 && retention.megabytes != 0).then_some(retention)
        }
        Policy::Unset => None,
        Policy::HiddenDefault | Policy::Denied(_) => Some(UNLIMITED),
    })
}

/// The first result of `select` for a message.
async fn find<T>(
    mut scan: Scan<Stored>,
    select: impl Fn(Position, &Facts<'_>) -> Option<T>,
) -> Result<Option<T>, PulsarError> {
    let of_item = |item: Item<Stored>| {
        let Item::Entry((position, entry)) = item else { return None };
        let frame = Frame::parse(entry).ok()?;
        select(position, &frame.facts().ok().filter(|facts| facts.marker().is_none())?)
    };
    let search = async {
        while let Some(batch) =
            scan.try_next().await.map_err(|error| unavailable(error.to_string()))?
        {
            if let Some(found) = batch.into_iter().find_map(of_item) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    };
    let too_long = |_| PulsarError::Unfit("the topic starts with too many other messages".into());
    timeout(SEARCH_TIME, search).await.map_err(too_long)?
}

fn unavailable(message: String) -> PulsarError {
    PulsarError::Server { code: ServerError::ServiceNotReady, message }
}
