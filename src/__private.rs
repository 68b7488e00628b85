//! What only georepl's own binary and tests use. It can change in any release.

use std::convert::Infallible;

use futures::future::BoxFuture;

pub use crate::admin::recall::{Recalled, Stranger, recall};
use crate::admin::{Admin, CursorStatus, Mode, RemoteChange, ReplicationStatus, Status};
use crate::error::Error;
pub use crate::finding::{
    Cause, Finding, Group, Readiness, Remedy, Renamed, Scope, Selection, Standby, Step, Subject,
    counted, group, quote, root, split,
};
use crate::manager::assess::{Reason, paused};
use crate::manager::{
    Manager, NameMap, Pattern, Progress, Remote, Replication, Snapshot, selection,
};
pub use crate::source::Carry;

/// For the commands that are suggested without a report's selection.
pub fn scope(manager: &Manager) -> Scope {
    Scope::of_source(manager.address().as_deref())
}

/// After a single run, what an operator has to do about applications that are in the wrong cluster.
pub fn advice(replication: &Replication) -> Vec<Finding> {
    replication.final_advice()
}

pub fn unowned(manager: &Manager) -> Option<String> {
    manager.unowned()
}

/// A region stores the address, and suggests it in a `replicate` command.
pub fn with_address(remote: Remote, address: String) -> Remote {
    remote.with_address(address)
}

pub fn with_carry(remote: Remote, carry: Carry) -> Remote {
    remote.with_carry(carry)
}

/// The remote of a command that starts the replications of these topics itself.
pub fn selecting(remote: &Remote, patterns: Vec<Pattern>, topics: &[String]) -> Remote {
    remote.selecting(patterns, topics)
}

/// A selection does not fail for it while another pattern has topics.
pub fn may_match_nothing(mut pattern: Pattern) -> Pattern {
    pattern.may_match_nothing = true;
    pattern
}

/// The patterns, exceptions, mappings and subscription globs that have no effect on the `selected` topics.
pub fn review_selection<'a>(
    manager: &'a Manager,
    patterns: &'a [Pattern],
    names: &'a NameMap,
    subscriptions: &'a [String],
    selected: &'a [String],
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(selection::review(manager.source(), patterns, names, subscriptions, selected))
}

/// The exceptions and mappings that can apply to no topic, whichever the source has.
pub fn never_matching(patterns: &[Pattern], names: &NameMap) -> Vec<Finding> {
    let found = selection::unmatched(patterns, names, &[]).into_iter();
    found.filter(|found| found.resolved_by.is_none()).map(|found| found.finding).collect()
}

/// For a command that follows, and has reported the findings of its selection itself.
pub fn follow_selection<'a>(manager: &'a Manager, remote: &'a Remote) -> BoxFuture<'a, Infallible> {
    Box::pin(selection::follow(manager.source(), remote, None))
}

/// The `given` address, or where a region has last reached the remote. `None` if a running replication
/// has a client for it.
pub async fn address_to_ask(
    admin: &Admin,
    remote: &str,
    given: Option<String>,
) -> Result<Option<String>, Error> {
    let manager = admin.manager();
    match manager.source_region().filter(|_| manager.watches().in_use(remote).is_none()) {
        Some(_) if given.is_some() => Ok(given),
        Some(region) => region.last_address_of(remote).await.map_err(Error::other),
        None => Ok(None),
    }
}

/// The address and the mapping of a running replication to the remote.
pub fn running_remote(admin: &Admin, remote: &str) -> Option<(String, NameMap)> {
    let remote = admin.manager().watches().in_use(remote)?;
    Some((remote.address?.to_string(), remote.names))
}

/// For a single run of a region's topics. A replication that follows does this by itself.
pub async fn prepare_for_recreation(manager: &Manager, remote: &Remote) -> Result<(), Error> {
    let Some(region) = manager.source_region() else { return Ok(()) };
    crate::manager::watermarks::remote_only::prepare_for_recreation(region, remote).await
}

/// Lets `resend` and [`remove_drained`] ask this remote.
pub fn with_remote(admin: &Admin, remote: Remote) -> Admin {
    admin.clone().with_remote(remote)
}

pub async fn record_losses(admin: &Admin, remote: &str) -> Result<(), Error> {
    admin.record_losses(remote).await
}

pub async fn remove_drained(
    admin: &Admin,
    remote: &str,
    topics: &[String],
    mode: Mode,
) -> Result<RemoteChange, Error> {
    admin.remove_drained(remote, topics, mode).await
}

pub fn finding_of_why(status: &ReplicationStatus) -> Finding {
    let finding = match status.finding.clone() {
        Some(finding) => Finding { backlog: status.backlog, ..finding },
        None if status.reason == Reason::Paused.name() && !status.stuck => {
            Finding { backlog: status.backlog, ..paused() }
        }
        None => Finding::new(&status.reason, &status.why),
    };
    finding.topic(&*status.topic).remote(status.remote.as_deref())
}

pub fn finding_of_cursor(cursor: &CursorStatus) -> Option<Finding> {
    let retrying = cursor.retrying.then_some("stalled and retrying; see georepl why");
    let of_text = |text| Finding::new("cursor", text).context(&cursor.cursor);
    cursor.finding.clone().or_else(|| cursor.reason.as_deref().or(retrying).map(of_text))
}

pub fn add_warnings(status: &mut Status, findings: Vec<Finding>) {
    status.healthy &= findings.is_empty();
    status.warnings.extend(findings.iter().map(|finding| match &finding.subject {
        Subject { topic: Some(topic), remote: Some(remote), .. } => {
            format!("topic {topic}, remote {remote}: {}", finding.detail)
        }
        _ => finding.detail.clone(),
    }));
    status.findings.extend(findings);
}

pub fn add_standby(status: &mut Status, standby: Standby) {
    status.healthy &= standby.readiness.is_healthy();
    status.standbys.push(standby);
}

pub fn standbys_of_status(status: &Status) -> &[Standby] {
    &status.standbys
}

/// The remotes to which this process syncs subscriptions. It does no I/O.
pub fn standbys(manager: &Manager) -> Vec<Standby> {
    manager.standbys()
}

pub fn warnings_of_status(status: &Status) -> Vec<Finding> {
    status.findings.clone()
}

/// Its failure, its stall or its gap.
pub fn finding_of_progress(progress: &Progress) -> Option<Finding> {
    let Progress { topic, failed, retrying, why, gap, finding, .. } = progress;
    let text = failed.as_ref().or_else(|| retrying.then_some(why)).or(gap.as_ref());
    finding.as_deref().cloned().or_else(|| Some(Finding::new("failed", text?).topic(&**topic)))
}

pub fn take_finding(snapshot: &mut Snapshot) -> Option<Box<Finding>> {
    snapshot.finding.take()
}

#[cfg(feature = "pulsar")]
pub fn finding_of_blocker(blocker: &crate::admin::Blocker, remote: &str) -> Finding {
    let finding = blocker.finding();
    if finding.remedies.is_empty() { finding } else { finding.remote(remote) }
}

#[cfg(feature = "pulsar")]
pub use crate::admin::cutover::undo::{UndoReport, undo};
#[cfg(feature = "pulsar")]
pub use crate::admin::failover::{Failover, FailoverPartition, FailoverReport};
#[cfg(feature = "pulsar")]
pub use crate::admin::policies::{find_namesakes, merge_shared};
#[cfg(feature = "pulsar")]
pub use crate::manager::pulsar::check_with_refusals;
#[cfg(feature = "pulsar")]
pub use crate::manager::pulsar::split_applications;

#[cfg(feature = "pulsar")]
pub use crate::admin::standby::standby;
#[cfg(feature = "pulsar")]
pub use crate::admin::unstarted::{Expected, unstarted_in_status, unstarted_in_why};
#[cfg(feature = "pulsar")]
pub use crate::manager::pulsar::take_over::{admit_take_over, check_take_over};
#[cfg(feature = "pulsar")]
pub use crate::source::pulsar::readiness::LAG_MAX;
