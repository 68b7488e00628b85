//! The checkpoint of an append-only log, and its comparison with the log.
//!
//! The log is the truth, and the checkpoint only bounds the search in it. Each copy has a [`Mark`], so a cluster's watermark
//! is that of its last copy.
//!
//! | The checkpoint has | Without it |
//! |---|---|
//! | The newest session, incarnation and revision | A replaced sender could store its late entries. |
//! | The index from which copies may be unrecorded | A recovery would read the whole log. |
//! | The watermark | Retention would delete the last mark, and the sender would report a loss. |
//! | The index of the last copy | A log that was restored without its checkpoint would hide its loss. |

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::mark::Mark;
use super::store::Record;
use crate::session::Watermark;
use crate::source::TopicLog;
use crate::verify::Item;

/// The indexes of one step of a search.
const STEP: u64 = 256;

#[derive(prost::Message)]
pub(super) struct Checkpoint {
    /// By cluster.
    #[prost(btree_map = "string, message", tag = "1")]
    pub(super) senders: BTreeMap<String, Sender>,
    /// Set while a session is open. Copies from this index on may be missing from `senders`.
    #[prost(uint64, optional, tag = "2")]
    pub(super) unrecorded_from: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Sender {
    #[prost(message, required, tag = "1")]
    pub(super) record: Record,
    #[prost(message, optional, tag = "2")]
    last_copy: Option<LastCopy>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LastCopy {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(string, tag = "2")]
    mark: String,
}

impl Checkpoint {
    /// Whether the log still has every sender's last copy.
    pub(super) async fn is_in(&self, log: &TopicLog) -> io::Result<bool> {
        for (cluster, sender) in &self.senders {
            if !sender.is_in(log, cluster).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes every sender agree with the log.
    pub(super) async fn recover(&mut self, log: &TopicLog) -> io::Result<()> {
        let Range { start, end } = log.indexes()?;
        // One step is always read, in case a topic has moved here with an older checkpoint.
        let unrecorded_from = end.saturating_sub(STEP).min(self.unrecorded_from.unwrap_or(end));
        for (cluster, sender) in &mut self.senders {
            let mut from = sender.next_index().max(unrecorded_from);
            if !sender.is_in(log, cluster).await? {
                *sender = Sender { record: sender.record.with_watermark(None), last_copy: None };
                from = start;
            }
            sender.search(log, cluster, from.max(start)..end).await?;
        }
        Ok(())
    }
}

impl Sender {
    pub(super) fn set_last_copy(&mut self, index: u64, mark: Mark) {
        self.last_copy = Some(LastCopy { index, mark: mark.text() });
    }

    /// How many messages of `entry` a torn append has stored.
    pub(super) fn stored_part_of(&self, entry: Watermark) -> usize {
        self.last_mark().filter(|mark| mark.entry == entry).map_or(0, |mark| mark.number)
    }

    /// Whether the log still has the last copy, unless retention or compaction has deleted that.
    async fn is_in(&self, log: &TopicLog, cluster: &str) -> io::Result<bool> {
        let Some(LastCopy { index, .. }) = self.last_copy else { return Ok(true) };
        if index >= log.indexes()?.end {
            return Ok(false);
        }
        Ok(match log.read_items(index..index + 1).await?.0.first() {
            Some(Item::Entry((_, message))) => Mark::of(message, cluster) == self.last_mark(),
            _ => true,
        })
    }

    fn last_mark(&self) -> Option<Mark> {
        Mark::parse(&self.last_copy.as_ref()?.mark)
    }

    fn next_index(&self) -> u64 {
        self.last_copy.as_ref().map_or(0, |last| last.index + 1)
    }

    /// Takes the last copy within `indexes`, and the watermark of the last complete entry. It searches from the end.
    async fn search(
        &mut self,
        log: &TopicLog,
        cluster: &str,
        indexes: Range<u64>,
    ) -> io::Result<()> {
        let (mut end, mut has_last) = (indexes.end, false);
        while end > indexes.start {
            let start = end.saturating_sub(STEP).max(indexes.start);
            for (index, mark) in marks_in(log, cluster, start..end).await?.into_iter().rev() {
                if !std::mem::replace(&mut has_last, true) {
                    self.set_last_copy(index, mark);
                }
                if mark.completes_entry() {
                    self.record = self.record.with_watermark(Some(mark.entry));
                    return Ok(());
                }
            }
            end = start;
        }
        Ok(())
    }
}

async fn marks_in(
    log: &TopicLog,
    cluster: &str,
    mut indexes: Range<u64>,
) -> io::Result<Vec<(u64, Mark)>> {
    let mut marks = Vec::new();
    while !indexes.is_empty() {
        let (items, next) = log.read_items(indexes.clone()).await?;
        marks.extend(items.iter().filter_map(|item| match item {
            Item::Entry((index, message)) => Some((*index, Mark::of(message, cluster)?)),
            _ => None,
        }));
        indexes.start = next;
    }
    Ok(marks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint;

    /// Brokers store this checkpoint, so every later release must read it.
    #[test]
    fn stored_checkpoint_keeps_its_format() {
        let stored = include_bytes!("received-1.bin");
        let found: Checkpoint = checkpoint::decode(stored).unwrap();
        let (west, mark) = (&found.senders["west"], Mark::parse("1:0:4:beef").unwrap());
        assert_eq!((found.unrecorded_from, west.next_index()), (Some(9), 8));
        assert_eq!((west.last_mark(), west.record.watermark()), (Some(mark), Some(mark.entry)));
        assert_eq!(west.record.session().to_string(), "3.2");
        assert_eq!(checkpoint::encode(&found), stored);
    }
}
