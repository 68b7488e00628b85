//! Runs one pipeline from its first message to its last acknowledgement.

use std::time::{Duration, Instant};

use georepl::replicator::Accounting;

use super::faults::{self, Scope, Survived};
use super::input::Input;
use super::pipeline::{Pipeline, PipelineError};
use super::wire::Refused;

/// The pipeline's own counters. The audit does not rely on them.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) survived: Vec<Survived>,
    pub(crate) accounting: Accounting,
    pub(crate) refused: Refused,
    /// From the first message let through to the last acknowledged.
    pub(crate) elapsed: Duration,
}

/// Whether faults are injected, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultPlan {
    None,
    Seeded { seed: u64 },
}

impl Pipeline {
    /// Publishes everything and waits until it is acknowledged.
    pub(crate) async fn run(
        &self,
        input: &Input,
        plan: FaultPlan,
        scope: Scope,
    ) -> Result<Outcome, PipelineError> {
        self.replicator.start();
        let begun = Instant::now();
        let script = async {
            let survived = match plan {
                FaultPlan::None => Vec::new(),
                FaultPlan::Seeded { seed } => faults::run(self, seed, scope).await?,
            };
            self.let_through(self.messages);
            faults::drained(self).await?;
            Ok(survived)
        };
        let publish = async { self.publish(input).await.map_err(PipelineError::from) };
        let ((), survived) = tokio::try_join!(publish, script)?;
        let elapsed = begun.elapsed();
        let (accounting, refused) = (self.replicator.accounting(), self.wire.refused());
        self.stop().await;
        Ok(Outcome { survived, accounting, refused, elapsed })
    }
}
