//! The first and the last step of a transfer to Pulsar.

use georepl_replicator::pulsar::{Doomed, PulsarRemote, Threat};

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
    for threat in threats {
        match Doomed::from(threat) {
            Doomed::Backlog(cause) => return Err(Error::other(cause)),
            Doomed::Risk(notice) => job.replication.add_notice(notice),
            Doomed::Expiry(notice) => {
                job.replication.add_notice(notice);
                job.replication
                    .update_pulsar(|it| it.expiry_checked = Some(std::time::Instant::now()));
            }
            // That is the normal state of a long replication.
            Doomed::History(_) => {}
        }
    }
    Ok(())
}
