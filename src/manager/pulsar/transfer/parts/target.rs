//! The first and the last step of a transfer to Pulsar.

use georepl_replicator::pulsar::{PulsarRemote, Threat};

use super::policies;
use crate::error::Error;
use crate::manager::job::Job;

/// A replication that follows its topic leaves the topic's creation to the replicator, which retries.
pub(crate) async fn prepare(job: &Job) -> Result<(), Error> {
    policies::prepare(job).await?;
    if job.options.until_drained {
        create_topic(job).await?;
    }
    Ok(())
}

pub(crate) async fn create_topic(job: &Job) -> Result<(), Error> {
    match &job.remote.diagnostics {
        Some(remote) => remote.preflight(job.topic()).await,
        None => Ok(()),
    }
}

/// Fails if the remote is about to drop a backlog of these subscriptions.
pub(crate) async fn check_kept(
    job: &Job,
    client: &PulsarRemote,
    subscriptions: &[String],
) -> Result<(), Error> {
    let names = Vec::from_iter(subscriptions.iter().map(String::as_str));
    let threats = match Box::pin(client.threats(&job.remote_topic(), &names)).await {
        // Entries need no admin API.
        Err(_) if names.is_empty() => vec![Threat::Unretained(
            "the remote's admin API did not show whether a retention keeps the copies",
        )],
        threats => threats?,
    };
    let note_expiry = |notice| {
        job.replication.add_notice(notice);
        job.replication
            .update_pulsar(|state| state.expiry_checked = Some(std::time::Instant::now()));
    };
    for threat in threats {
        match threat {
            Threat::Backlog(cause) => return Err(Error::other(cause)),
            Threat::Unretained(notice) => job.replication.add_notice(notice),
            Threat::UnknownTtl => job.replication.add_notice(Threat::UNKNOWN_TTL),
            Threat::Expiry(notice) => note_expiry(notice),
            Threat::IdleExpiry => note_expiry(Threat::IDLE_EXPIRY),
            // That is the normal state of a long replication.
            Threat::History(_) => {}
        }
    }
    Ok(())
}
