//! Keeps an anchor from harming a cluster.
//!
//! An anchor turns retained history into backlog. A backlog quota then blocks the source's producers,
//! also after georepl has stopped.

use std::fmt;
use std::time::Duration;

use georepl_cursor::Place;
use hyper::Method;
use serde_json::Value;
use tokio::time::Instant;

use super::PulsarSource;
use super::anchor::{Begin, migrated};
use super::error::CursorError;
use super::holes::UNSEEN_FILTERS;
use crate::message::{Frame, unix_time_ms};
use crate::partition::root;
use crate::pulsar::client::admin::{
    InternalStats, Quota, TopicStats, listed_clusters, namespace_path, offered, topic_resource,
};
use crate::pulsar::client::error::one_line;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::client::recent::Recent;

/// A new backlog must leave room for what is published while it is copied.
const REFUSAL_PERCENT: u64 = 80;
const WARNING_PERCENT: u64 = 50;
/// The topics of a namespace share a response for so long.
const SHARED_TIME: Duration = Duration::from_secs(2);

/// By namespace.
#[derive(Default)]
struct Redirects(Recent<String, Result<(), CursorError>>);

/// A backlog's share of a quota that blocks the producers.
struct Usage {
    used: u64,
    limit: u64,
    unit: &'static str,
}

impl Usage {
    const fn percent(&self) -> u64 {
        self.used.saturating_mul(100) / self.limit
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { used, limit, unit } = self;
        write!(f, "{used} {unit}, and the backlog quota blocks the source's producers at {limit}")
    }
}

impl PulsarSource {
    /// Fails if the remote has no anchor in the topic, and must not get one. It changes nothing.
    #[doc(hidden)]
    pub async fn admit(&self, topic: &str, remote: &str, begin: &Begin) -> Result<(), CursorError> {
        self.admin().require_source().await?;
        let internals = match self.internals(topic).await {
            Ok(internals) => internals,
            Err(CursorError::NotFound(_)) => return self.refuse_redirect(topic).await,
            Err(error) => return Err(error),
        };
        if internals.has_ledger {
            self.with_ledger.lock().insert(topic.into());
        }
        if internals.cursors.contains_key(&self.anchor_name(remote)) {
            return Ok(());
        }
        if self.admin().is_migrated(topic, &internals).await? {
            self.refuse_migrated().await?;
            return Err(migrated(None));
        }
        self.refuse_redirect(topic).await?;
        self.admin().require_visible_transactions(topic).await?;
        let may_read_history = internals.is_compacted && *begin == Begin::Earliest;
        if may_read_history
            && !self.cluster.options.accept_filtered
            && !self.admin().shows_filters().await?
        {
            return Err(self.admin().lacks(UNSEEN_FILTERS).await.into());
        }
        let place = match begin {
            Begin::Earliest => ORIGIN,
            Begin::Time(time) => self.place_at_time(topic, *time).await?,
            Begin::Latest | Begin::Subscription(_) => return Ok(()),
        };
        self.require_room(topic, &internals, place).await
    }

    /// Fails if an anchor must not move back to `place`.
    #[doc(hidden)]
    pub async fn admit_seek(&self, topic: &str, place: Place) -> Result<(), CursorError> {
        self.require_room(topic, &self.internals(topic).await?, place).await
    }

    /// `None` unless an anchor at `place` has filled half of a quota that blocks the producers.
    #[doc(hidden)]
    pub async fn quota_warning(
        &self,
        topic: &str,
        place: Place,
    ) -> Result<Option<String>, CursorError> {
        let stats = self.admin().stats(topic).await?;
        if !may_have_quota(&stats) {
            return Ok(None);
        }
        let usage = self.usage(topic, &stats, &self.internals(topic).await?, place).await?;
        Ok(usage.filter(|usage| usage.percent() >= WARNING_PERCENT).map(|usage| {
            format!(
                "georepl's subscription has a backlog of {usage}; raise the quota, or release the \
                 backlog with georepl remote remove"
            )
        }))
    }

    async fn require_room(
        &self,
        topic: &str,
        internals: &InternalStats,
        place: Place,
    ) -> Result<(), CursorError> {
        if self.cluster.options.accept_quota || internals.ledgers.next(place).is_none() {
            return Ok(());
        }
        let stats = self.admin().stats(topic).await?;
        let mut cursors = stats.durable().filter_map(|(name, _)| internals.cursors.get(name));
        let is_backlog_already =
            cursors.any(|cursor| internals.ledgers.count(place, cursor.acked.mark_delete) == 0);
        if is_backlog_already || !may_have_quota(&stats) {
            return Ok(());
        }
        match self.usage(topic, &stats, internals, place).await? {
            Some(usage) if usage.percent() >= REFUSAL_PERCENT => {
                Err(CursorError::Refused(format!(
                    "georepl's subscription would turn the history into a backlog of {usage}; raise the \
                 quota for the copy, start later, or add accept-quota=true to the source's address"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Of the quota by size or by age, whichever is fuller.
    async fn usage(
        &self,
        topic: &str,
        stats: &TopicStats,
        internals: &InternalStats,
        place: Place,
    ) -> Result<Option<Usage>, CursorError> {
        let quotas = self.admin().policies(topic).quotas().await?.if_set().unwrap_or_default();
        let mut usages = Vec::new();
        if let Some(limit) = Quota::blocking_limit(quotas.by_size, stats.quota_bytes) {
            usages.push(Usage { used: internals.bytes_after(place), limit, unit: "bytes" });
        }
        if let Some(limit) = Quota::blocking_limit(quotas.by_age, stats.quota_seconds)
            && let Some((_, entry)) =
                self.first_entry(topic, place.max(internals.ledgers.start())).await?
            && let Some(time_ms) = Frame::parse(entry).ok().and_then(|it| it.timestamp_ms())
        {
            let used = unix_time_ms().saturating_sub(time_ms) / 1_000;
            usages.push(Usage { used, limit, unit: "seconds" });
        }
        Ok(usages.into_iter().max_by_key(Usage::percent))
    }

    /// A cluster that has handed a namespace to its peer redirects every request there.
    async fn refuse_redirect(&self, topic: &str) -> Result<(), CursorError> {
        let since = Instant::now().checked_sub(SHARED_TIME).unwrap_or_else(Instant::now);
        let check = async |_| match Box::pin(self.other_owner(topic)).await? {
            None => Ok(()),
            Some(owner) => Err(CursorError::Refused(format!(
                "{} redirects this namespace to {owner}; if it has moved there, nothing is left to \
                 replicate, so do not select it",
                self.name
            ))),
        };
        self.cluster.config.cache::<Redirects>().0.get(namespace_path(topic), since, check).await
    }

    async fn other_owner(&self, topic: &str) -> Result<Option<String>, CursorError> {
        let admin = self.admin();
        let namespace = admin.request(Method::GET, &namespace_path(topic), &Value::Null).await?;
        let redirects_everything = namespace.redirected_to.is_some();
        let policies = offered(namespace.ok())?.unwrap_or_default();
        let clusters = listed_clusters(&policies);
        if let Some(own) = admin.broker_settings().await?.text("clusterName")
            && let Some(other) = clusters.first()
        {
            return Ok(
                (!clusters.contains(&own)).then(|| format!("the cluster {}", one_line(other)))
            );
        }
        // Any broker of the namespace's cluster answers this request itself.
        let path = topic_resource(root(topic), "partitions")?;
        let target = admin.request(Method::GET, &path, &Value::Null).await?.redirected_to;
        Ok(target.filter(|_| !redirects_everything).map(|it| format!("the cluster at {it}")))
    }
}

/// Older brokers do not report the limits.
fn may_have_quota(stats: &TopicStats) -> bool {
    stats.quota_bytes != Some(0) || stats.quota_seconds != Some(0)
}
