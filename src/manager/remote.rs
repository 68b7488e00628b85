//! The destination of replications.

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use georepl_replicator::{
    EmbeddedRemote, Limits, MemoryShare, Rate, RateLimiter, RemoteProducer, ReplicatorConfig,
};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::log_limit::LogLimit;
use super::names::NameMap;
use super::options::Options;
use super::selected::Selected;
use crate::error::Error;
use crate::pattern::Pattern;
use crate::region::Region;
use crate::source::{Carry, TopicSource};

/// The number of replications to one remote that open their topics concurrently.
const CONCURRENT_STARTS: u32 = 32;
/// The same from a directory to a region. Their commits cost the same for one topic and for many.
const CONCURRENT_LOCAL_STARTS: u32 = 256;

/// A named cluster to replicate to. Use the same value, or clones of it, for all topics.
#[derive(Clone)]
pub struct Remote {
    pub(super) name: Arc<str>,
    pub(super) provisional_name: Option<Arc<str>>,
    pub(super) producer: Arc<dyn RemoteProducer>,
    pub(super) is_region: bool,
    /// As the command line takes it.
    pub(crate) address: Option<Arc<str>>,
    /// The same, until the first replication that reaches the remote has stored it.
    pub(crate) unrecorded_address: Arc<Mutex<Option<String>>>,
    pub(super) limits: Arc<Limits>,
    pub(super) rate: Option<Rate>,
    pub(crate) names: NameMap,
    pub(super) diagnostics: Option<Arc<dyn Diagnostics>>,
    pub(crate) carry: Carry,
    /// The clones share it, so that new rules reach the running replications.
    pub(crate) selected: Arc<Selected>,
    /// A warning about a dropped option is logged for one topic only.
    pub(super) logged_notices: Arc<parking_lot::Mutex<BTreeSet<String>>>,
    /// The state of a Pulsar cluster or a backup. The module `pulsar` has its type, and imports this module.
    pub(super) pulsar: Option<Arc<dyn Any + Send + Sync>>,
}

/// What all replications to one remote share.
pub(super) struct Quota {
    pub(super) limiter: RateLimiter,
    pub(super) memory: MemoryShare,
    starts: Semaphore,
    /// Spaces out the handshakes of idle replications.
    pub(super) rechecks: Semaphore,
    pub(super) log_limit: LogLimit,
}

impl Quota {
    pub(super) fn new(memory: MemoryShare) -> Self {
        let starts = Semaphore::new(CONCURRENT_LOCAL_STARTS as usize);
        Self {
            limiter: RateLimiter::default(),
            memory,
            starts,
            rechecks: Semaphore::new(1),
            log_limit: LogLimit::default(),
        }
    }

    pub(super) async fn start_turn(&self, is_local: bool) -> Option<SemaphorePermit<'_>> {
        let permits = if is_local { 1 } else { CONCURRENT_LOCAL_STARTS / CONCURRENT_STARTS };
        self.starts.acquire_many(permits).await.ok()
    }
}

/// What a remote can report about a topic outside a session. Topics have the source's names.
#[async_trait]
pub(super) trait Diagnostics: Send + Sync {
    /// Fails if the topic cannot be replicated until the remote is reconfigured.
    async fn preflight(&self, topic: &str) -> Result<(), Error>;

    /// Why the remote could not be searched for duplicates.
    fn read_back_problem(&self, topic: &str) -> Option<String>;
}

impl Remote {
    /// A remote with your own producer, as in `Remote::new("east",
    /// Arc::new(LogRemote::new(writer)))`. The name identifies the remote's cursors, so it must not
    /// change.
    pub fn new(name: impl Into<Arc<str>>, producer: Arc<dyn RemoteProducer>) -> Self {
        Self {
            name: name.into(),
            provisional_name: None,
            producer,
            is_region: false,
            address: None,
            unrecorded_address: Arc::default(),
            limits: Arc::default(),
            rate: None,
            names: NameMap::default(),
            diagnostics: None,
            carry: Carry::default(),
            selected: Arc::default(),
            logged_notices: Arc::default(),
            pulsar: None,
        }
    }

    /// Another region in this process.
    pub fn region(region: Arc<Region>) -> Self {
        let remote =
            Self::new(region.name().clone(), Arc::new(EmbeddedRemote::new(region.clone())));
        let remote = remote.subscription_store(region);
        Self { is_region: true, ..remote }
    }

    /// Sets the window sizes and timeouts of the replicators.
    #[must_use]
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits: Arc::new(limits), ..self }
    }

    /// Limits the messages and bytes per second of all topics together. A change needs no restart.
    #[must_use]
    pub fn rate(self, rate: Rate) -> Self {
        Self { rate: Some(rate), ..self }
    }

    /// Gives topics other names at the remote. For Pulsar, use `PulsarTarget::map` instead.
    #[must_use]
    pub fn map(self, names: NameMap) -> Self {
        Self { names, ..self }
    }

    /// The name that a topic of the source has at the remote.
    pub fn topic_name(&self, topic: &str) -> String {
        self.names.apply(topic)
    }

    /// Sets the name that [`record_start_failure`](super::Manager::record_start_failure) was given
    /// before the real name was known. A replication clears that record when it starts.
    #[must_use]
    pub fn provisional_name(self, name: &str) -> Self {
        Self { provisional_name: (name != self.name()).then(|| name.into()), ..self }
    }

    /// The window sizes and timeouts of the replicators.
    pub fn current_limits(&self) -> &Limits {
        &self.limits
    }

    /// The cluster name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn keeps_watermark(&self) -> bool {
        self.producer.keeps_watermark()
    }

    pub(crate) fn with_address(self, address: String) -> Self {
        let unrecorded_address = Arc::new(Mutex::new(Some(address.clone())));
        Self { address: Some(address.into()), unrecorded_address, ..self }
    }

    pub(crate) fn with_carry(self, carry: Carry) -> Self {
        Self { carry, ..self }
    }

    /// The same remote, for a command that has selected these topics.
    pub(crate) fn selecting(&self, patterns: Vec<Pattern>, topics: &[String]) -> Self {
        let selected = Selected::default();
        selected.set_patterns(patterns);
        topics.iter().for_each(|topic| selected.add(topic));
        Self { selected: Arc::new(selected), ..self.clone() }
    }

    /// Whether a replication to `other` can continue as one to this remote.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.name == other.name
            && Arc::ptr_eq(&self.producer, &other.producer)
            && self.limits == other.limits
            && self.names == other.names
            && self.carry == other.carry
    }

    pub(super) fn config(&self, region: &str, topic: &str, options: &Options) -> ReplicatorConfig {
        let mut config = ReplicatorConfig::new(region, self.name.clone(), self.topic_name(topic));
        (config.poison, config.limits) = (options.effective_poison(), options.limits(&self.limits));
        config
    }

    /// Checks the names and the limits.
    pub(super) fn check(&self, region: &str, options: &Options) -> Result<(), Error> {
        Self::check_name(region, &self.name)?;
        if !self.carry.subscriptions.is_empty() && self.pulsar.is_none() {
            return Err(Error::invalid("subscriptions need Pulsar or a region as the remote"));
        }
        if self.carry.policies && self.pulsar.is_none() {
            return Err(Error::invalid("policies need Pulsar or a region as the remote"));
        }
        self.config(region, "any topic", options).validate().map_err(Error::invalid)
    }

    pub(super) fn check_for(&self, source: &dyn TopicSource) -> Result<(), Error> {
        if source.logs().is_some() && self.carry != Carry::default() {
            return Err(Error::invalid(format!(
                "a broker's logs have no subscriptions or policies; remove those from the remote {}",
                self.name
            )));
        }
        Ok(())
    }

    pub(super) fn check_name(region: &str, remote: &str) -> Result<(), Error> {
        if remote == region {
            return Err(Error::invalid(format!(
                "the source and the remote are both named {remote}; cluster names must differ, and a new \
                 directory takes its name from the last part of its path"
            )));
        }
        Ok(())
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remote").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use georepl_replicator::MemoryBudget;

    use super::*;

    #[test]
    fn more_topics_start_at_once_between_regions() {
        let quota = Quota::new(MemoryBudget::new(1 << 20).share());
        let turns = |is_local| {
            Vec::from_iter(std::iter::from_fn(|| quota.start_turn(is_local).now_or_never()?)).len()
        };
        assert_eq!([true, false].map(turns), [256, 32]);
    }
}
