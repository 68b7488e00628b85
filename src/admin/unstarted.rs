//! Finds the topics of a Pulsar source that a configuration selects, and that its daemon has not taken up.
//!
//! A daemon reports a refusal to other processes through the topic's anchor. It cannot do that if it refuses the topic
//! before it opens that, for example because two topics would get one name at the remote. Only the configuration then
//! shows that the topic should be replicated.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Admin, ReplicationStatus, Status};
use crate::error::Error;
use crate::finding::Finding;
use crate::manager::NameMap;
use crate::manager::assess::Reason;
use crate::pattern::Pattern;
use crate::source::Depth;

/// A daemon lists the topics every 5 s, and then has to create a new one's anchor.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What a configuration replicates to one remote.
pub struct Expected {
    pub remote: String,
    pub patterns: Vec<Pattern>,
    pub names: NameMap,
    /// The report judges the remote as a standby, which covers a replication that has not started yet.
    pub is_judged: bool,
}

/// The replications that a report has.
#[derive(Default)]
struct Reported<'a> {
    /// By topic and remote. `None` stands for all remotes.
    links: BTreeSet<(&'a str, Option<&'a str>)>,
    /// The topics and remotes among them that a process has taken up.
    owned: BTreeSet<(&'a str, Option<&'a str>)>,
}

/// The rows that a report of `why` lacks, or has without their cause. `named` is its selection.
///
/// # Errors
/// The topics cannot be listed.
pub async fn unstarted_in_why(
    admin: &Admin,
    expected: &[Expected],
    named: &[String],
    report: &[ReplicationStatus],
) -> Result<Vec<ReplicationStatus>, Error> {
    if expected.is_empty() {
        return Ok(Vec::new());
    }
    let topics = match named {
        [] => admin.topics().await?,
        named => admin.partitions_of(named).await?,
    };
    let mut reported = Reported::default();
    for row in report {
        let link = (&*row.topic, row.remote.as_deref());
        reported.links.insert(link);
        reported.owned.extend((row.reason != Reason::NotRunning.name()).then_some(link));
    }
    let row = |finding: Finding| ReplicationStatus {
        topic: finding.subject.topic.clone().unwrap_or_default(),
        remote: finding.subject.remote.clone(),
        reason: finding.cause.kind.clone(),
        why: finding.detail.clone(),
        stuck: true,
        finding: Some(finding),
        ..ReplicationStatus::default()
    };
    Ok(Box::pin(find(admin, expected, &topics, &reported)).await?.into_iter().map(row).collect())
}

/// The warnings that a report of `status` lacks.
///
/// # Errors
/// As for [`unstarted_in_why`].
pub async fn unstarted_in_status(
    admin: &Admin,
    expected: &[Expected],
    report: &Status,
) -> Result<Vec<Finding>, Error> {
    let Some(source) = admin.source().pulsar() else { return Ok(Vec::new()) };
    let (prefix, mut reported) = (source.anchor_name(""), Reported::default());
    for topic in &report.topics {
        let anchors = topic.cursors.iter().filter_map(|cursor| cursor.cursor.strip_prefix(&prefix));
        let remotes = anchors.chain(topic.unowned.iter().map(String::as_str)).map(Some);
        let all = (topic.state == "Unopened").then_some(None);
        reported.links.extend(remotes.chain(all).map(|remote| (&*topic.topic, remote)));
        let owned = topic.cursors.iter().filter(|cursor| cursor.owner.is_some());
        reported
            .owned
            .extend(owned.map(|cursor| (&*topic.topic, cursor.cursor.strip_prefix(&prefix))));
    }
    let topics = Vec::from_iter(report.topics.iter().map(|topic| topic.topic.clone()));
    Box::pin(find(admin, expected, &topics, &reported)).await
}

async fn find(
    admin: &Admin,
    expected: &[Expected],
    topics: &[String],
    reported: &Reported<'_>,
) -> Result<Vec<Finding>, Error> {
    // Without any owner no daemon is running, so waiting would change nothing.
    let deadline =
        Instant::now() + if reported.owned.is_empty() { Duration::ZERO } else { START_TIMEOUT };
    let mut findings = Vec::new();
    for plan in expected {
        let is_reported = |topic: &str| {
            let links =
                if plan.names.check(topic).is_ok() { &reported.links } else { &reported.owned };
            [None, Some(&*plan.remote)].iter().any(|remote| links.contains(&(topic, *remote)))
        };
        let is_selected = |topic: &str| plan.patterns.iter().any(|pattern| pattern.matches(topic));
        let missing = topics.iter().filter(|topic| is_selected(topic) && !is_reported(topic));
        let missing = Vec::from_iter(missing.cloned());
        if !missing.is_empty() {
            let explain = |topic: String| async move {
                let finding = explain(admin, plan, &topic, deadline).await?;
                Some(finding.topic(&*topic).remote(&*plan.remote))
            };
            findings.extend(admin.for_topics(&missing, explain).await?.into_iter().flatten());
        }
    }
    Ok(findings)
}

/// `None` if the topic gets its anchor in time.
async fn explain(
    admin: &Admin,
    plan: &Expected,
    topic: &str,
    deadline: Instant,
) -> Option<Finding> {
    let refused = |error: Error| Some(Reason::NotOpened.finding(error));
    if let Err(collision) = plan.names.check(topic) {
        return refused(collision);
    }
    if plan.is_judged {
        return None;
    }
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        match admin.source().inspect(topic, Depth::Replications).await {
            Ok(record) if record.replications.contains_key(&plan.remote) => return None,
            Ok(_) => {}
            Err(error) => return refused(error),
        }
    }
    match admin.source().require_access(topic).await {
        Ok(()) => Some(Reason::NotRunning.finding(
            "the configuration selects the topic, but its replication has not started; start the daemon, or \
             see its log or its status page for the cause",
        )),
        Err(error) => refused(error),
    }
}
