//! What commands do differently if their source is a Pulsar cluster.

use georepl::Error;
use georepl::admin::Admin;
use georepl::manager::NameMap;
use georepl::replicator::pulsar::source::Checked;
use georepl::replicator::pulsar::{Grade, Needs, PulsarSource, partition_of};

use super::protocol::Command;
use crate::config::Pulsar;

/// Refuses a command that needs a region.
pub(super) fn admit(admin: &Admin, command: &Command) -> Result<(), Error> {
    match command {
        Command::Owner
        | Command::Replicate(_)
        | Command::Verify { .. }
        | Command::CheckSource { .. }
        | Command::Status { .. }
        | Command::Why { .. }
        | Command::Move { .. }
        | Command::Remotes
        | Command::RemoveRemote { .. }
        | Command::Pause { .. }
        | Command::Topics => Ok(()),
        _ => admin.require_region(),
    }
}

/// Checks the source's topics, and the Pulsar remote if there is one. Each topic's findings are adjacent.
pub(super) async fn check(
    admin: &Admin,
    to: Option<&Pulsar>,
    names: &NameMap,
    topics: &[String],
) -> Result<Vec<Checked>, Error> {
    let not_pulsar = || Error::invalid("this check needs a Pulsar cluster as its source");
    let source = admin.manager().pulsar_source().ok_or_else(not_pulsar)?;
    source.log_in().await?;
    let topics =
        if topics.is_empty() { admin.topics().await? } else { admin.partitions_of(topics).await? };
    let (mut findings, mut needs) = (Vec::new(), Vec::new());
    for topic in &topics {
        findings.extend(source.check(topic).await);
        let partitions = partition_count(source, topic).await;
        needs.push(Needs { topic: names.apply(topic), partitions, ..Needs::default() });
    }
    if let Some(to) = to {
        to.name().map(|name| admin.manager().check_remote_name(name)).transpose()?;
        let remote = to.remote(None)?;
        let mut of_remote: Vec<Checked> =
            remote.check(&needs).await.into_iter().map(Into::into).collect();
        for Needs { topic, partitions, .. } in &needs {
            let root = partition_of(topic).map_or(&**topic, |(root, _)| root);
            let is_short = |count| partitions.is_some_and(|wanted| (1..wanted).contains(&count));
            let Ok(count) = remote.partitions(root).await else { continue };
            if to.has_admin() && count.is_none_or(is_short) {
                let of_topic = of_remote.iter_mut().filter(|it| it.topic.as_ref() == Some(topic));
                for finding in of_topic.filter(|it| it.aspect == "partitions") {
                    finding.grade = Grade::Ok;
                    finding.detail = "georepl creates the missing topic or partitions".into();
                }
            }
            of_remote.push(remote.check_inactivity(topic).await);
        }
        of_remote
            .iter_mut()
            .for_each(|it| it.topic = it.topic.as_deref().map(|it| names.revert(it)));
        findings.extend(of_remote);
    }
    findings.sort_by(|a, b| a.topic.cmp(&b.topic));
    Ok(findings)
}

async fn partition_count(source: &PulsarSource, topic: &str) -> Option<u32> {
    source.partitions(partition_of(topic)?.0).await.ok()?
}
