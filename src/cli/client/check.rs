//! `check`: what would fail at a cluster of Apache Pulsar.

use georepl::Absent;
use georepl::replicator::pulsar::{Aspect, Finding, Grade, Needs};
use serde::Deserialize;

use super::connection::{Talk, ask};
use super::{Health, show, shown};
use crate::cli::args::CheckArgs;
use crate::cli::interrupt::Interrupt;
use crate::control::PATIENCE;
use crate::control::protocol::Command;
use crate::control::{Exit, Failure};

pub(super) async fn run(args: CheckArgs, mut interrupt: Interrupt) -> Result<Health, Failure> {
    let CheckArgs { from, to, topics, output } = args;
    let report = match from {
        // By the process that would replicate, with its environment and its way to the cluster.
        Some(from) => {
            let command = Command::Check { to: to.clone().absolute(), topics };
            let talk = async |talk: &mut Talk| talk.report().await;
            ask(&from, Absent::Refuse, PATIENCE, command, interrupt, talk).await?
        }
        None => {
            let remote = to.remote(None)?;
            let needs: Vec<_> =
                topics.into_iter().map(|topic| Needs { topic, ..Needs::default() }).collect();
            tokio::select! {
                findings = remote.check(&needs) => serde_json::to_value(findings).map_err(Failure::failed)?,
                () = interrupt.wait() => return Err(Failure::failed("interrupted before the report was complete")),
            }
        }
    };
    let found = shown(&report, &output, |out, findings: &Vec<_>| show::findings(out, findings))?;
    match Vec::deserialize(report).map_err(Failure::failed)?[..] {
        [Finding { aspect: Aspect::Connection, grade: Grade::Failed, .. }] => {
            Err(Failure::new(Exit::Unreachable, format!("{} is not reached", to.url())))
        }
        _ => Ok(found),
    }
}
