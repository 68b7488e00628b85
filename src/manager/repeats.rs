//! Finds the messages that a Pulsar remote has already, before a restore or a migration repeats them.
//!
//! Pulsar keeps no watermark, so only its topic's content can show that.

use std::collections::HashSet;

use futures::TryStreamExt;
use georepl_cursor::{ManagedLedger, Progress};
use georepl_replicator::message::Frame;
use georepl_replicator::verify::{self, Digest, Item, Scan, Stored};
use georepl_storage::Advice;

use super::remote::Remote;
use crate::error::Error;
use crate::source::RunOptions;

/// The first messages of each side that are looked for in the whole other side. Two topics with
/// the same order overlap at the start of one of them.
const SAMPLE: usize = 1 << 16;

/// Whether the remote has lost an earlier restore of the cluster `local`.
pub(super) async fn is_emptied(remote: &Remote, local: &str, topic: &str) -> Result<bool, Error> {
    let Some(scan) = scan(remote, topic).await? else { return Ok(false) };
    // Each batch of entries yields a batch of the copies among them.
    let (mut batches, mut is_empty) = (verify::copies(scan, local.into()), true);
    while let Some(copies) = batches.try_next().await? {
        if !copies.is_empty() {
            return Ok(false);
        }
        is_empty = false;
    }
    let remote = remote.name();
    is_empty.then_some(true).ok_or_else(|| {
        refusal(format!(
            "{remote} has other messages, and none of the earlier restore, which its consumers may \
             have consumed; to send it again, run georepl remote remove {remote} {topic} first"
        ))
    })
}

/// Fails if the remote has a message of `backup`, as an original or as a copy.
pub(super) async fn check_restore(
    remote: &Remote,
    topic: &str,
    backup: &ManagedLedger,
) -> Result<(), Error> {
    let Some(there) = scan(remote, topic).await? else { return Ok(()) };
    let (mut ours, mut theirs) = (HashSet::new(), HashSet::new());
    any(verify::scan_topic(backup.clone()), |it| ours.insert(it) && ours.len() == SAMPLE).await?;
    let is_ours = |digest| {
        theirs.extend(Some(digest).filter(|_| theirs.len() < SAMPLE));
        ours.contains(&digest)
    };
    let overlaps = any(there, is_ours).await?
        || (ours.len() == SAMPLE
            && !theirs.is_empty()
            && any(verify::scan_topic(backup.clone()), |it| theirs.contains(&it)).await?);
    match overlaps {
        true => Err(refusal(format!(
            "{} has messages of this topic already, and a restore would repeat them; restore only the \
             lost topics, by name, or delete this one there first",
            remote.name()
        ))),
        false => Ok(()),
    }
}

/// Whether the remote has confirmed an entry since the start or the last seek.
pub(super) fn has_sent(progress: &Progress) -> bool {
    progress.last_published.is_some_and(|it| it.incarnation == progress.incarnation)
}

/// Fails if earlier runs have sent the topic to another one than `there`.
pub(super) fn check_mapping(progress: &Progress, there: &str) -> Result<(), Error> {
    match RunOptions::of(progress).topic.filter(|it| it != there && has_sent(progress)) {
        Some(earlier) => Err(refusal(format!(
            "earlier runs have sent this topic to {earlier}, and this one would continue in \
             {there}; use the same mapping, or start over with georepl seek --to earliest"
        ))),
        None => Ok(()),
    }
}

/// Fails if a new anchor at `place` would repeat copies that reached the remote through a backup, through
/// another cluster, or under another name.
#[cfg(feature = "pulsar")]
pub(super) async fn check_migration(
    (source, place): (&georepl_replicator::pulsar::PulsarSource, georepl_cursor::Place),
    copies: &super::remote::Copies,
    (topic, remote): crate::source::Link<'_>,
) -> Result<(), Error> {
    use georepl_cursor::Place;

    use super::remote::Copies;

    // A cluster that was itself restored has a copy there, which it does not send.
    let is_original = |frame: Frame| frame.facts().is_ok_and(|it| it.replicated_from().is_none());
    let last = match copies {
        Copies::Relayed(last) => last,
        Copies::Foreign(name, entry)
            if entry_of(source, topic, *entry).await?.is_some_and(is_original) =>
        {
            return Err(source.other_sender(name).into());
        }
        _ => return Ok(()),
    };
    let next = Place::after(last.source);
    if next <= place {
        return Ok(());
    }
    match entry_of(source, topic, (last.source, last.digest)).await?.is_some_and(is_original) {
        true => Err(refusal(format!(
            "{remote} has the messages up to {} from a restore or through another cluster, and would get \
             them again; delete the topic there, or continue after them with georepl seek {topic} \
             --remote {remote} --to {}:{} --yes, and run this again",
            last.source, next.ledger, next.entries
        ))),
        false => Ok(()),
    }
}

/// The source's entry that has this position and content.
#[cfg(feature = "pulsar")]
pub(super) async fn entry_of(
    source: &georepl_replicator::pulsar::PulsarSource,
    topic: &str,
    (position, digest): super::remote::Entry,
) -> Result<Option<Frame>, Error> {
    let found = source.first_entry(topic, georepl_cursor::Place::before(position)).await?;
    let frame = found.filter(|it| it.0 == position).and_then(|it| Frame::parse(it.1).ok());
    Ok(frame.filter(|it| it.facts().is_ok_and(|facts| Digest::of(&facts) == digest)))
}

/// `None` unless the remote is Pulsar and accepts a reader.
async fn scan(remote: &Remote, topic: &str) -> Result<Option<Scan<Stored>>, Error> {
    let Some(diagnostics) = &remote.diagnostics else { return Ok(None) };
    diagnostics.scan(topic).await
}

/// Whether `test` accepts the digest of any message.
async fn any(
    mut scan: Scan<Stored>,
    mut test: impl FnMut([u8; 32]) -> bool,
) -> Result<bool, Error> {
    let digest = |item| {
        let Item::Entry((_, entry)) = item else { return None };
        let frame = Frame::parse(entry).ok()?;
        Some(Digest::of(&frame.facts().ok()?).0)
    };
    while let Some(batch) = scan.try_next().await? {
        if batch.into_iter().filter_map(digest).any(&mut test) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn refusal(cause: String) -> Error {
    Error::advised(Advice::GiveUp, cause)
}
