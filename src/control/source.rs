//! What commands do differently if their source is a Pulsar cluster.

use std::collections::{BTreeMap, BTreeSet};

use georepl::__private::{
    Carry, Expected, LAG_MAX, add_standby, add_warnings, check_take_over, check_with_refusals,
    find_namesakes, merge_shared, review_selection, root, split_applications, standby,
    unstarted_in_status, unstarted_in_why, with_carry,
};
use georepl::Error;
use georepl::admin::BlockerReason;
use georepl::admin::{Admin, PolicyFinding, PolicyOutcome, ReplicationStatus, Status};
use georepl::manager::NameMap;
use georepl::replicator::pulsar::__private::{
    Lockout, check_copied_retention, keeps_subscribed, lockouts, retains_history,
};
use georepl::replicator::pulsar::failover::Subscriptions;
use georepl::replicator::pulsar::source::Checked;
use georepl::replicator::pulsar::{Grade, PulsarRemote, PulsarSource};

use super::foresight::Foresight;
use super::protocol::{CheckRow, Command, Configured, StandbyRequest};
use super::pulsar;
use super::recall::missing_from_file;
use crate::config::{Globs, Planned, Pulsar, Remote};

const NAMESAKE: &str = "the remote's topic has messages or clients of its own, and replicate would merge \
    the two; if it is another team's, choose another name with --map";
const TRIMS: &str = "; until then, the remote may trim copies that readers need";
const BLOCKS: &str = "; until then, cutover answers NO-GO unless it has --accept policies";

/// Refuses a command that needs a region.
pub(super) fn admit(admin: &Admin, command: &Command) -> Result<(), Error> {
    match command {
        Command::Owner
        | Command::Replicate(_)
        | Command::Verify { .. }
        | Command::CheckSource { .. }
        | Command::CheckPeer { .. }
        | Command::Reload { .. }
        | Command::Cutover(_)
        | Command::Status { .. }
        | Command::Why { .. }
        | Command::Move { .. }
        | Command::Remotes
        | Command::RemoveRemote { .. }
        | Command::Pause { .. }
        | Command::Resend { .. }
        | Command::Topics => Ok(()),
        _ => admin.require_region(),
    }
}

/// The report also has the `configured` topics that no daemon has started to replicate.
pub(super) async fn why(
    admin: &Admin,
    topics: &[String],
    configured: &[Configured],
) -> Result<Vec<ReplicationStatus>, Error> {
    let mut report = admin.why(topics).await?;
    let unstarted = unstarted_in_why(admin, &expected(configured, &[])?, topics, &report).await?;
    let replaced = BTreeSet::from_iter(unstarted.iter().map(|row| (&row.topic, &row.remote)));
    report.retain(|row| !replaced.contains(&(&row.topic, &row.remote)));
    report.extend(unstarted);
    Ok(report)
}

fn expected(
    configured: &[Configured],
    standbys: &[StandbyRequest],
) -> Result<Vec<Expected>, Error> {
    let expected = |Configured { remote, plan }: &Configured| {
        let by_rule: Vec<_> = plan.rules.iter().map(Globs::parse).collect::<Result<_, _>>()?;
        let is_judged = standbys.iter().any(|standby| standby.to.name() == Some(remote));
        Ok(Expected {
            remote: remote.clone(),
            patterns: by_rule.concat(),
            names: plan.map.parse()?,
            is_judged,
        })
    };
    configured.iter().map(expected).collect()
}

/// With a configuration, it is also unhealthy for what keeps the daemon from replicating a selected topic or
/// subscription. `planned` is empty if the command has a selection of its own.
pub(super) async fn status(
    admin: &Admin,
    topics: &[String],
    planned: &[Planned],
    standbys: &[StandbyRequest],
    configured: &[Configured],
) -> Result<Status, Error> {
    let mut status = admin.status(topics).await?;
    let unstarted = unstarted_in_status(admin, &expected(configured, standbys)?, &status).await?;
    add_warnings(&mut status, unstarted);
    for Planned { rules, subscriptions, .. } in planned {
        let by_rule: Result<Vec<_>, _> = rules.iter().map(Globs::parse).collect();
        let patterns = by_rule?.concat();
        let listed = status.topics.iter().map(|topic| topic.topic.clone());
        let selected = Vec::from_iter(
            listed.filter(|topic| patterns.iter().any(|pattern| pattern.matches(topic))),
        );
        let findings =
            review_selection(admin.manager(), &[], &NameMap::default(), subscriptions, &selected)
                .await;
        add_warnings(&mut status, findings);
    }
    for StandbyRequest { to, plan, max_lag } in standbys {
        let unnamed = || {
            Error::invalid("status needs the standby's cluster name; end its address with #NAME")
        };
        let (mut names, mut carry) = (NameMap::default(), Carry::default());
        let mut selected = Vec::from_iter(status.topics.iter().map(|topic| topic.topic.clone()));
        let rules = plan.iter().flat_map(|plan| &plan.rules);
        let by_rule: Vec<_> = rules.map(Globs::parse).collect::<Result<_, _>>()?;
        let is_planned = |topic: &str| {
            plan.is_none() || by_rule.iter().flatten().any(|pattern| pattern.matches(topic))
        };
        selected.retain(|topic| is_planned(topic));
        if let Some(Planned { map, subscriptions, .. }) = plan {
            (names, carry.subscriptions) = (map.parse()?, subscriptions.clone());
            // The command line has selected only the topics of other remotes.
            if selected.is_empty() && !status.topics.is_empty() && planned.is_empty() {
                continue;
            }
        }
        let remote = with_carry(
            pulsar::named(admin, to, to.name().ok_or_else(unnamed)?, &names, false)?,
            carry,
        );
        let standby =
            Box::pin(standby(admin, &remote, &selected, &is_planned, max_lag.unwrap_or(LAG_MAX)))
                .await?;
        add_standby(&mut status, standby);
    }
    Ok(status)
}

/// Checks the source's topics, and the Pulsar remote if there is one. Each topic's findings are adjacent.
pub(super) async fn check(
    admin: &Admin,
    to: Option<&Pulsar>,
    names: &NameMap,
    carry: &Carry,
    named: &[String],
    globs: &Globs,
) -> Result<Vec<CheckRow>, Error> {
    let not_pulsar = || Error::invalid("this check needs a Pulsar cluster as its source");
    let source = admin.manager().pulsar_source().ok_or_else(not_pulsar)?;
    source.log_in().await?;
    let topics =
        if named.is_empty() { admin.topics().await? } else { admin.partitions_of(named).await? };
    let mut findings = source.check_name(to.and_then(Pulsar::name)).await;
    for finding in
        review_selection(admin.manager(), &globs.parse()?, names, &carry.subscriptions, &topics)
            .await
    {
        let aspect = if finding.cause.kind == "map" { "map" } else { "selection" };
        findings.push(Checked::new(None, aspect, (Grade::Warning, finding.detail)));
    }
    let remote =
        to.and_then(|to| Some(pulsar::named(admin, to, to.name()?, names, false))).transpose()?;
    for warning in
        split_applications(source, names, remote.as_ref(), &carry.subscriptions, &topics).await
    {
        findings.push(Checked::new(None, "retry-topics", (Grade::Warning, warning)));
    }
    if let Some(to) = to.filter(|_| !globs.planned.is_empty())
        && let Some(warning) =
            missing_from_file(admin, &Remote::Pulsar(to.clone()), names, &topics).await
    {
        findings.push(Checked::new(None, "map", (Grade::Warning, warning)));
    }
    let collision = names.check_all(&topics).err();
    findings.extend(collision.map(|it| Checked::new(None, "map", (Grade::Failed, it.to_string()))));
    for topic in &topics {
        findings.extend(source.check(topic).await);
        findings.extend(source.check_anchor(topic, to.and_then(Pulsar::name)).await);
        if let Some(remote) = to.and_then(Pulsar::name)
            && carry.policies
            && names.apply(topic) == *topic
        {
            findings.extend(check_take_over(source, topic, remote).await);
        }
    }
    let (mut refusals, mut rows) = (BTreeMap::new(), Vec::new());
    if let Some(to) = to {
        to.name().map(|name| admin.manager().check_remote_name(name)).transpose()?;
        let mut differences = Vec::new();
        if let Some(remote) = remote.as_ref().filter(|_| to.has_admin() && !carry.policies) {
            for topic in find_namesakes(admin, remote, &topics).await {
                findings.push(Checked::new(
                    Some(&topic),
                    "namesake",
                    (Grade::Warning, NAMESAKE.into()),
                ));
            }
        }
        if let Some(remote) = remote.filter(|_| carry.policies) {
            differences = admin.compare_policies(&with_carry(remote, carry.clone()), named).await?;
            let equal = (Grade::Ok, "the remote has the source's policies".into());
            findings.extend(differences.is_empty().then(|| Checked::new(None, "policies", equal)));
        }
        if to.has_admin() {
            let client = pulsar::client(admin, to, names)?;
            rows.extend(Box::pin(check_grants(source, &client, names, &topics, carry)).await);
        }
        let is_missing = |topic: &String| {
            let mut missing = differences.iter().filter(|it| it.setting == "namespace");
            missing.any(|it| topic.starts_with(&format!("persistent://{}/", it.resource)))
        };
        let (planned, existing): (Vec<_>, Vec<_>) = topics.into_iter().partition(is_missing);
        let target = pulsar::target(admin, to, names, None)?;
        let (checked, refused) = check_with_refusals(&target, source, to.name(), &existing).await;
        findings.extend(checked);
        refusals = refused;
        for topic in &planned {
            findings.extend(Box::pin(target.check_planned(source, topic)).await);
        }
        if carry.policies {
            let client = pulsar::client(admin, to, names)?;
            for topic in &planned {
                let remote = (&client, &*names.apply(topic));
                let foresight = Foresight { source: (source, topic), remote, gets_retention: true };
                rows.extend(Box::pin(foresight.history_size()).await);
                rows.extend(
                    Box::pin(foresight.deleted_copies(to.name().unwrap_or_default())).await,
                );
            }
            for mut finding in std::mem::take(&mut findings) {
                let mut blocker = None;
                if let Some(topic) = &finding.topic {
                    let foresight = Foresight {
                        source: (source, topic),
                        remote: (&client, &names.apply(topic)),
                        gets_retention: gets_retention(topic, &differences),
                    };
                    blocker = Box::pin(foresight.blocker(&finding)).await;
                }
                if blocker.as_ref().is_none_or(|row| row.checked.aspect != finding.aspect) {
                    regrade_as_planned(source, &client, names, &differences, &mut finding).await;
                    findings.push(finding);
                }
                rows.extend(blocker);
            }
        }
        for finding in &merge_shared(differences.iter()) {
            let member = format!("persistent://{}/*", finding.resource);
            rows.push(difference(finding, names.apply(&member) != member && !is_missing(&member)));
        }
    }
    let row = |checked: Checked| {
        let topic = checked.topic.as_ref().filter(|_| checked.aspect == "repeats");
        CheckRow { finding: topic.and_then(|topic| refusals.remove(topic)), checked, blocker: None }
    };
    rows.splice(..0, findings.into_iter().map(row));
    rows.sort_by(|a, b| a.checked.topic.cmp(&b.checked.topic));
    Ok(rows)
}

/// Grades the warnings again by what the remote has after `replicate`, and by what the cut-over reports.
async fn regrade_as_planned(
    source: &PulsarSource,
    remote: &PulsarRemote,
    names: &NameMap,
    differences: &[PolicyFinding],
    finding: &mut Checked,
) {
    let (Grade::Warning, Some(topic)) = (finding.grade, finding.topic.clone()) else { return };
    let is_harmless = match &*finding.aspect {
        "retention" => {
            if gets_retention(&topic, differences) {
                *finding = check_copied_retention(source, &topic).await;
            }
            // Otherwise the remote keeps as much as the source, or the retention has a finding of its own.
            finding.unseen.is_none()
        }
        "inactive-topics" => {
            let clients = Subscriptions::of(source, &topic).clients().await;
            let is_subscribed =
                clients.is_ok_and(|found| found.is_some_and(|all| !all.subscriptions.is_empty()));
            if is_subscribed && keeps_subscribed(remote, &names.apply(&topic)).await {
                finding.detail =
                    "with --subscriptions, the remote's topic has a subscription".into();
            } else if retains_history(source, &topic).await == Ok(true)
                && source.inspect(&topic).await.is_ok_and(|state| state.entries > 0)
            {
                finding.detail = "the retention keeps the remote's topic".into();
            } else {
                return;
            }
            true
        }
        // Each consumer restarts in a migration.
        "message-ids" => true,
        _ => false,
    };
    if is_harmless {
        (finding.grade, finding.unseen) = (Grade::Ok, None);
    }
}

/// Whether a topic's retention differs, and `replicate` copies each level of it.
fn gets_retention(topic: &str, differences: &[PolicyFinding]) -> bool {
    let applies = |it: &&PolicyFinding| {
        it.resource == root(topic) || topic.starts_with(&format!("persistent://{}/", it.resource))
    };
    let levels =
        Vec::from_iter(differences.iter().filter(|it| it.setting == "retention").filter(applies));
    !levels.is_empty() && levels.iter().all(|it| it.outcome == PolicyOutcome::Pending)
}

/// A missing grant is a warning, because the replication works without it.
async fn check_grants(
    source: &PulsarSource,
    remote: &PulsarRemote,
    names: &NameMap,
    topics: &[String],
    carry: &Carry,
) -> Vec<CheckRow> {
    let warning = |namespace: Option<&str>, detail, blocks: bool| CheckRow {
        checked: Checked::new(namespace, "permissions", (Grade::Warning, detail)),
        finding: None,
        blocker: blocks.then_some(BlockerReason::Policies),
    };
    let pairs = Vec::from_iter(topics.iter().map(|topic| [topic.clone(), names.apply(topic)]));
    let describe = |Lockout { namespace, is_certain, detail, .. }| {
        warning(Some(&namespace), if is_certain { detail + BLOCKS } else { detail }, is_certain)
    };
    match lockouts(source, remote, &pairs, |_| carry.permissions).await {
        Ok(found) => found.into_iter().map(describe).collect(),
        Err(error) => vec![warning(None, format!("cannot compare the grants: {error}"), false)],
    }
}

/// What `replicate` will copy is no warning, unless a mapping leads into a namespace that the remote has already.
fn difference(finding: &PolicyFinding, may_be_shared: bool) -> CheckRow {
    let PolicyFinding { resource, setting, outcome, source, remote, detail, .. } = finding;
    let trims = finding.trims_history();
    let grade = match outcome {
        _ if trims => Grade::Failed,
        PolicyOutcome::Failed => Grade::Failed,
        PolicyOutcome::Held if !finding.shared_with.is_empty() => Grade::Failed,
        PolicyOutcome::Waiting => Grade::Ok,
        PolicyOutcome::Pending if !may_be_shared => Grade::Ok,
        _ => Grade::Warning,
    };
    let [here, there] = [source, remote]
        .map(|it| it.as_ref().map_or_else(|| "not set".into(), ToString::to_string));
    let values = if source == remote {
        String::new()
    } else {
        format!(" (source: {here}, remote: {there})")
    };
    let blocks = matches!(outcome, PolicyOutcome::Held | PolicyOutcome::Unsupported);
    let (aspect, effect, blocker) = match (trims, blocks) {
        (true, _) => ("history", TRIMS, Some(BlockerReason::Trimmed)),
        (false, true) => ("policies", BLOCKS, Some(BlockerReason::Policies)),
        (false, false) => ("policies", "", None),
    };
    let detail = format!("{}{values}: {detail}{effect}", setting.escape_debug());
    let mut checked = Checked::new(Some(resource), aspect, (grade, detail));
    checked.unseen = finding.unseen().map(Into::into);
    // `--accept` does not cover a namespace that other teams use.
    CheckRow { checked, finding: None, blocker: blocker.filter(|_| finding.shared_with.is_empty()) }
}
