//! Compares a topic with its copy at a remote.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use georepl_replicator::__private::{CursorState, Fallback, Received, Standing, has_conflict};
use georepl_replicator::Source;
use georepl_replicator::verify::{
    Copied, CopyReader, Digest, Item, Passes, Report, Scan, Series, Stored, VerifyError,
};
use parking_lot::Mutex;

use super::Admin;
use super::asking::describe_standing;
use crate::error::{Error, ErrorKind};
use crate::manager::Retries;
use crate::manager::watermarks::Checked;
use crate::source::{Depth, Link, Replicated, RunOptions, TopicRecord};

impl Admin {
    /// Compares a topic, by content, with what the cluster `remote` has received of it. That
    /// includes restored and forwarded entries. It changes no topic,
    /// uses bounded memory, and may run during replication. A loss that it finds holds back the source's
    /// retention. `on_entry` is called for each entry that both sides have.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`], [`ErrorKind::Unreachable`], or either topic cannot be read.
    pub fn verify<'a>(
        &'a self,
        topic: &'a str,
        remote: &'a str,
        reader: &'a dyn CopyReader,
        on_entry: impl FnMut() + Send + 'a,
    ) -> BoxFuture<'a, Result<Report, Error>> {
        self.verify_boxed(topic, remote, reader, None, Box::new(on_entry))
    }

    /// If `remote` is a spare that this region has restored: the topics with entries that it has never got.
    #[doc(hidden)]
    pub fn unrestored_topics<'a>(
        &'a self,
        remote: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>> {
        let examine = move |topic: String| async move {
            // The comparison reports a topic that does not open.
            let record = self.assess(&topic, Depth::Everything, false).await.ok()?;
            let stored = record.replications.iter().find(|it| it.0 == remote);
            let TopicRecord { entries, arrivals, .. } = &record.record;
            let is_absent =
                stored.is_none() && *entries > 0 && arrivals.iter().all(|it| it.peer != remote);
            Some((stored.is_some_and(|it| it.1.is_spare), is_absent.then_some(topic)))
        };
        async move {
            let found = self.for_topics(&[], examine).await?;
            let is_spare = found.iter().flatten().any(|(is_spare, _)| *is_spare);
            Ok(found
                .into_iter()
                .flatten()
                .filter_map(|(_, absent)| absent.filter(|_| is_spare))
                .collect())
        }
        .boxed()
    }

    /// The first attempt uses the `known` state of the cursor.
    pub(super) fn verify_boxed<'a>(
        &'a self,
        topic: &'a str,
        remote: &'a str,
        reader: &'a dyn CopyReader,
        mut known: Option<Replicated>,
        mut on_entry: Box<dyn FnMut() + Send + 'a>,
    ) -> BoxFuture<'a, Result<Report, Error>> {
        async move {
            self.manager().check_remote_name(remote)?;
            let mut retries = Retries::default();
            loop {
                let result = async {
                    let report = self
                        .compare((topic, remote), (reader, &[]), None, known.take(), &mut on_entry)
                        .await?;
                    if report.missing + report.trimmed_at_remote == 0
                        || !self.manager.has_pulsar_source()
                    {
                        return Ok(report);
                    }
                    let cluster = self.manager.name().clone();
                    match &reader.unplaced(&Source { cluster, topic: topic.into() }).await?[..] {
                        [] => Ok(report),
                        old => {
                            let mut next = self
                                .compare((topic, remote), (reader, old), None, None, &mut || {})
                                .await?;
                            let absent = |it: &Report| it.missing + it.trimmed_at_remote;
                            next.matched += absent(&report).saturating_sub(absent(&next));
                            Ok(next)
                        }
                    }
                };
                let result = result.await;
                if !retries.follow(result.as_ref().err()).await {
                    return result;
                }
            }
        }
        .boxed()
    }

    /// With `from`, a Pulsar source's earlier entries count as trimmed.
    pub(super) fn compare<'a>(
        &'a self,
        (topic, remote): Link<'a>,
        (reader, unplaced): (&'a dyn CopyReader, &'a [Digest]),
        from: Option<georepl_cursor::Place>,
        known: Option<Replicated>,
        on_entry: &'a mut (dyn FnMut() + Send),
    ) -> BoxFuture<'a, Result<Report, Error>> {
        async move {
            let source = Source { cluster: self.manager.name().clone(), topic: topic.into() };
            // In this order, the remote's scan includes every acknowledged entry, and the source's
            // scan includes the original of every copy.
            let mut state = match known {
                Some(state) => state,
                None => self.source().replicated((topic, remote)).await?,
            };
            let cursor = CursorState {
                local: source.cluster.clone(),
                remote: remote.into(),
                log: state.log_id,
                progress: state.progress.clone(),
                acknowledged: state.mark_delete,
                next: state.next,
            };
            let listed = reader.read_watermark(&source, Fallback::None).await;
            let received = listed.clone().and_then(Result::ok);
            let mut watermark = self.compare_watermark(topic, &cursor, listed).await;
            if let Some(Ok(found)) = &watermark {
                state.progress.clone_from(&found.comparison.progress);
            }
            // Without the cursor, only the remote shows that it is meant to get other clusters' entries.
            let lacks_cursor = state.mark_delete.is_none() && self.source().region().is_some();
            if RunOptions::of(&state.progress).forwards
                || (lacks_cursor && has_relayed(reader, &source).await?)
            {
                Passes::expect_forwarded(&mut state.progress);
            }
            #[cfg(feature = "pulsar")]
            if state.mark_delete.is_none() {
                self.expect_backup((topic, remote), &mut state.progress).await?;
            }
            let names = (source.cluster.clone(), remote.into());
            let mut passes = Passes::new(names, state.log_id, &state.progress, state.mark_delete);
            #[cfg(feature = "pulsar")]
            state.subscriptions.into_iter().for_each(|positions| passes.require(positions));
            passes.allow_unplaced(unplaced);
            let is_own_log = reader.stores_messages(&source.cluster).await?;
            if is_own_log {
                passes.compare_messages();
            }
            if self.source().logs().is_some() {
                passes.compare_own_log(&state.progress, received.as_ref());
            } else if self.source().region().is_some() {
                passes.compare_region(&state.progress, received.as_ref());
            }
            if passes.has_skipped() {
                let (entries, _) = self.source().originals(topic).await?;
                let matched = passes.match_restored(entries, (reader, &source.topic)).await?;
                (0..matched).for_each(|_| on_entry());
            }
            let reached = Arc::new(Mutex::new(state.mark_delete));
            let has_items = Arc::new(AtomicBool::new(false));
            while let Some(series) = passes.pending() {
                let seen = has_items.clone();
                let note = move |batch: &Vec<_>| _ = seen.fetch_or(!batch.is_empty(), Relaxed);
                let copies = reader.copies(&source).await?.inspect_ok(note).boxed();
                let (originals, end) = self.originals(topic, from).await?;
                let last = reached.clone();
                let originals = originals.inspect_ok(move |batch| {
                    if let Some(Item::Entry((position, _))) = batch.last() {
                        let mut last = last.lock();
                        *last = last.max(Some(*position));
                    }
                });
                passes.compare(series, (originals.boxed(), end), copies, |_, _| on_entry()).await?;
            }
            let mut report = passes.finish();
            // Without a later copy, only the watermark tells trimmed entries from lost ones.
            let is_in_doubt = report.matched == 0
                && (report.trimmed_at_remote > 0 || cursor.progress.last_published.is_some());
            if watermark.is_none() && (is_in_doubt || report.missing > 0) {
                // A log that has no copy and has deleted nothing has no watermark. A handshake would create its topic.
                let received = match is_own_log && !has_items.load(Relaxed) {
                    true => Some(Ok(Received::default())),
                    false => reader.read_watermark(&source, Fallback::Handshakes).await,
                };
                watermark = self.compare_watermark(topic, &cursor, received).await;
            }
            match watermark {
                Some(Ok(found)) => {
                    self.hold_loss((topic, remote), &found).await?;
                    state.progress = found.comparison.progress;
                    let is_ahead =
                        found.comparison.standing == Standing::Ahead && !self.source().is_pulsar();
                    if is_ahead && !has_conflict(&cursor.progress) {
                        report.problems.extend(describe_standing(Standing::Ahead, remote));
                        self.manager.watches().suspect(remote);
                    }
                }
                Some(Err(cause)) if is_in_doubt => report.problems.push(format!(
                    "cannot tell whether the remote has trimmed its copies or lost them: {cause}"
                )),
                Some(Err(_)) | None => {}
            }
            if state.progress.loss.is_some() {
                let remedy = match self.source().is_pulsar() {
                    false => "georepl resend sends them again",
                    true => "the next replication reports where to seek",
                };
                report
                    .problems
                    .push(format!("{remote} has lost entries that it had confirmed, unless this is its backup or needs \
                     another --map; {remedy}"));
                if cursor.progress.loss.is_none() {
                    self.manager.watches().suspect(remote);
                }
            }
            report.problems.extend(state.problems);
            #[cfg(feature = "pulsar")]
            if let Some(pulsar) = self.source().pulsar() {
                let reached = reached
                    .lock()
                    .map_or_else(|| state.ledgers.start(), georepl_cursor::Place::after);
                report.backlog += pulsar.hidden(topic, &state.ledgers, reached).await?;
                let partitions = pulsar.partitions(root(topic)).await?.unwrap_or(0);
                let mut differences = reader.differences(topic, partitions).await?;
                if state.may_be_deleted && partitions == 0 {
                    differences
                        .retain(|it| !georepl_replicator::TextCause::NoRemoteTopic.is_in(it));
                }
                report.problems.extend(differences);
            }
            Ok(report)
        }
        .boxed()
    }

    async fn compare_watermark(
        &self,
        topic: &str,
        cursor: &CursorState,
        received: Option<Result<Received, String>>,
    ) -> Option<Result<Checked, String>> {
        let compare = async |received: Result<Received, String>| {
            // The reader has mapped the name.
            let names = (topic, topic.into());
            match Checked::new(self.source(), names, cursor.clone(), received?).await {
                Ok(found) if found.comparison.standing == Standing::Restored => {
                    Err("one side was restored since the last replication".into())
                }
                found => found.map_err(|error| error.to_string()),
            }
        };
        Some(compare(received?).await)
    }

    async fn originals(
        &self,
        topic: &str,
        from: Option<georepl_cursor::Place>,
    ) -> Result<(Scan<Stored>, Option<georepl_cursor::Position>), Error> {
        match from {
            #[cfg(feature = "pulsar")]
            Some(from) if let Some(source) = self.source().pulsar() => {
                let (rest, end) = source.scan_from(topic, from).await?;
                Ok((futures::stream::iter([Ok(vec![Item::Trimmed])]).chain(rest).boxed(), end))
            }
            _ => self.source().originals(topic).await,
        }
    }

    /// All entries of a backup of Pulsar came from another cluster, and the remote needs them although
    /// no run has sent this topic.
    #[cfg(feature = "pulsar")]
    async fn expect_backup(
        &self,
        (topic, remote): Link<'_>,
        progress: &mut georepl_cursor::Progress,
    ) -> Result<(), Error> {
        let Some(region) = self.source().region() else { return Ok(()) };
        let stored = crate::manager::SubscriptionPositions::load(region, topic).await?;
        // Without subscriptions, the region may be a plain remote of a cluster that has the originals.
        let runs = crate::manager::pulsar::Run::load(region, topic).await?;
        if stored.iter().any(|it| it.cluster() == remote) {
            let last = region.inspect(topic).await?.and_then(|it| it.last_confirmed());
            georepl_replicator::filter::Scope::begin_restore(progress, last);
        } else if !stored.is_empty() || runs.iter().any(|it| it.cluster != remote) {
            Passes::expect_forwarded(progress);
        }
        Ok(())
    }
}

/// Whether the source has restored or forwarded another cluster's entry to the remote.
async fn has_relayed(reader: &dyn CopyReader, source: &Source) -> Result<bool, VerifyError> {
    let is_relayed = |item: &Item<Copied>| matches!(item, Item::Other(Series::Relayed(_), _));
    reader
        .copies(source)
        .await?
        .try_any(|batch| std::future::ready(batch.iter().any(is_relayed)))
        .await
}

#[cfg(feature = "pulsar")]
fn root(topic: &str) -> &str {
    georepl_replicator::pulsar::partition_of(topic).map_or(topic, |(root, _)| root)
}

impl From<VerifyError> for Error {
    fn from(error: VerifyError) -> Self {
        match error {
            VerifyError::Unreachable(_) => Self::new(ErrorKind::Unreachable, error),
            _ => Self::other(error),
        }
    }
}
