//! The state of a region and its topics, and what ends a topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use georepl::FailedBookie;
use georepl::cursor::{Expired, ManagedCursor};
use georepl::storage::bookie_rules::Mode;
use georepl::storage::{LedgerId, QuorumSizes};

use super::Host;
use super::links::{chosen, of_each, remote_of, stuck};
use super::protocol::{
    BookieStatus, Bound, Changed, Consent, CursorStatus, Internal, InternalOrError, Quorums,
    Retained, Run, Status, TopicStatus,
};
use super::quarantine;
use super::request::HowFar;
use crate::control::failure::{Exit, Failure};

/// How the region is, and these topics, or all.
pub(super) async fn status(
    host: &Arc<Host>,
    topics: Vec<String>,
    how_far: &HowFar,
) -> Result<Status, Failure> {
    let region = &host.region;
    // Looks for them, and so comes before what is asked of the others.
    let failed = region.failed();
    let serving = region
        .registered()
        .iter()
        .map(|bookie| BookieStatus {
            bookie: bookie.id.to_string(),
            state: match bookie.mode {
                Mode::Writable => "writable".to_owned(),
                Mode::ReadOnly => "read-only".to_owned(),
            },
            reason: None,
        })
        .collect::<Vec<_>>();
    let missing = region.missing().iter().map(|missing| BookieStatus {
        bookie: missing.bookie.to_string(),
        state: "missing".to_owned(),
        reason: Some(missing.error.to_string()),
    });
    let failed = failed.into_iter().map(|FailedBookie { bookie, reason }| BookieStatus {
        bookie: bookie.to_string(),
        state: "failed".to_owned(),
        reason: Some(format!("{reason}; it is tried again")),
    });
    let mut bookies: Vec<_> = serving.into_iter().chain(missing).chain(failed).collect();
    bookies.sort_by(|a, b| a.bookie.cmp(&b.bookie));
    let topics = chosen(host, topics).await?;
    let statuses = of_each(topics, how_far, |name| topic_status(host, name)).await;
    let (statuses, warnings): (Vec<_>, Vec<_>) = statuses.into_iter().unzip();
    let mut warnings: Vec<_> = warnings.into_iter().flatten().collect();
    let writable = bookies.iter().filter(|bookie| bookie.state == "writable").count();
    let ensemble = region.quorums().ensemble();
    if writable < ensemble {
        warnings.push(format!(
            "a new ledger needs {ensemble} writable bookies and the region has {writable}; restore bookies, free disk \
             space, or lower the ensemble size with georepl quorums"
        ));
    }
    let marked = region.client().marked().await.map_err(Failure::failed)?;
    let healthy = bookies.iter().all(|bookie| bookie.state == "writable")
        && marked.is_empty()
        && warnings.is_empty()
        && statuses.iter().all(|topic| HEALTHY.contains(&topic.state.as_str()))
        && statuses.iter().flat_map(|topic| &topic.cursors).all(|cursor| cursor.reason.is_none());
    Ok(Status {
        region: region.name().to_string(),
        process: Some(std::process::id()),
        healthy,
        bookies,
        under_replicated_ledgers: marked.into_iter().map(LedgerId::get).collect(),
        topics: statuses,
        warnings,
    })
}

const HEALTHY: [&str; 3] = ["LedgerOpened", "ClosingLedger", "Terminated"];

async fn topic_status(host: &Host, name: String) -> (TopicStatus, Option<String>) {
    let topic = match host.inspect(&name).await {
        Ok(topic) => topic,
        Err(failure) => {
            let status = TopicStatus {
                topic: name,
                state: "Unopened".to_owned(),
                reason: Some(failure.message),
                entries: 0,
                bytes: 0,
                cursors: Vec::new(),
            };
            return (status, None);
        }
    };
    let mut cursors = Vec::new();
    for cursor in topic.cursors() {
        let remote = remote_of(&cursor);
        let replicating = remote.is_some_and(|remote| host.lanes.running(&name, remote).is_some());
        let opened = ManagedCursor::inspect(&topic, &cursor).await;
        let quarantine = opened.as_ref().ok().zip(remote).and_then(|(opened, remote)| {
            quarantine::summary(host, &name, remote, &opened.progress().kept)
        });
        let (mark_delete, backlog, reason) = match opened {
            Ok(opened) => {
                let stuck = match remote {
                    Some(remote) => stuck(host, &opened, remote).await,
                    None => None,
                };
                (opened.mark_delete_position(), Some(opened.backlog()), stuck)
            }
            Err(error) => (None, None, Some(error.to_string())),
        };
        let mark_delete = mark_delete.map(|at| at.to_string());
        cursors.push(CursorStatus {
            cursor,
            mark_delete,
            backlog,
            reason,
            replicating,
            quarantine,
        });
    }
    let stats = topic.internal_stats();
    let warning = topic.metadata_warning().await.map(|warning| format!("topic {name}: {warning}"));
    let refusal = topic.refusal().filter(|_| !topic.is_read_only() || topic.is_terminated());
    let status = TopicStatus {
        topic: name,
        state: stats.state,
        reason: refusal.map(|refusal| refusal.to_string()),
        entries: stats.number_of_entries,
        bytes: stats.total_size,
        cursors,
    };
    (status, warning)
}

/// The state of a topic, in Pulsar's words.
pub(super) async fn internal(host: &Arc<Host>, name: String) -> Result<Internal, Failure> {
    let topic = host.inspect(&name).await?;
    let (mut stats, mut unopened_cursors) = (topic.internal_stats(), BTreeMap::new());
    for cursor in topic.cursors() {
        match ManagedCursor::inspect(&topic, &cursor).await {
            Ok(found) => drop(stats.cursors.insert(cursor, found.internal_stats())),
            Err(error) => drop(unopened_cursors.insert(cursor, error.to_string())),
        }
    }
    Ok(Internal { topic: stats, unopened_cursors })
}

/// The state of all topics.
pub(super) async fn all_internal(
    host: &Arc<Host>,
    how_far: &HowFar,
) -> Result<BTreeMap<String, InternalOrError>, Failure> {
    let topics = chosen(host, Vec::new()).await?;
    let state = async |name: String| match internal(host, name.clone()).await {
        Ok(state) => (name, InternalOrError::Known(Box::new(state))),
        Err(Failure { message, .. }) => (name, InternalOrError::Unknown { error: message }),
    };
    Ok(of_each(topics, how_far, state).await.into_iter().collect())
}

/// Deletes what every cursor has acknowledged and retention has let go.
pub(super) async fn trim(host: &Arc<Host>, name: String) -> Result<Changed, Failure> {
    let topic = host.topic(&name).await?;
    let ledgers = topic.ledger().trim().await.map_err(Failure::failed)?;
    host.region.return_space().await;
    Ok(Changed { topic: name, what: format!("deleted {ledgers} ledgers that nobody needs") })
}

/// What is to change about the retention of a topic.
pub(super) struct Retain {
    pub(super) seconds: Option<Bound>,
    pub(super) bytes: Option<Bound>,
}

/// Sets for how long a topic keeps what every cursor has acknowledged, or says it, or what it would mean.
pub(super) async fn retain(
    host: &Arc<Host>,
    name: String,
    Retain { seconds, bytes }: Retain,
    run: Run,
    consent: Consent,
) -> Result<Retained, Failure> {
    let done = run == Run::Real && (seconds.is_some() || bytes.is_some());
    let ledger = host.ledger(&name, if done { Run::Real } else { Run::Dry }).await?;
    let mut retention = ledger.retention();
    if let Some(seconds) = seconds {
        retention.time = seconds.limit().map(Duration::from_secs);
    }
    if let Some(bytes) = bytes {
        retention.bytes = bytes.limit();
    }
    let Expired { ledgers, entries } = ledger.expired(&retention);
    if done {
        if entries > 0 {
            guard(consent, || format!("{entries} entries of {name} would be deleted"))?;
        }
        let topic = host.topic(&name).await?;
        host.region.set_retention(&topic, retention).await.map_err(Failure::failed)?;
        host.region.return_space().await;
    }
    Ok(Retained {
        topic: name,
        seconds: retention.time.map(|time| time.as_secs()),
        bytes: retention.bytes,
        done,
        deleted_ledgers: ledgers,
        deleted_entries: entries,
    })
}

/// Returns the region's quorums, after changing them if `set` is given.
pub(super) async fn quorums(host: &Host, set: Option<Quorums>) -> Result<Quorums, Failure> {
    if let Some(Quorums { ensemble, write, ack }) = set {
        let sizes = QuorumSizes::new(ensemble, write, ack);
        let sizes = sizes.map_err(|error| Failure::new(Exit::Usage, error))?;
        host.region.set_quorums(sizes).await.map_err(Failure::failed)?;
    }
    let sizes = host.region.quorums();
    Ok(Quorums { ensemble: sizes.ensemble(), write: sizes.write(), ack: sizes.ack() })
}

/// Ends a topic for ever.
pub(super) async fn terminate(
    host: &Arc<Host>,
    name: String,
    consent: Consent,
) -> Result<Changed, Failure> {
    let topic = host.topic(&name).await?;
    guard(consent, || format!("{name} would never take a message again"))?;
    let last = topic.ledger().terminate().await.map_err(Failure::failed)?;
    let what = match last {
        Some(last) => format!("terminated after {last}"),
        None => "terminated, and it is empty".to_owned(),
    };
    Ok(Changed { topic: name, what })
}

/// Deletes a topic with all that it holds.
pub(super) async fn delete(
    host: &Arc<Host>,
    name: String,
    consent: Consent,
) -> Result<Changed, Failure> {
    let topic = match host.region.existing_topic(&name).await {
        Ok(Some(topic)) => topic,
        Ok(None) => return Err(host.has_no_topic(&name)),
        Err(reason) => {
            guard(consent, || {
                format!("{name} does not open, and all that it holds would be lost ({reason})")
            })?;
            let _claim = host.lanes.claim_all(&name)?;
            host.region.delete_unopened_topic(&name).await.map_err(Failure::failed)?;
            host.region.return_space().await;
            let what = "deleted as it was, for it does not open".to_owned();
            return Ok(Changed { topic: name, what });
        }
    };
    let entries = topic.ledger().end().since(topic.ledger().start());
    guard(consent, || format!("{name} has {entries} entries, which would be lost"))?;
    let _claim = host.lanes.claim_all(&name)?;
    host.region.delete_topic(&topic).await.map_err(Failure::failed)?;
    host.region.return_space().await;
    Ok(Changed { topic: name, what: format!("deleted with {entries} entries") })
}

/// Refuses what cannot be undone, unless it is meant.
pub(super) fn guard(consent: Consent, what: impl FnOnce() -> String) -> Result<(), Failure> {
    match consent {
        Consent::Given => Ok(()),
        Consent::Missing => {
            Err(Failure::new(Exit::Refused, format!("{}; give --yes if that is meant", what())))
        }
    }
}
