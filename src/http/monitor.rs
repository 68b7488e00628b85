//! Samples the replications and the storage in the background, so that a request for the status
//! page or the readiness check does no I/O.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::history::History;
use super::host::Host;
use super::metrics;
use super::probe::Probe;
use crate::control::autorecovery::{RecoveryStatus, millis};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Added to the interval for each replication, which bounds the share of CPU time.
const INTERVAL_PER_REPLICATION: Duration = Duration::from_micros(200);
const NOT_READY_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Monitor {
    pub(super) host: Arc<dyn Host>,
    pub(super) started: Instant,
    /// The brokers and the admin API of a Pulsar source have both accepted a request.
    pub(super) has_reached_source: AtomicBool,
    history: Mutex<Arc<History>>,
}

impl Monitor {
    pub(super) fn new(host: Arc<dyn Host>) -> Self {
        host.admin().manager().expect_scrapes();
        let has_reached_source = host.admin().manager().pulsar_source().is_none().into();
        Self { host, has_reached_source, started: Instant::now(), history: Mutex::default() }
    }

    pub(super) fn history(&self) -> Arc<History> {
        self.history.lock().clone()
    }

    pub(super) async fn run(self: Arc<Self>, probe: Arc<Probe>) {
        tokio::join!(self.sample_replications(), self.sample_storage(&probe), self.reach_source());
    }

    async fn sample_replications(&self) {
        let mut last = Instant::now();
        loop {
            let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
            let next = self.history().next(millis(SystemTime::now()), elapsed, self.host.samples());
            let count = u32::try_from(next.replications.len()).unwrap_or(u32::MAX);
            *self.history.lock() = Arc::new(next);
            metrics::upkeep();
            sleep(SAMPLE_INTERVAL + INTERVAL_PER_REPLICATION * count).await;
        }
    }

    /// A later outage must not make every daemon unready at once.
    /// `/readyz` is public and has no details, so this logs the cause.
    async fn reach_source(&self) {
        let admin = self.host.admin();
        let Some(source) = admin.manager().pulsar_source() else { return };
        let request = || async {
            source.log_in().await?;
            admin.topics().await.map(drop)
        };
        let mut logged = None::<Instant>;
        while let Err(error) = request().await {
            if logged.is_none_or(|it| it.elapsed() >= NOT_READY_LOG_INTERVAL) {
                tracing::warn!(%error, "not ready, because the source has not accepted a request");
                logged = Some(Instant::now());
            }
            sleep(SAMPLE_INTERVAL).await;
        }
        self.has_reached_source.store(true, Ordering::Relaxed);
    }

    async fn sample_storage(&self, probe: &Probe) {
        let Ok(region) = self.host.admin().try_region() else { return };
        let read = || async {
            // Any key will do.
            region.store().get("daemons").await.map_err(|error| error.to_string())?;
            Ok(region.auto_recovery().status().await.ok().map(RecoveryStatus::from))
        };
        tokio::join!(probe.run(read), region.watch_replicas());
    }
}
