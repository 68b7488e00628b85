//! Checks a backup and a Pulsar remote before a restore sends anything.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::TryStreamExt;
use georepl_cursor::ManagedLedger;
use georepl_replicator::pulsar::__private::has_creation_time;
use georepl_replicator::pulsar::failover::SubscriptionSync;
use georepl_replicator::pulsar::{PulsarRemote, partition_of};
use georepl_replicator::verify::{self, Digest, Provenance, Scan, Stored};

use crate::error::Error;
use crate::finding::{Finding, Remedy};
use crate::manager::job::Job;
use crate::manager::pulsar::backup::{SubscriptionPositions, partition_count};
use crate::manager::pulsar::transfer::parts::repeats::overlaps;
use crate::region::Region;
use crate::source::select;

/// Fails if the source has replaced the topic by one with fewer partitions, or with or without any.
pub(super) async fn check_shape(region: &Region, topic: &str) -> Result<(), Error> {
    let root = partition_of(topic).map_or(topic, |(root, _)| root);
    let load = async |topic: String| {
        Ok::<_, Error>(SubscriptionPositions::load(region, &topic).await?.pop())
    };
    let exists = async |topic: &str| Ok::<_, Error>(region.inspect(topic).await?.is_some());
    let first_name = format!("{root}-partition-0");
    let Some(first) = load(first_name.clone()).await? else { return Ok(()) };
    let beyond = format!("{root}-partition-{}", first.partitions.unwrap_or(u32::MAX));
    let is_deleted = |it: SubscriptionPositions| {
        first.topic.is_later_than(&it.topic) && it.partitions > first.partitions
    };
    let left = if load(root.to_owned()).await?.is_some()
        && exists(root).await?
        && exists(&first_name).await?
    {
        let mut entries = [0; 2];
        for (count, topic) in entries.iter_mut().zip([root, &first_name]) {
            *count = region.inspect(topic).await?.map_or(0, |it| it.end().since(it.start()));
        }
        let [plain, first] = entries;
        format!(
            "{root} both without partitions ({plain} entries) and with them ({first} in the first)"
        )
    } else if load(beyond.clone()).await?.is_some_and(is_deleted) && exists(&beyond).await? {
        format!("the partitions from {beyond} on")
    } else {
        return Ok(());
    };
    Err(Error::refusal(format!(
        "the source has replaced the topic, and the backup still has {left}; in a copy of the \
         backup, remove what you do not need with georepl topic delete, and restore that"
    )))
}

/// Fails if the remote's topic is the one that was backed up, or if a consumer would get messages
/// before its subscription is moved past them.
pub(super) async fn check_unused(
    job: &Job,
    stored: &[SubscriptionPositions],
    remote: &PulsarRemote,
) -> Result<(), Error> {
    if stored.is_empty() || !remote.has_admin() {
        return Ok(());
    }
    let (remote_topic, backup) = (&job.remote_topic(), job.source.name());
    let (created_ms, consumed) = remote.usage(remote_topic).await?;
    let mut is_original = stored.iter().any(|it| it.topic.was_created_at(created_ms));
    if !stored.iter().any(|it| has_creation_time(&it.topic)) {
        // The original still has the backup's anchor.
        let clients = SubscriptionSync::new(remote, remote_topic, backup).clients().await?;
        is_original =
            clients.others.iter().any(|name| name.ends_with(&format!("georepl.{backup}")));
    }
    let is_stored =
        |name: &&String| stored.iter().flat_map(SubscriptionPositions::names).any(|it| it == *name);
    let cause = match consumed.iter().find(is_stored) {
        _ if is_original => {
            "the remote still has the topic that was backed up, and a restore would repeat its \
             messages; restore only the lost topics, by name, or delete this one there first"
                .into()
        }
        Some(name) => format!(
            "the subscription {name} has a consumer at the remote, which would get consumed \
             messages again; stop it until the restore has ended"
        ),
        None => return Ok(()),
    };
    Err(Error::refusal(cause))
}

/// Fails for the backup's last partition if the remote's topic has more.
pub(super) async fn check_partitions(
    job: &Job,
    region: &Region,
    stored: &[SubscriptionPositions],
    remote: &PulsarRemote,
) -> Result<(), Error> {
    let remote_topic = job.remote_topic();
    let (Some((root, index)), Some((remote_root, _))) =
        (partition_of(job.topic()), partition_of(&remote_topic))
    else {
        return Ok(());
    };
    let count = index + 1;
    let is_last = !stored.is_empty()
        && partition_count(stored) <= count
        && region.inspect(&format!("{root}-partition-{count}")).await?.is_none();
    if is_last
        && let Some(remote_count) = remote.partitions(remote_root).await?
        && remote_count > count
    {
        return Err(Error::refusal(format!(
            "the backup has {count} partitions and the remote's topic {remote_count}, so a key would \
             map to another partition; delete the topic there, and restore again"
        )));
    }
    Ok(())
}

/// Whether the remote has lost an earlier restore.
pub(super) async fn is_emptied(job: &Job, remote: Scan<Stored>) -> Result<bool, Error> {
    // Each batch of entries yields a batch of the copies among them.
    let mut batches = verify::copies(remote, job.source.name().clone());
    let mut is_empty = true;
    while let Some(copies) = batches.try_next().await? {
        if !copies.is_empty() {
            return Ok(false);
        }
        is_empty = false;
    }
    if is_empty {
        return Ok(true);
    }
    let remote = job.remote.name();
    let detail = format!(
        "{remote} has other messages, and none of the earlier restore, which its consumers may have \
         consumed; to send it again, delete its cursor first"
    );
    Err(Error::found(Finding::new("restored", detail).remedy(Remedy::Remove)))
}

/// Fails if the remote has a message of `backup`, as an original or as a copy. It also fails for one that
/// this region has restored from another topic, because its position would pass for this topic's.
pub(super) async fn check_repeats(
    job: &Job,
    backup: &ManagedLedger,
    remote: Scan<Stored>,
) -> Result<(), Error> {
    let ours = || {
        let digests =
            select(verify::scan_topic(backup.clone()), |_, facts| Some(Digest::of(facts)));
        std::future::ready(Ok(digests))
    };
    let has_restored = Arc::new(AtomicBool::new(false));
    let found = has_restored.clone();
    let region = job.source.name().clone();
    let theirs = select(remote, move |_, facts| {
        if facts.is_restored() && Provenance::of(facts, &region).is_sent() {
            found.store(true, Ordering::Relaxed);
        }
        Some(Digest::of(facts))
    });
    let cause = if overlaps(ours, theirs).await? {
        "messages of this topic already, and a restore would repeat them; restore only the lost \
         topics, by name"
    } else if has_restored.load(Ordering::Relaxed) {
        "a restore of another topic or backup under this name; use --map for a name of its own"
    } else {
        return Ok(());
    };
    Err(Error::refusal(format!(
        "{} has {cause}, or delete this one there first",
        job.remote.name()
    )))
}
