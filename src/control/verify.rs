//! The `verify` command.

use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt, TryStreamExt, stream};
use georepl::__private::record_losses;
use georepl::manager::NameMap;
use georepl::replicator::verify::{CopyReader, Report};
use georepl::{Error, ErrorKind};
use serde_json::{Value, json};

use super::failure::Failure;
use super::framing::{Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{Verified, VerifiedTopic};
use super::remote::Target;
use super::request::{ProgressSender, cancellable};
use super::watermarks::asking;
use crate::config::Remote;

/// Each comparison has its own window of entries in memory.
const CONCURRENT_TOPICS: usize = 4;
/// The number of entries between two progress updates.
const PROGRESS_ENTRIES: u64 = 10_000;

pub(super) async fn run(
    owner: &Owner,
    (to, names, topics): (Remote, NameMap, Vec<String>),
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Value, Failure> {
    let topics = if topics.is_empty() { owner.admin.topics().await? } else { topics };
    let topics = owner.admin.partitions_of(&topics).await?;
    let (name, target) = Box::pin(Target::for_reading(owner, &to, (&names, &topics))).await?;
    let (reader, progress) = (names.copies(target.remote.clone()), ProgressSender::default());
    let mut may_have_lost = false;
    let verification = Box::pin(async {
        let verified = verify(owner, &name, &*reader, topics, &progress).await?;
        may_have_lost =
            verified.topics.iter().flat_map(|it| &it.report).any(|it| !it.problems.is_empty());
        Ok::<_, Error>(verified)
    });
    let outcome = tokio::select! {
        outcome = cancellable(inbox, outbox, &progress, verification) => outcome,
        () = owner.closing() => Err(owner.shut_down("run the command again")),
    };
    Box::pin(target.close()).await?;
    if may_have_lost && owner.region().is_ok() && !matches!(to, Remote::Pulsar(_)) {
        Box::pin(hold_lost_entries(owner, &name, to)).await;
    }
    outcome
}

/// The comparison may have read a backup, so its address counts only if the replications' does not respond.
async fn hold_lost_entries(owner: &Owner, remote: &str, compared: Remote) {
    let record = |admin| async move { record_losses(&admin, remote).await };
    let mut held = asking((owner, &owner.admin), remote, None, record).await;
    if held.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unreachable) {
        held = asking((owner, &owner.admin), remote, Some(compared), record).await;
    }
    if let Err(error) = held {
        tracing::warn!("retention may delete the entries that {remote} has lost: {error}");
    }
}

/// A topic that fails does not affect the others, unless the remote is unreachable.
async fn verify(
    owner: &Owner,
    name: &str,
    reader: &dyn CopyReader,
    topics: Vec<String>,
    progress: &ProgressSender,
) -> Result<Verified, Error> {
    owner.admin.manager().check_remote_name(name)?;
    let (total, done, compared) = (topics.len(), AtomicU64::new(0), AtomicU64::new(0));
    let count = |counter: &AtomicU64, step: u64| {
        if (counter.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(step) {
            progress.send_replace(json!({ "compared": compared, "verified": done, "of": total }));
        }
    };
    let (count, done, compared) = (&count, &done, &compared);
    let verify = |topic: String| async move {
        let on_entry = || count(compared, PROGRESS_ENTRIES);
        let (report, error) = match owner.admin.verify(&topic, name, reader, on_entry).await {
            Ok(report) => (Some(report), None),
            Err(error) if total == 1 || error.kind() == ErrorKind::Unreachable => {
                return Err(error);
            }
            Err(error) => (None, Some(error.to_string())),
        };
        count(done, 1);
        Ok(VerifiedTopic { topic, report, error })
    };
    let mut topics: Vec<_> =
        stream::iter(topics).map(verify).buffered(CONCURRENT_TOPICS).try_collect().await?;
    if owner.region().is_ok() && topics.iter().any(|it| it.report == Some(Report::default())) {
        let absent = owner.admin.unrestored_topics(name).await?;
        for report in
            topics.iter_mut().filter(|it| absent.contains(&it.topic)).flat_map(|it| &mut it.report)
        {
            report.problems.push(format!("no restore of {name} has included it; restore it too"));
        }
    }
    Ok(Verified { from: owner.name().to_owned(), to: name.to_owned(), topics })
}
