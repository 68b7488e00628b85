//! Runs AutoRecovery with the settings of the `[autorecovery]` table.

use std::sync::Arc;

use georepl::Region;
use georepl::storage::autorecovery::AutoRecovery;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::config::Location;
use crate::config::file::{Config, RecoveryTable};
use crate::control::autorecovery::process_name;

#[derive(Default)]
pub(super) struct Recovery(Option<Running>);

struct Running {
    table: RecoveryTable,
    /// Dropping it stops the task.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Recovery {
    /// Starts, restarts or stops AutoRecovery.
    pub(super) async fn apply(&mut self, config: &Config, region: Option<&Arc<Region>>) {
        let Some(region) = region else { return };
        // On BookKeeper it repairs the ledgers of all clients, so the operator has to ask for it.
        let by_default = matches!(config.region.0, Location::Directory(_)).then(Default::default);
        let table =
            config.autorecovery.clone().or(by_default).filter(|it| it.enabled != Some(false));
        if table.as_ref() == self.0.as_ref().map(|running| &running.table) {
            return;
        }
        self.stop().await;
        let Some(table) = table else { return };
        let mut options = region.auto_recovery_defaults();
        options.name = process_name();
        options.bytes_per_second =
            table.bytes_per_second.map(|it| it.bytes()).or(options.bytes_per_second);
        options.concurrency = table.concurrency.unwrap_or(options.concurrency);
        options.open_ledger_grace =
            table.open_ledger_grace.map_or(options.open_ledger_grace, |it| it.0);
        options.check_interval = table.check_interval.map(|it| it.0).or(options.check_interval);
        options.check_every_entry = table.check_every_entry.unwrap_or(options.check_every_entry);
        options.repair_placement = table.repair_placement.unwrap_or(options.repair_placement);
        let (recovery, (stop, stopped)) =
            (AutoRecovery::new(region.client().clone(), options), oneshot::channel());
        let task = tokio::spawn(async move {
            Box::pin(recovery.run(async { drop(stopped.await) })).await;
        });
        self.0 = Some(Running { table, stop, task });
    }

    /// Waits until AutoRecovery has released its locks and its vote.
    pub(super) async fn stop(&mut self) {
        let Some(Running { stop, task, .. }) = self.0.take() else { return };
        drop(stop);
        if let Err(error) = task.await {
            tracing::error!("AutoRecovery failed: {error}");
        }
    }
}
