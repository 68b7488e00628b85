//! Reads a Pulsar topic for a comparison with its source.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use georepl_cursor::{Place, Position};
use parking_lot::Mutex;

use crate::message::{Facts, Frame};
use crate::partition::{partition_of, root};
use crate::pulsar::client::admin::permitted;
use crate::pulsar::client::ledgers::{ORIGIN, id_or_earliest, place_after};
use crate::pulsar::read::subscription::Subscriber;
use crate::pulsar::read::tail::Tail;
use crate::pulsar::read::trims::with_trims;
use crate::pulsar::wire::{MessageId, ServerError};
use crate::pulsar::{PulsarError, PulsarRemote, Reader};
use crate::session::Source;
use crate::text_cause::TextCause;
use crate::verify::{self, Copied, Digest, Item, Provenance, Scan, Stored, VerifyError};

/// The length of a [tail](PulsarRemote::tail).
const TAIL_ENTRIES: i64 = 16;

impl PulsarRemote {
    /// If it `will_copy`, the partitions and schemas that the remote lacks are no difference.
    pub(crate) async fn compare_metadata(
        &self,
        topic: &str,
        partitions: u32,
        will_copy: bool,
    ) -> Result<Vec<String>, VerifyError> {
        // Reading needs no admin API.
        let mut found = Vec::from_iter(self.hiding(topic).await.ok().flatten());
        match self.partitions(root(topic)).await? {
            None => found.push(TextCause::NoRemoteTopic.to_string()),
            Some(there) if will_copy && (1..partitions).contains(&there) => {}
Some(there) if there != partitions => found.push(format!(
                "the topic has {partitions} partitions at the source and {there} at the remote, so a \
                 key maps to another partition"
            )),
            _ => {}
        }
        let used = self.scanned_schemas.lock().remove(topic).map(|it| it.lock().clone());
        found.extend(self.compare_schemas(topic, &used.unwrap_or_default(), will_copy).await?);
        Ok(found)
    }

    /// Whether a topic or a partition exists. It fails if the namespace is missing.
    #[doc(hidden)]
    pub async fn has_topic(&self, topic: &str) -> Result<bool, PulsarError> {
        let exists = match (partition_of(topic), self.partitions(root(topic)).await?) {
            (_, None) => false,
            (None, Some(count)) => count == 0,
            (Some((_, index)), Some(count)) => index < count,
        };
        if !exists {
            self.cluster.owner(&self.entrance().await?, topic).await?;
        }
        Ok(exists)
    }

    /// Scans a topic up to its current end. The broker may create the topic.
    ///
    /// # Errors
    /// [`PulsarError`].
    #[doc(hidden)]
    pub async fn scan(&self, topic: &str) -> Result<Scan<Stored>, PulsarError> {
        self.scan_from(topic, ORIGIN).await
    }

    pub(crate) async fn scan_from(
        &self,
        topic: &str,
        from: Place,
    ) -> Result<Scan<Stored>, PulsarError> {
        self.reader_from(topic, from).await.map(Reader::into_scan)
    }

    async fn reader_from(&self, topic: &str, from: Place) -> Result<Reader, PulsarError> {
        let broker = self.broker(topic).await?;
        let mut subscriber = Subscriber::new(&self.cluster, &broker, topic).await?;
        let mut reader = Reader::open(&mut subscriber, id_or_earliest(from)).await?;
        // Reading needs no permission for the admin API.
        if permitted(reader.correct_end(topic).await)? == Some(true)
            && let Some(stats) = permitted(self.cluster.admin().stats(topic).await)?
            && self.cluster.admin().open_transactions(topic, &stats).await? > 0
        {
            return Err(PulsarError::Unfit(format!(
                "an open transaction at the remote hides all entries of {topic}; run this again once it has ended"
            )));
        }
        Ok(reader)
    }

    /// Scans a topic's last few entries.
    #[doc(hidden)]
    pub async fn tail(&self, topic: &str) -> Result<Scan<Stored>, PulsarError> {
        if !self.has_topic(topic).await? {
            return Ok(stream::empty().boxed());
        }
        let broker = self.broker(topic).await?;
        let mut subscriber = Subscriber::new(&self.cluster, &broker, topic).await?;
        let latest = Reader::open(&mut subscriber, MessageId::LATEST).await?;
        let end = latest.end();
        latest.close().await?;
        let tail = MessageId { entry_id: (end.entry_id - TAIL_ENTRIES).max(-1), ..end };
        Ok(Reader::open(&mut subscriber, tail).await?.into_scan())
    }

    /// The last copy that the cluster has sent to an existing topic.
    #[doc(hidden)]
    pub async fn last_copy(
        &self,
        Source { cluster, topic }: &Source,
    ) -> Result<Option<Copied>, VerifyError> {
        for is_whole in [false, true] {
            let scan = match is_whole {
                true => self.reader(topic).await?.into_scan(),
                false => self.tail(topic).await?,
            };
            let (mut batches, mut last) = (verify::copies(scan, cluster.clone()), None);
            while let Some(batch) = batches.try_next().await? {
                let mut copies = batch.into_iter().filter_map(|item| match item {
                    Item::Entry(copy) => Some(copy),
                    _ => None,
                });
                last = copies.next_back().or(last);
            }
            if last.is_some() {
                return Ok(last);
            }
        }
        Ok(None)
    }
}

impl PulsarRemote {
    /// Makes the next [`differences`](verify::CopyReader::differences) also check the schema versions of an earlier scan.
    /// Returns those of both scans, each with one of its entries.
    #[doc(hidden)]
    pub fn add_scanned_schemas(
        &self,
        topic: &str,
        earlier: &BTreeMap<u64, Position>,
    ) -> BTreeMap<u64, Position> {
        let scanned = self.scanned_schemas.lock().entry(topic.into()).or_default().clone();
        let mut scanned = scanned.lock();
        for (version, entry) in earlier {
            scanned.entry(*version).or_insert(*entry);
        }
        scanned.clone()
    }

    /// The [copies](verify::CopyReader::copies) after a place in this cluster's topic.
    #[doc(hidden)]
    pub async fn copies_from(
        &self,
        source: &Source,
        from: Place,
    ) -> Result<Scan<Copied>, VerifyError> {
        if !self.has_topic(&source.topic).await? {
            return Ok(stream::empty().boxed());
        }
        let reader = match self.reader_from(&source.topic, from).await {
            // A partition is created on first use.
            Err(error) if error.is(ServerError::TopicNotFound) => {
                return Ok(stream::empty().boxed());
            }
            reader => reader?,
        };
        let end = place_after(reader.end()).entry_before();
        let scan = with_trims((&self.cluster, &source.topic), reader.into_scan(), end);
        Ok(self.copies_of(source, scan))
    }

    /// As [`copies_from`](Self::copies_from), if the tail has them.
    pub(crate) fn copies_in(
        &self,
        tail: &Tail,
        source: &Source,
        from: Place,
    ) -> Option<Scan<Copied>> {
        Some(self.copies_of(source, tail.scan_from(from)?))
    }

    fn copies_of(&self, source: &Source, scan: Scan<Stored>) -> Scan<Copied> {
        let (versions, sender) = (SchemaVersions::default(), source.cluster.clone());
        self.scanned_schemas.lock().insert(source.topic.clone(), versions.clone());
        let scan = scan.inspect_ok(move |batch| {
            versions.lock().extend(batch.iter().filter_map(|item| schema_version(item, &sender)));
        });
        // A broker does not tell its readers whether it has trimmed the topic.
        let entries = stream::iter([Ok(vec![Item::Trimmed])]).chain(scan);
        verify::copies(entries.boxed(), source.cluster.clone())
    }
}

impl PulsarRemote {
    /// For [`CopyReader::unplaced`](verify::CopyReader::unplaced).
    pub(crate) async fn read_unplaced(&self, source: &Source) -> Result<Vec<Digest>, VerifyError> {
        let mut found = VecDeque::new();
        // The comparison reports a topic that is missing.
        if !self.has_topic(&source.topic).await? {
            return Ok(Vec::new());
        }
        let mut scan = self.scan(&source.topic).await?;
        while let Some(batch) = scan.try_next().await? {
            for item in batch {
                let Item::Entry((_, entry)) = item else { continue };
                let Ok(frame) = Frame::parse(entry) else { continue };
                let is_copy = |it: &Facts<'_>| Provenance::of(it, &source.cluster).is_own;
                let Some(facts) = frame.facts().ok().filter(is_copy) else { continue };
                if facts.source_position().is_some() {
                    return Ok(found.into());
                }
                // A backlog is at the end.
                if found.len() == verify::ENTRIES_MAX {
                    found.pop_front();
                }
                found.push_back(Digest::of(&facts));
            }
        }
        Ok(found.into())
    }
}

/// The remote's schema versions that the copies in a scan name, each with its last source entry.
pub(crate) type SchemaVersions = Arc<Mutex<BTreeMap<u64, Position>>>;

fn schema_version(item: &Item<Stored>, sender: &str) -> Option<(u64, Position)> {
    let Item::Entry((_, entry)) = item else { return None };
    let frame = Frame::parse(entry.clone()).ok()?;
    let facts = frame.facts().ok()?;
    let original = Provenance::of(&facts, sender).sent_from();
    facts.schema_version().try_into().ok().map(u64::from_be_bytes).zip(original)
}

impl From<PulsarError> for VerifyError {
    fn from(error: PulsarError) -> Self {
        match error {
            PulsarError::Link { .. } => Self::Unreachable(format!("Pulsar at {error}")),
            _ if error.is_transient() => Self::Unreachable(error.to_string()),
            _ => Self::failed(error),
        }
    }
}
