//! What commands do differently if their source is a Pulsar cluster.

use georepl::Error;
use georepl::admin::{Admin, Cutover, CutoverOptions};
use georepl::manager::NameMap;
use georepl::replicator::pulsar::Grade;
use georepl::replicator::pulsar::source::Checked;

use super::protocol::{Command, CutoverRequest, Run};
use super::pulsar;
use crate::config::Pulsar;

/// Refuses a command that needs a region.
pub(super) fn admit(admin: &Admin, command: &Command) -> Result<(), Error> {
    match command {
        Command::Owner
        | Command::Replicate(_)
        | Command::Verify { .. }
        | Command::CheckSource { .. }
        | Command::Cutover(_)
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
    let mut findings = source.check_name(to.and_then(Pulsar::name)).await;
    let unmatched = names.unmatched(&topics).into_iter();
    findings.extend(unmatched.map(|it| Checked::new(None, "map", (Grade::Warning, it))));
    for topic in &topics {
        findings.extend(source.check(topic).await);
    }
    if let Some(to) = to {
        to.name().map(|name| admin.manager().check_remote_name(name)).transpose()?;
        findings.extend(
            pulsar::target(admin, to, names, None)?.check(source, to.name(), &topics).await,
        );
    }
    findings.sort_by(|a, b| a.topic.cmp(&b.topic));
    Ok(findings)
}

pub(super) async fn cut_over(admin: &Admin, request: CutoverRequest) -> Result<Cutover, Error> {
    let CutoverRequest { to, map, topics, subscriptions, accept, run, forward, full, terminate } =
        request;
    let unnamed =
        || Error::invalid("cutover needs the remote's cluster name; end its address with #NAME");
    let remote = pulsar::named(admin, &to, to.name().ok_or_else(unnamed)?, &map.parse()?, true)?;
    let mut options = CutoverOptions::default();
    (options.dry_run, options.accept) = (run == Run::Dry, accept);
    (options.forward, options.full, options.terminate) = (forward, full, terminate);
    admin.cutover(&remote.subscriptions(subscriptions), &topics, &options).await
}
