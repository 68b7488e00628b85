//! Performs the phases that the [`Machine`] chooses. All I/O of a switch is in this module.

mod catch_up;
mod comparison;
mod observation;
mod pass;
mod run;
mod selection;
mod steps;
mod survey;
mod unselected;
mod waiting;

use futures::FutureExt;
use tokio::time::{Instant, timeout};

pub(super) use self::run::{Run, clusters};
use super::found::Found;
use super::machine::Machine;
use super::mode::Phase;
use super::step::Check;
use crate::error::Error;

impl Run<'_> {
    /// Returns once the machine has its answer. Cancel-safe.
    pub(super) async fn drive(&self, machine: &mut Machine<'_>) {
        while let Some(phase) = machine.phase() {
            let (found, start) = (&mut machine.found, Instant::now());
            let result = match phase {
                Phase::Preparing => self.prepare(found).await,
                Phase::Observing => self.observe(found).boxed().await,
                Phase::Ready => {
                    self.wait(machine).boxed().await;
                    continue;
                }
                Phase::LastPass => self.examine(phase, found).boxed().await,
                Phase::Confirming | Phase::Terminating => self.confirm(phase, found).await,
                Phase::Releasing => {
                    self.release(found).boxed().await;
                    Ok(())
                }
                Phase::Recording => self.advance_all(phase, found).await,
            };
            found.failure = result.err();
            machine.on_done(start.elapsed(), &self.attendance.lock());
        }
        self.stop_replications().await;
    }

    async fn prepare(&self, found: &mut Found) -> Result<(), Error> {
        let pass = timeout(self.time_left(), self.examine(Phase::Preparing, found).boxed());
        pass.await.map_err(|_| Error::other("the timeout has ended the preparation"))?
    }

    /// Checks that the source has not changed since its topics were listed and examined.
    async fn confirm(&self, phase: Phase, found: &mut Found) -> Result<(), Error> {
        self.advance_all(phase, found).await?;
        let mut names = self.list().await?;
        for facts in &found.partitions {
            names.remove(&facts.topic);
        }
        found.new_topic = Check::Done(names.pop_first());
        Ok(())
    }
}
