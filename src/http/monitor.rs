//! Samples the replications and the storage in the background, so that a request for the status
//! page or the readiness check does no I/O.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::history::History;
use super::host::Host;
use super::metrics;
use crate::control::autorecovery::{RecoveryStatus, millis};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Added to the interval for each replication, which bounds the share of CPU time.
const INTERVAL_PER_REPLICATION: Duration = Duration::from_micros(200);
const STORAGE_INTERVAL: Duration = Duration::from_secs(5);
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Monitor {
    pub(super) host: Arc<dyn Host>,
    pub(super) started: Instant,
    history: Mutex<Arc<History>>,
    /// `None` until it is first read.
    pub(super) repairs: Mutex<Option<RecoveryStatus>>,
    /// Why the last read of the metadata store failed.
    pub(super) metadata_error: Mutex<Option<String>>,
}

impl Monitor {
    pub(super) fn new(host: Arc<dyn Host>) -> Self {
        let (history, repairs, metadata_error) = Default::default();
        Self { host, started: Instant::now(), history, repairs, metadata_error }
    }

    pub(super) fn history(&self) -> Arc<History> {
        self.history.lock().clone()
    }

    pub(super) async fn run(self: Arc<Self>) {
        tokio::join!(self.sample_replications(), self.sample_storage());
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

    async fn sample_storage(&self) {
        let region = self.host.admin().region();
        if self.host.admin().manager().has_pulsar_source() {
            return;
        }
        loop {
            let probe = async {
                // Any key will do.
                region.store().get("daemons").await?;
                Ok::<_, georepl::storage::MetadataError>(region.auto_recovery().status().await.ok())
            };
            let (repairs, error) = match timeout(METADATA_TIMEOUT, Box::pin(probe)).await {
                Ok(Ok(status)) => (status.map(RecoveryStatus::from), None),
                Ok(Err(error)) => (None, Some(error.to_string())),
                Err(_) => (None, Some(format!("no response in {} s", METADATA_TIMEOUT.as_secs()))),
            };
            (*self.repairs.lock(), *self.metadata_error.lock()) = (repairs, error);
            sleep(STORAGE_INTERVAL).await;
        }
    }
}
