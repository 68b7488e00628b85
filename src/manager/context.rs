//! What the replications of one manager share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use georepl_cursor::check_topic_name;
use georepl_replicator::metrics::Metrics;
#[cfg(feature = "pulsar")]
use georepl_replicator::pulsar::PulsarSource;
use georepl_replicator::{MemoryBudget, RateLimiter};
use parking_lot::Mutex;

use super::options::Options;
use super::remote::{Quota, Remote};
use super::replication::Replication;
use super::slots::Slots;
use super::supervisor::Supervisor;
use crate::error::Error;
use crate::pattern::Pattern;
use crate::region::Region;

/// Decides which topics the rules apply to in this process.
pub(super) type TopicFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

pub(super) struct Context {
    pub(super) region: Arc<Region>,
    /// If set, the topics are this cluster's, and the region is empty.
    #[cfg(feature = "pulsar")]
    pub(super) pulsar: Option<Arc<PulsarSource>>,
    /// What the rules can match. A Pulsar source lists nothing else.
    pub(super) patterns: Mutex<Vec<Pattern>>,
    pub(super) slots: Slots,
    pub(super) budget: MemoryBudget,
    pub(super) metrics: Metrics,
    pub(super) filter: Mutex<Option<TopicFilter>>,
    /// By remote. The rules and the replications own them.
    quotas: Mutex<BTreeMap<String, Weak<Quota>>>,
}

impl Context {
    pub(super) fn new(region: Arc<Region>) -> Self {
        let (budget, metrics) = (MemoryBudget::default(), Metrics::new());
        metrics.watch_budget(region.name(), budget.clone());
        let (slots, filter, quotas) = Default::default();
        let patterns = Mutex::new(vec![Pattern::unchecked("*")]);
        Self {
            region,
            #[cfg(feature = "pulsar")]
            pulsar: None,
            patterns,
            slots,
            budget,
            metrics,
            filter,
            quotas,
        }
    }

    pub(super) fn is_pulsar(&self) -> bool {
        #[cfg(feature = "pulsar")]
        return self.pulsar.is_some();
        #[cfg(not(feature = "pulsar"))]
        false
    }

    pub(super) fn start(
        &self,
        topic: Arc<str>,
        remote: &Remote,
        options: Options,
    ) -> Result<Replication, Error> {
        let region = self.region.clone();
        check_topic_name(&topic).map_err(Error::invalid)?;
        remote.check(region.name(), &options)?;
        remote.names.check(&topic)?;
        options.check(self.is_pulsar())?;
        let replication = self.slots.occupy(&topic, &remote.name, || {
            let metrics = self.metrics.replication(region.name(), remote.name(), &topic);
            let limiter = RateLimiter::new(options.rate);
            let names = (topic.clone(), remote.name.clone());
            Replication::new(names, metrics, limiter, options.until_deleted)
        });
        let ((replication, slot), quota) = (replication?, self.quota(remote.name()));
        let (remote, handle) = (remote.clone(), replication.clone());
        Supervisor {
            restores: Mutex::default(),
            hold: region.holds().hold(&topic, Some(remote.name.clone())),
            region,
            #[cfg(feature = "pulsar")]
            pulsar: self.pulsar.clone(),
            remote,
            quota,
            idle_timeout: options.idle_timeout,
            options,
            replication,
        }
        .spawn(slot);
        Ok(handle)
    }

    pub(super) fn quota(&self, remote: &str) -> Arc<Quota> {
        let mut quotas = self.quotas.lock();
        quotas.get(remote).and_then(Weak::upgrade).unwrap_or_else(|| {
            let quota = Arc::new(Quota::new(self.budget.share()));
            quotas.retain(|_, quota| quota.strong_count() > 0);
            quotas.insert(remote.to_owned(), Arc::downgrade(&quota));
            quota
        })
    }

    pub(super) fn accepts(&self, topic: &str) -> bool {
        let filter = self.filter.lock().clone();
        filter.is_none_or(|accepts| accepts(topic))
    }
}
