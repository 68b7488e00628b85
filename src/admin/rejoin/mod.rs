//! Continues the replications of a source that was restored from a backup.

mod recreated;
mod survey;

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use georepl_cursor::{Position, StartAt};
use georepl_replicator::__private::{Continuation, ContinuationSearch, Standing, has_conflict};
use georepl_replicator::Source;
use georepl_replicator::verify::{CopyReader, VerifyError};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use self::survey::Sorted;
use super::{Admin, CONCURRENT_TOPICS, text};
use crate::error::Error;
use crate::finding::counted;
use crate::manager::watermarks::{Checked, rejoined, remote_only};
use crate::manager::{Cause, Remote};
use crate::source::region::lookup;
use crate::source::{Link, Mode, Move};

/// Each search holds a window of entries in memory.
const CONCURRENT_SEARCHES: usize = 4;

/// Reads the remote's copies for a limited number of searches.
struct Reader<'a> {
    copies: &'a dyn CopyReader,
    searches: Semaphore,
}

/// The effect of [`Admin::rejoin`], actual or predicted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Rejoin {
    /// The remote's name.
    pub remote: String,
    /// False for a dry run.
    pub done: bool,
    /// The topics that were blocked, and now continue.
    pub changed: Vec<RejoinedTopic>,
    /// The topics that agree with the remote, and need no change.
    pub unchanged: Vec<String>,
    /// The remote's topics that the source no longer has. `None` if the remote cannot list its topics.
    pub only_at_remote: Option<Vec<String>>,
    /// The topics that the source has created again, and that replicate without a seek. Each has the number of its
    /// earlier entries, which only the remote has. A topic that retention has trimmed since is left out.
    pub recreated: BTreeMap<String, u64>,
    /// The topics that could not be continued or inspected, with the cause.
    pub failed: BTreeMap<String, String>,
    /// The topics outside the selection that also need an operator, with the cause.
    pub unselected: BTreeMap<String, String>,
}

/// Where one topic of a restored source continues.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RejoinedTopic {
    /// The topic's full name.
    pub topic: String,
    /// The last entry that is not sent. `None` if the replication continues with the first entry.
    #[serde(serialize_with = "text::serialize_option")]
    #[serde(deserialize_with = "text::deserialize_option")]
    pub continues_after: Option<Position>,
    /// The entries that the source has lost, and of which the remote keeps its copies.
    pub only_at_remote: u64,
    /// The source's entries that the remote lacks and will not get. They were skipped, expired or quarantined
    /// after the backup, or a later first replication started after them.
    pub lost: u64,
    /// The first of those entries.
    #[serde(serialize_with = "text::serialize_option")]
    #[serde(deserialize_with = "text::deserialize_option")]
    pub first_lost: Option<Position>,
    /// An upper bound on the entries that the remote gets twice, because it has trimmed the copies that would show
    /// whether it has them, or because they are forwarded again.
    pub may_repeat: u64,
}

impl Admin {
    /// Continues the replications to `remote` after this source was restored from a backup. It covers these topics,
    /// or all if none is given.
    ///
    /// A rejoin compares each topic of which the remote knows a later state with its copy, and seeks past the last entry
    /// that the remote has. Entries that were published since the restore are sent. A region's topics that only the
    /// remote has continue when they are created again. `reader` reads the same cluster as `remote`, without a mapping.
    ///
    /// # Errors
    /// [`Unconfirmed`](crate::ErrorKind::Unconfirmed) if any topic needs a seek,
    /// [`Unreachable`](crate::ErrorKind::Unreachable) if the remote does not respond, and
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if either side is a Pulsar cluster.
    pub fn rejoin<'a>(
        &'a self,
        remote: &'a Remote,
        reader: &'a dyn CopyReader,
        topics: &'a [String],
        mode: Mode,
    ) -> BoxFuture<'a, Result<Rejoin, Error>> {
        let admin = self.clone().with_remote(remote.clone());
        async move { admin.rejoin_all(remote, reader, topics, mode).await }.boxed()
    }

    async fn rejoin_all(
        &self,
        remote: &Remote,
        reader: &dyn CopyReader,
        topics: &[String],
        mode: Mode,
    ) -> Result<Rejoin, Error> {
        if self.source().is_pulsar() || !remote.keeps_watermark() {
            return Err(Error::invalid(
                "rejoin needs a region or a broker's own logs on both sides; with Pulsar, find the first entry \
                 that the remote lacks with georepl verify, and continue there with georepl seek",
            ));
        }
        let survey = self.survey_for_rejoin(remote, topics).await?;
        let Sorted { mut report, conflicts, with_copies } = survey.sort(remote.name());
        self.find_recreated(&mut report, &with_copies, reader).await;

        if mode == Mode::Guarded && !conflicts.is_empty() {
            self.rejoin_each(&mut report, &conflicts, (remote, reader), Mode::DryRun).await;
            if !report.changed.is_empty() {
                mode.guard(describe_cost(&report))?;
            }
            return Ok(report);
        }
        if mode.applies() {
            if let Some(region) = self.source().region() {
                let used = survey.only_at_remote.iter().flatten().map(|(_, received)| received);
                let used = used.chain(conflicts.iter().map(|(_, checked)| &checked.received));
                remote_only::skip_used_ledger_ids(region, used.collect()).await?;
            }
            let others =
                Vec::from_iter(report.failed.keys().chain(report.unselected.keys()).cloned());
            let others = [&others[..], &report.unchanged].concat();
            self.record_or_warn(remote.name(), &others, &survey.answers).await?;
        }
        self.rejoin_each(&mut report, &conflicts, (remote, reader), mode).await;
        Ok(Rejoin { done: mode.applies(), ..report })
    }

    async fn rejoin_each(
        &self,
        report: &mut Rejoin,
        conflicts: &[(&str, &Checked)],
        (remote, reader): (&Remote, &dyn CopyReader),
        mode: Mode,
    ) {
        let reader = &Reader { copies: reader, searches: Semaphore::new(CONCURRENT_SEARCHES) };
        let rejoins = conflicts.iter().map(|&(topic, checked)| match mode.applies() {
            true => self.rejoin_topic(topic, remote, reader).boxed(),
            false => {
                self.find_continuation(topic, checked, reader).map(|found| found.map(Some)).boxed()
            }
        });
        let results = self.run_all(rejoins.collect()).await;
        for ((topic, _), result) in conflicts.iter().zip(results) {
            let topic = topic.to_string();
            match result {
                Ok(Some(found)) => report.changed.push(RejoinedTopic::new(topic, &found)),
                Ok(None) => report.unchanged.push(topic),
                Err(error) => drop(report.failed.insert(topic, error.to_string())),
            }
        }
    }

    /// Runs the work of many topics, reports the progress, and keeps their order. Concurrent topics share their commits.
    async fn run_all<T>(&self, work: Vec<impl Future<Output = T>>) -> Vec<T> {
        let (total, mut results) = (work.len(), Vec::new());
        let mut pending = stream::iter(work).buffered(CONCURRENT_TOPICS);
        while let Some(result) = pending.next().await {
            results.push(result);
            self.on_progress.iter().for_each(|report| report(results.len(), total));
        }
        results
    }

    /// Seeks one topic, from a new answer. `None` if another command has resolved its conflict.
    async fn rejoin_topic(
        &self,
        topic: &str,
        target: &Remote,
        reader: &Reader<'_>,
    ) -> Result<Option<Continuation>, Error> {
        let link @ (_, remote) = (topic, target.name());
        self.create_missing_cursor(link).await?;
        let answer = self.ask_and_record(link).await?.transpose()?.flatten();
        let Some(checked) = answer.filter(|checked| checked.comparison.standing == Standing::Ahead)
        else {
            return Ok(None);
        };
        self.leave_used_ledger(topic, &checked).await?;
        let found = self.find_continuation(topic, &checked, reader).await?;
        // A replicator that has started before the record does not know the remote's incarnation.
        if let Some(replication) = self.manager.replication(topic, remote) {
            replication.reloaded().await;
        }
        let access = self.manager.slots().access(topic, remote).await?;
        let cursor = self.cursor_for(topic, remote, Mode::Force).await?;
        if !has_conflict(&cursor.progress()) {
            return Ok(None);
        }
        cursor.store(&|progress| found.store_in(progress)).await?;
        access.announce_change();
        let seek =
            |to| self.source().move_cursor(link, Move::Seek(to), Mode::Force, access.replicator());
        let next =
            |last: Position| StartAt::Position(Position::new(last.ledger, last.entry.next()));
        match (seek(found.after.map_or(StartAt::Earliest, next)).await, found.after) {
            // Retention has deleted the entry since the search, so the topic now begins after it.
            (Err(_), Some(last)) if self.has_trimmed(topic, last).await => {
                seek(StartAt::Earliest).await?
            }
            (moved, _) => moved?,
        };
        let Continuation { only_at_remote, lost, may_repeat, .. } = found;
        tracing::warn!(
            topic,
            remote,
            only_at_remote,
            lost,
            may_repeat,
            "an operator continued the replication after a restore of the source"
        );
        self.manager.report_dropped(link, Cause::Skip, lost).await;
        if let Some(region) = self.source().region()
            && let Err(error) = rejoined::report(region, target, &checked, &cursor.progress()).await
        {
            return Err(Error::other(format!(
                "the topic continues, but {remote} has not recorded that, and a failback from there could \
                 drop messages: {error}; replicate the topic to {remote} once"
            )));
        }
        Ok(Some(found))
    }

    /// Gives the topic's next entries positions above the remote's watermark. The region has skipped those ledger IDs,
    /// but a topic that was open before still writes to a lower one.
    async fn leave_used_ledger(&self, topic: &str, checked: &Checked) -> Result<(), Error> {
        let Some(last) = checked.received.watermark.filter(|_| self.source().region().is_some())
        else {
            return Ok(());
        };
        let ledger = self.topic_for(topic, Mode::Force).await?;
        if let Some(open) = ledger.open_ledger().filter(|open| *open <= last.position.ledger) {
            ledger.roll_over(open).await;
        }
        Ok(())
    }

    async fn has_trimmed(&self, topic: &str, entry: Position) -> bool {
        self.topic_for(topic, Mode::Force).await.is_ok_and(|ledger| ledger.is_trimmed(entry))
    }

    async fn create_missing_cursor(&self, (topic, remote): Link<'_>) -> Result<(), Error> {
        if self.source().region().is_none() {
            return Ok(());
        }
        let _access = self.manager.slots().access(topic, remote).await?;
        let ledger = self.topic_for(topic, Mode::Force).await?;
        if !lookup::has_cursor(&ledger, remote) {
            lookup::open_cursor(&ledger, remote, StartAt::Earliest).await?.close().await?;
        }
        Ok(())
    }

    async fn find_continuation(
        &self,
        topic: &str,
        Checked { cursor, remote_topic, received, .. }: &Checked,
        reader: &Reader<'_>,
    ) -> Result<Continuation, Error> {
        let _turn = reader.searches.acquire().await;
        let originals = || {
            let scan = self.source().originals(topic);
            scan.map(|scan| scan.map(|(entries, _)| entries).map_err(VerifyError::failed)).boxed()
        };
        let source = Source { cluster: cursor.local.clone(), topic: remote_topic.clone() };
        let is_region = self.source().region().is_some();
        let search = ContinuationSearch {
            cursor,
            is_region,
            originals: &originals,
            received,
            reader: reader.copies,
            source,
        };
        let found = search.run().await?;
        if let Some(region) = self.source().region().filter(|_| !found.has_copy)
            && let instance = region.instance().await.map_err(Error::other)?
            && received.is_of_other_region(region.name(), instance)
        {
            return Err(Error::other(format!(
                "another region named {} has written to {}, so this one is not its backup; if this one replaces \
                 it, see \"Refill a lost region\" in docs/operations/failback.md, or send all entries with \
                 georepl seek --to earliest",
                cursor.local, cursor.remote
            )));
        }
        Ok(found)
    }
}

impl RejoinedTopic {
    fn new(topic: String, found: &Continuation) -> Self {
        let Continuation { after, only_at_remote, lost, first_lost, may_repeat, .. } = *found;
        Self { topic, continues_after: after, only_at_remote, lost, first_lost, may_repeat }
    }
}

fn describe_cost(Rejoin { remote, changed, .. }: &Rejoin) -> String {
    let sum =
        |count: fn(&RejoinedTopic) -> u64| counted(changed.iter().map(count).sum::<u64>(), "entry");
    format!(
        "{} would continue without {} that only {remote} has; {remote} would never get {}, and may get {} twice",
        counted(changed.len(), "topic"),
        sum(|topic| topic.only_at_remote),
        sum(|topic| topic.lost),
        sum(|topic| topic.may_repeat),
    )
}
