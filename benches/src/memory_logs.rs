//! A broker that copies each message into a record in memory.
//!
//! The memory is allocated and written once in advance, as that of a broker's cache is. A first write to a page would
//! cost more than the whole of RAW.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use georepl::Message;
use georepl::replicator::source::{AppendLog, Log, Logs};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::Failed;

const PUBLISH_TIME_MS: u64 = 1_800_000_000_000;
/// What a record may have beside its payload.
const FIELD_BYTES_MAX: usize = 96;

/// The topics of one node.
#[derive(Debug)]
pub struct MemoryLogs(BTreeMap<String, Arc<MemoryLog>>);

#[derive(Debug, Default)]
struct MemoryLog {
    records: Mutex<Records>,
    end: watch::Sender<u64>,
    checkpoints: Mutex<BTreeMap<String, Vec<u8>>>,
}

#[derive(Debug, Default)]
struct Records {
    stored: Vec<Bytes>,
    unused: BytesMut,
}

/// The topic of that number.
#[must_use]
pub fn log_name(number: u64) -> String {
    format!("bench-{number}")
}

/// The message at an index of each topic.
#[must_use]
pub fn log_message(payloads: &[Bytes], index: u64) -> Message {
    Message::new(payloads[index as usize % payloads.len()].clone(), PUBLISH_TIME_MS)
}

/// Compares every payload of a topic with the one that was published.
///
/// # Errors
/// If the topic has other messages, or more or fewer.
pub async fn verify_log(log: &dyn Log, payloads: &[Bytes], entries: u64) -> Result<(), Failed> {
    let (mut index, end) = (0, *log.end().borrow());
    if end != entries {
        return Err(format!("a topic has {end} of {entries} messages").into());
    }
    while index < end {
        for message in log.read(index..end.min(index + 1_000), 1 << 20).await? {
            if message.payload != log_message(payloads, index).payload {
                return Err(format!("message {index} differs").into());
            }
            index += 1;
        }
    }
    Ok(())
}

impl MemoryLogs {
    /// So many topics, each with room for `entries` messages.
    #[must_use]
    pub fn empty(topics: u64, entries: u64, payload_bytes: usize) -> Self {
        let log = |number| {
            let mut records = Records::default();
            records.stored.resize(entries as usize, Bytes::new());
            records.stored.clear();
            records.unused.resize(entries as usize * (payload_bytes + FIELD_BYTES_MAX), 1);
            records.unused.clear();
            let log = MemoryLog { records: Mutex::new(records), ..MemoryLog::default() };
            (log_name(number), Arc::new(log))
        };
        Self((0..topics).map(log).collect())
    }

    /// So many topics, with `entries` messages each.
    #[must_use]
    pub fn filled(topics: u64, entries: u64, payloads: &[Bytes]) -> Self {
        let logs = Self::empty(topics, entries, payloads[0].len());
        for log in logs.0.values() {
            log.store((0..entries).map(|index| log_message(payloads, index)));
        }
        logs
    }

    fn get(&self, topic: &str) -> io::Result<Arc<MemoryLog>> {
        Ok(self.0.get(topic).cloned().ok_or(io::ErrorKind::NotFound)?)
    }
}

impl MemoryLog {
    /// Returns the new end. The benchmarks' messages have no key and no event time.
    fn store(&self, messages: impl IntoIterator<Item = Message>) -> u64 {
        let Records { stored, unused } = &mut *self.records.lock();
        for message in messages {
            unused.put_u64(message.publish_time_ms);
            unused.put_u8(message.properties.len() as u8);
            let properties = message.properties.iter().flat_map(|(name, value)| [name, value]);
            for text in
                properties.map(String::as_str).chain([message.origin.as_deref().unwrap_or("")])
            {
                unused.put_u8(text.len() as u8);
                unused.put_slice(text.as_bytes());
            }
            unused.put_slice(&message.payload);
            stored.push(unused.split().freeze());
        }
        self.end.send_replace(stored.len() as u64);
        stored.len() as u64
    }
}

fn decode(record: &Bytes) -> Message {
    let take_text = |rest: &mut &[u8]| {
        let length = usize::from(rest.get_u8());
        String::from_utf8_lossy(rest.split_off(..length).unwrap_or_default()).into_owned()
    };
    let rest = &mut &record[..];
    let mut message = Message::new(Bytes::new(), rest.get_u64());
    for _ in 0..rest.get_u8() {
        message.properties.insert(take_text(rest), take_text(rest));
    }
    message.origin = Some(take_text(rest)).filter(|origin| !origin.is_empty());
    message.payload = record.slice_ref(rest);
    message
}

#[async_trait]
impl Logs for MemoryLogs {
    async fn topics(&self) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }

    async fn open(&self, topic: &str) -> io::Result<Arc<dyn Log>> {
        Ok(self.get(topic)?)
    }

    async fn open_for_append(&self, topic: &str) -> io::Result<Arc<dyn AppendLog>> {
        Ok(self.get(topic)?)
    }
}

#[async_trait]
impl Log for MemoryLog {
    fn end(&self) -> watch::Receiver<u64> {
        self.end.subscribe()
    }

    fn bytes_from(&self, index: u64) -> u64 {
        let records = &self.records.lock().stored;
        (records.len() as u64).saturating_sub(index) * records.last().map_or(0, Bytes::len) as u64
    }

    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> io::Result<Vec<Message>> {
        let (records, mut bytes) = (&self.records.lock().stored, 0);
        let wanted = &records[indexes.start as usize..indexes.end as usize];
        let fits = |record: &&Bytes| {
            bytes += record.len() as u64;
            bytes <= max_bytes
        };
        Ok(wanted[..wanted.iter().take_while(fits).count().max(1)].iter().map(decode).collect())
    }

    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.checkpoints.lock().get(name).cloned())
    }

    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        self.checkpoints.lock().insert(name.into(), checkpoint);
        Ok(())
    }
}

#[async_trait]
impl AppendLog for MemoryLog {
    async fn append(&self, messages: Vec<Message>) -> io::Result<u64> {
        Ok(self.store(messages) - 1)
    }
}
