//! Creates a replicator.

use std::sync::Arc;

use futures::future::BoxFuture;
use georepl_cursor::Progress;
use georepl_storage::{Advice, Clock, Mailbox};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::failback::RegionTopic;
use super::flow_control::{FlowControl, FlowSettings};
use super::{Handle, Replicator, Shared, Task};
use crate::config::{ConfigError, ReplicatorConfig};
use crate::failback::Record;
use crate::machine::{Machine, State};
use crate::metrics::{Metrics, ReplicationMetrics};
use crate::producer::{EmbeddedTopic, RemoteProducer, Routing};
use crate::source::{LogSource, SourceError};
use crate::stats::Rates;

/// Creates a [`Replicator`] from any source to any remote. See [`Replicator::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ReplicatorBuilder {
    config: ReplicatorConfig,
    metrics: Option<ReplicationMetrics>,
    forward: bool,
    region: Option<RegionTopic>,
    pub(super) flow: FlowSettings,
}

/// Why [`ReplicatorBuilder::build`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// A name or a limit is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The source could not persist its new owner.
    #[error("cannot take ownership of the cursor: {0}")]
    Source(#[from] SourceError),
    /// The source does not [keep paths](LogSource::keeps_paths).
    #[error(
        "a plain log cannot forward, because its messages could loop; replicate directly between the clusters"
    )]
    CannotForward,
}

impl BuildError {
    /// Whether to retry, reopen the source or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Config(error) => error.advice(),
            Self::Source(error) => error.advice(),
            Self::CannotForward => Advice::GiveUp,
        }
    }
}

impl Replicator {
    /// Starts building a replicator. The source can be a
    /// [`ManagedCursor`](georepl_cursor::ManagedCursor), a [`LogCursor`](crate::source::LogCursor)
    /// or any other [`LogSource`].
    pub fn builder(config: ReplicatorConfig) -> ReplicatorBuilder {
        ReplicatorBuilder {
            config,
            metrics: None,
            forward: false,
            region: None,
            flow: FlowSettings::default(),
        }
    }
}

impl ReplicatorBuilder {
    /// Reports to the metrics of a replication that outlives this replicator. By default the replicator has its own, and
    /// always its own `topic` label.
    pub fn metrics(mut self, metrics: ReplicationMetrics) -> Self {
        self.metrics = Some(metrics);
        self
    }

    /// Also sends the entries that arrived from other clusters, unless they have passed the remote.
    pub fn forward(self, forward: bool) -> Self {
        Self { forward, ..self }
    }

    /// Says that the source is a cursor of `topic`, in the region with this instance ID. The replicator then completes a
    /// failback by itself.
    #[doc(hidden)]
    pub fn region_topic(self, topic: EmbeddedTopic, instance: u64, lacks_bookies: bool) -> Self {
        let region = RegionTopic { log: topic.log_id(), topic, instance, ttl: None, lacks_bookies };
        Self { region: Some(region), ..self }
    }

    /// Takes ownership of `source`, and returns a stopped replicator with a task on the current runtime. Shut down an
    /// earlier replicator of the same source first.
    ///
    /// If the future is dropped, only the ownership may have changed. Build again.
    ///
    /// # Errors
    /// [`BuildError`].
    pub async fn build(
        self,
        source: Arc<dyn LogSource>,
        remote: Arc<dyn RemoteProducer>,
    ) -> Result<Replicator, BuildError> {
        self.build_boxed(source, remote).await
    }

    fn build_boxed(
        self,
        source: Arc<dyn LogSource>,
        remote: Arc<dyn RemoteProducer>,
    ) -> BoxFuture<'static, Result<Replicator, BuildError>> {
        Box::pin(async move {
            self.config.validate()?;
            if self.forward && !source.keeps_paths() {
                return Err(BuildError::CannotForward);
            }
            let taken = source.acquire().await?;
            let log =
                self.region.as_ref().filter(|_| remote.keeps_watermark()).map_or(0, |it| it.log);
            let start =
                self.region.as_ref().and_then(|it| it.topic.position_before(source.acknowledged()));
            let is_trimmed = match &self.region {
                Some(region) if source.progress().incarnation == 0 => region.was_trimmed().await,
                _ => false,
            };
            let prepare = |progress: &mut Progress| {
                Record::note_start(progress, start, is_trimmed);
                Record::start(progress, log, self.forward);
            };
            let mut prepared = source.progress();
            prepare(&mut prepared);
            if prepared != source.progress() {
                source.store(&prepare).await?;
            }
            Ok(self.spawn(source, taken, remote))
        })
    }

    /// Starts the task for a source that was acquired as the owner `taken`.
    fn spawn(
        self,
        source: Arc<dyn LogSource>,
        taken: u64,
        remote: Arc<dyn RemoteProducer>,
    ) -> Replicator {
        let config = self.config;
        let progress = source.progress();
        let owner = progress.sessions_after + taken;
        let machine = Machine::new(config.limits.clone(), config.poison, owner, &progress);
        let machine = self.flow.configure(machine);
        let metrics = self.metrics.unwrap_or_else(|| {
            Metrics::new().replication(&config.local_cluster, &config.remote_cluster, &config.topic)
        });
        let shared = Arc::new(Shared {
            region: self.region.map(|region| RegionTopic { ttl: self.flow.ttl, ..region }),
            routing: Arc::new(Routing::new(config.remote_cluster.clone())),
            rates: Mutex::new(Rates::default()),
            is_watermark_unreadable: Mutex::new(false),
            metrics,
            clock: Clock::new(),
            machine: Mutex::new(machine),
            events: Mailbox::new(),
            state: watch::Sender::new(State::Stopped),
            turned: Notify::new(),
            taken: Mutex::new(taken),
            config,
            source,
        });
        shared.metrics.attach(Arc::<Shared>::downgrade(&shared));
        tokio::spawn(Task::new(Arc::clone(&shared), remote, FlowControl::new(self.flow)).run());
        Replicator { handle: Arc::new(Handle { shared }) }
    }
}
