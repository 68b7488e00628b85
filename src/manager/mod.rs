//! Runs and supervises replications.
//!
//! A *replication* copies one topic to one remote. It is a task that opens the topic, runs a
//! [`Replicator`](crate::replicator::Replicator), and replaces the replicator when it fails.

pub(crate) mod lookup;
pub(crate) mod loss;
mod options;
#[cfg(feature = "pulsar")]
pub(crate) mod pulsar;
mod remote;
mod replication;
pub(crate) mod slots;
pub(crate) mod stall;
pub(crate) mod stops;
mod supervisor;

use std::fmt;
use std::sync::Arc;

use futures::future::join_all;
use georepl_cursor::check_topic_name;
use georepl_replicator::ReplicatorConfig;

pub use self::options::Options;
#[cfg(feature = "pulsar")]
pub use self::pulsar::PulsarTarget;
pub use self::remote::Remote;
pub use self::replication::{Progress, Replication};
use self::slots::Slots;
use self::supervisor::Supervisor;
use crate::error::Error;
use crate::region::Region;

/// Supervises the replications of one region. Create one manager per region and clone it.
///
/// A replication runs until it is stopped, whether or not its caller keeps the [`Replication`]
/// handle. Dropping the last clone of the manager stops all replications without waiting for them.
#[derive(Clone)]
pub struct Manager(Arc<Inner>);

struct Inner {
    region: Arc<Region>,
    slots: Slots,
}

impl Manager {
    /// A manager without replications.
    pub fn new(region: Arc<Region>) -> Self {
        Self(Arc::new(Inner { region, slots: Slots::default() }))
    }

    /// The source region.
    pub fn region(&self) -> &Arc<Region> {
        &self.0.region
    }

    /// Starts replicating a topic, given by its full name, on the current tokio runtime.
    ///
    /// The replication resumes at the remote's cursor, or at the first entry if there is none yet.
    /// The topic need not exist yet.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if the topic is already replicated to this remote, or an
    ///   [`Admin`](crate::admin::Admin) operation is changing it.
    /// - [`InvalidInput`](crate::ErrorKind::InvalidInput) if a name or a limit is invalid, or the
    ///   remote has the region's own name.
    pub fn start(
        &self,
        topic: &str,
        remote: &Remote,
        options: Options,
    ) -> Result<Replication, Error> {
        let region = self.region().clone();
        check_topic_name(topic).map_err(Error::invalid)?;
        self.check_remote_name(remote.name())?;
        let mut config = ReplicatorConfig::new(region.name().clone(), remote.name(), topic);
        config.poison = options.poison;
        config.limits = remote.limits.clone();
        config.limits.entries_per_second = options.rate.or(config.limits.entries_per_second);
        config.validate().map_err(Error::invalid)?;
        let replication = Replication::new(topic, remote.name());
        let slot = self.0.slots.occupy(&replication)?;
        let (remote, handle) = (remote.clone(), replication.clone());
        Supervisor { region, remote, config, options, replication }.spawn(slot);
        Ok(handle)
    }

    /// The replication of a topic to a remote, unless there is none or it has finished.
    pub fn replication(&self, topic: &str, remote: &str) -> Option<Replication> {
        self.0.slots.replication(topic, remote)
    }

    /// The replications that have not finished, sorted by topic and remote.
    pub fn replications(&self) -> Vec<Replication> {
        self.0.slots.replications()
    }

    /// Stops all replications and waits for them. Call it before [`Region::close`].
    pub async fn shutdown(&self) {
        let replications = self.replications();
        replications.iter().for_each(Replication::stop);
        join_all(replications.iter().map(Replication::finished)).await;
    }

    /// Checks that a remote does not have the region's own name.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if it has.
    pub fn check_remote_name(&self, remote: &str) -> Result<(), Error> {
        if remote == &**self.region().name() {
            return Err(Error::invalid(format!(
                "the source and the remote are both named {remote}; cluster names must differ"
            )));
        }
        Ok(())
    }

    /// Records why a replication could not be started, so that [`Admin::why`] reports it. Use it
    /// when you fail to set up the [`Remote`]. Does nothing if the topic does not open.
    ///
    /// [`Admin::why`]: crate::admin::Admin::why
    pub async fn record_start_failure(&self, topic: &str, remote: &str, reason: &str) {
        if let Ok(topic) = lookup::open_topic(self.region(), topic).await {
            stops::record_retry(topic.ledger(), remote, reason).await;
        }
    }

    pub(crate) fn slots(&self) -> &Slots {
        &self.0.slots
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.slots.replications().iter().for_each(Replication::stop);
    }
}

impl fmt::Debug for Manager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Manager").field("region", self.region().name()).finish_non_exhaustive()
    }
}
