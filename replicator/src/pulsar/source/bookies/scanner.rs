//! Scans a topic through the broker, and its closed ledgers from the bookies if the source has them.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use georepl_cursor::{Place, Position};

use super::rules::ENTRIES_MIN;
use super::{Bookies, Path};
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::client::ledgers::{id_before, place_after};
use crate::pulsar::read::reader::Reader;
use crate::pulsar::read::reader::without_broker_metadata;
use crate::pulsar::read::subscription::Subscriber;
use crate::pulsar::wire::MessageId;
use crate::verify::{Item, Scan, Stored};

/// Returns the same entries as its first [`Reader`] would, without their broker metadata.
pub(in crate::pulsar) struct Scanner {
    cluster: Arc<Cluster>,
    topic: String,
    end: MessageId,
    /// The last entry that was read or passed.
    at: MessageId,
    /// `None` while the bookies serve.
    reader: Option<Reader>,
    path: Option<Path>,
    proof: Option<(Position, Bytes)>,
    is_surveyed: bool,
}

impl Scanner {
    pub(in crate::pulsar) fn new(
        cluster: &Arc<Cluster>,
        bookies: Option<&Arc<Bookies>>,
        topic: &str,
        reader: Reader,
    ) -> Self {
        Self {
            cluster: cluster.clone(),
            topic: topic.into(),
            end: reader.end(),
            at: MessageId::NONE,
            reader: Some(reader),
            path: Path::new(cluster, bookies, topic),
            proof: None,
            is_surveyed: false,
        }
    }

    /// The next entries, or none at the end.
    pub(in crate::pulsar) async fn read(&mut self) -> Result<Vec<(MessageId, Bytes)>, PulsarError> {
        if let Some(proof) = self.proof.take() {
            Box::pin(self.switch(proof)).await?;
        }
        if let Some(path) = &mut self.path {
            while self.at < self.end
                && let Some(entries) = poll_fn(|context| path.poll(context)).await
            {
                let mut wanted = Vec::with_capacity(entries.len());
                for (position, entry) in entries {
                    self.at = id_before(Place::after(position));
                    wanted.extend(entry.filter(|_| self.at <= self.end).map(|it| (self.at, it)));
                }
                if !wanted.is_empty() {
                    return Ok(wanted);
                }
            }
            path.stop();
        }
        let reader = match &mut self.reader {
            Some(reader) => reader,
            None if self.at >= self.end => return Ok(Vec::new()),
            None => {
                let reader = Box::pin(open(&self.cluster, &self.topic, self.at)).await?;
                self.reader.insert(reader.up_to(self.end))
            }
        };
        let entries = reader.read().await?.into_iter();
        let entries = Vec::from_iter(entries.map(|(id, it)| (id, without_broker_metadata(it))));
        if let Some((id, entry)) = entries.last() {
            self.at = *id;
            self.proof = place_after(*id).entry_before().map(|at| (at, entry.clone()));
        }
        Ok(entries)
    }

    async fn switch(&mut self, proof: (Position, Bytes)) -> Result<(), PulsarError> {
        let is_near_end = self.at.ledger_id == self.end.ledger_id
            && self.end.entry_id - self.at.entry_id < ENTRIES_MIN.cast_signed();
        let Some(path) = self.path.as_mut().filter(|_| !is_near_end) else { return Ok(()) };
        if !std::mem::replace(&mut self.is_surveyed, true) {
            path.closed = self.cluster.admin().internal_stats(&self.topic).await?.closed;
        }
        let Some(job) = path.plan(proof) else { return Ok(()) };
        path.start(job);
        self.close().await
    }

    /// Fails if the broker has held back an entry before the last one read. Call it before trusting the scan.
    pub(in crate::pulsar) async fn close(&mut self) -> Result<(), PulsarError> {
        let Some(reader) = self.reader.take() else { return Ok(()) };
        reader.require_whole().await?;
        reader.close().await
    }

    pub(in crate::pulsar) fn into_scan(self) -> Scan<Stored> {
        let batches = stream::try_unfold(self, |mut scanner| async {
            let item = |(id, entry)| Some(Item::Entry((place_after(id).entry_before()?, entry)));
            let entries = Vec::from_iter(scanner.read().await?.into_iter().filter_map(item));
            if let Some(reader) = scanner.reader.as_ref().filter(|_| entries.is_empty()) {
                reader.require_whole().await?;
            }
            Ok((!entries.is_empty()).then_some((entries, scanner)))
        });
        batches.boxed()
    }
}

async fn open(cluster: &Cluster, topic: &str, after: MessageId) -> Result<Reader, PulsarError> {
    let broker = cluster.broker(&cluster.service, topic).await?;
    let mut reader =
        Reader::open(&mut Subscriber::new(cluster, &broker, topic).await?, after).await?;
    reader.correct_end(topic).await?;
    Ok(reader)
}
