//! Finds the messages that a Pulsar remote has already, before a restore or a migration repeats them.
//!
//! Pulsar keeps no watermark, so only its topic's content can show that.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use georepl_cursor::{ManagedLedger, Position, Progress};
use georepl_replicator::message::Facts;
use georepl_replicator::verify::{self, Digest, Scan, Stored};
use georepl_storage::Advice;

use super::remote::Remote;
use crate::error::Error;
use crate::source::{RunOptions, has_sent, select};

/// The first messages of each side that are looked for in the whole other side. Two topics with
/// the same order overlap at the start of one of them.
const SAMPLE: usize = 1 << 16;

/// A topic's messages in their order.
pub(super) type Digests = BoxStream<'static, Result<(Position, [u8; 32]), Error>>;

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

/// Fails if the remote has a message of `backup`, as an original or as a copy. It also fails for one that
/// the region `local` has restored from another topic, because its position would pass for this topic's.
pub(super) async fn check_restore(
    remote: &Remote,
    (local, topic): (&Arc<str>, &str),
    backup: &ManagedLedger,
) -> Result<(), Error> {
    let Some(there) = scan(remote, topic).await? else { return Ok(()) };
    let all = || digests(verify::scan_topic(backup.clone()), |_, facts| Some(Digest::of(facts)));
    let ours = || std::future::ready(Ok(all()));
    let (local, has_restored) = (local.clone(), Arc::new(AtomicBool::new(false)));
    let found = has_restored.clone();
    let theirs = digests(there, move |_, facts| {
        found.fetch_or(facts.is_restored() && facts.sender() == Some(&local), Ordering::Relaxed);
        Some(Digest::of(facts))
    });
    let cause = match overlaps(ours, theirs).await? {
        true => {
            "messages of this topic already, and a restore would repeat them; restore only the lost \
             topics, by name"
        }
        false if has_restored.load(Ordering::Relaxed) => {
            "a restore of another topic or backup under this name; use --map for a name of its own"
        }
        false => return Ok(()),
    };
    Err(refusal(format!("{} has {cause}, or delete this one there first", remote.name())))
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

/// `None` unless the remote is Pulsar and accepts a reader.
async fn scan(remote: &Remote, topic: &str) -> Result<Option<Scan<Stored>>, Error> {
    let Some(diagnostics) = &remote.diagnostics else { return Ok(None) };
    diagnostics.scan(topic).await
}

/// `digest` returns the digest of a message that counts.
pub(super) fn digests(
    scan: Scan<Stored>,
    digest: impl Fn(Position, &Facts<'_>) -> Option<Digest> + Send + 'static,
) -> Digests {
    select(scan, move |position, facts| Some(digest(position, facts)?.0))
}

/// Whether both sides have a message in common. `ours` is read at most twice.
pub(super) async fn overlaps<F: Future<Output = Result<Digests, Error>>>(
    ours: impl Fn() -> F,
    mut theirs: Digests,
) -> Result<bool, Error> {
    let first: HashSet<_> = ours().await?.take(SAMPLE).map_ok(|it| it.1).try_collect().await?;
    let mut their_first = HashSet::new();
    while !first.is_empty()
        && let Some((_, digest)) = theirs.try_next().await?
    {
        if first.contains(&digest) {
            return Ok(true);
        }
        their_first.extend(Some(digest).filter(|_| their_first.len() < SAMPLE));
    }
    if first.len() < SAMPLE || their_first.is_empty() {
        return Ok(false);
    }
    ours().await?.try_any(|(_, digest)| std::future::ready(their_first.contains(&digest))).await
}

pub(super) fn refusal(cause: String) -> Error {
    Error::advised(Advice::GiveUp, cause)
}
