//! A plain log in memory, with faults and with the mistakes that a broker might make.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use async_trait::async_trait;
use georepl_replicator::message::Message;
use georepl_replicator::source::Log;
use georepl_replicator::{LogWriter, Source};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

/// One topic, as a source and as a remote.
#[derive(Default)]
pub struct MemoryLog {
    state: Mutex<State>,
    end: watch::Sender<u64>,
}

/// What the log holds, and how it fails.
#[derive(Default)]
pub struct State {
    /// All messages, including those before `start`.
    pub messages: Vec<Message>,
    /// By cursor name or by source cluster.
    pub checkpoints: BTreeMap<String, Vec<u8>>,
    /// The first message that retention has not deleted.
    pub start: u64,
    /// The index of a message that cannot be read.
    pub corrupt: Option<u64>,
    /// Whether the next read never completes.
    pub read_hangs: bool,
    /// The next writes fail, from the last one backwards. True means that the write is stored all the same.
    pub failing_writes: Vec<bool>,
    /// The method that panics.
    pub panics: Option<&'static str>,
    /// A violation of the traits' rules.
    pub defect: Option<Defect>,
}

/// A mistake in an implementation of [`Log`] or [`LogWriter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Each read stamps the messages with the current time.
    StampsOnRead,
    /// The origin is not stored.
    DropsOrigin,
    /// Checkpoints are not stored.
    DropsCheckpoints,
    /// A read of several messages omits the first.
    SkipsAMessage,
    /// Messages with an empty payload are not stored.
    DropsEmptyPayloads,
    /// Payloads are stored as text.
    TextPayloads,
    /// Payloads are cut at 64 KiB.
    CutsPayloads,
    /// Keys are stored as text.
    TextKeys,
    /// A missing key becomes an empty one.
    InventsKeys,
    /// An empty key becomes a missing one.
    DropsEmptyKeys,
    /// Properties without a value are not stored.
    DropsEmptyProperties,
    /// The publish time is not stored.
    DropsPublishTime,
    /// The event time is not stored.
    DropsEventTime,
    /// The event time is stored in seconds.
    RoundsEventTime,
    /// Property values are cut at 255 bytes.
    CutsProperties,
    /// Payloads lose their surrounding whitespace.
    TrimsPayloads,
}

impl Defect {
    /// Alters a message that is being stored. Returns whether it is kept.
    fn store(self, it: &mut Message) -> bool {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned().into();
        match self {
            Self::DropsOrigin => it.origin = None,
            Self::DropsEmptyPayloads => return !it.payload.is_empty(),
            Self::TextPayloads => it.payload = text(&it.payload),
            Self::CutsPayloads => it.payload.truncate(64 << 10),
            Self::TextKeys => it.key = it.key.as_deref().map(text),
            Self::InventsKeys => it.key = Some(it.key.take().unwrap_or_default()),
            Self::DropsEmptyKeys => it.key = it.key.take().filter(|key| !key.is_empty()),
            Self::DropsEmptyProperties => it.properties.retain(|_, value| !value.is_empty()),
            Self::DropsPublishTime => it.publish_time_ms = 0,
            Self::DropsEventTime => it.event_time_ms = None,
            Self::RoundsEventTime => it.event_time_ms = it.event_time_ms.map(|ms| ms - ms % 1_000),
            Self::CutsProperties => {
                it.properties.values_mut().for_each(|value| value.truncate(255))
            }
            Self::TrimsPayloads => it.payload = it.payload.trim_ascii().to_vec().into(),
            Self::StampsOnRead | Self::DropsCheckpoints | Self::SkipsAMessage => {}
        }
        true
    }
}

impl MemoryLog {
    /// The contents and the faults.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Appends local messages.
    pub fn publish(&self, messages: Vec<Message>) {
        self.push(&mut self.state(), messages);
    }

    fn enter(&self, method: &str) {
        let panics = self.state().panics;
        assert_ne!(panics, Some(method), "the test wants a panic");
    }

    fn push(&self, state: &mut State, mut messages: Vec<Message>) {
        messages.retain_mut(|message| state.defect.is_none_or(|it| it.store(message)));
        state.messages.extend(messages);
        self.end.send_replace(state.messages.len() as u64);
    }

    async fn write(&self, name: String, checkpoint: Vec<u8>, new: Vec<Message>) -> io::Result<()> {
        tokio::task::yield_now().await;
        let mut state = self.state();
        let failure = state.failing_writes.pop();
        if failure != Some(false) {
            self.push(&mut state, new);
            if state.defect != Some(Defect::DropsCheckpoints) {
                state.checkpoints.insert(name, checkpoint);
            }
        }
        failure.map_or(Ok(()), |_| Err(io::Error::other("the disk failed")))
    }
}

#[async_trait]
impl Log for MemoryLog {
    fn end(&self) -> watch::Receiver<u64> {
        self.end.subscribe()
    }

    fn start(&self) -> u64 {
        self.enter("start");
        self.state().start
    }

    fn bytes_from(&self, index: u64) -> u64 {
        self.enter("bytes_from");
        self.state().messages[index as usize..].iter().map(|it| it.payload.len() as u64).sum()
    }

    async fn read(&self, indexes: Range<u64>, _: u64) -> io::Result<Vec<Message>> {
        tokio::task::yield_now().await;
        self.enter("read");
        if std::mem::take(&mut self.state().read_hangs) {
            std::future::pending::<()>().await;
        }
        let state = self.state();
        if state.corrupt.is_some_and(|corrupt| indexes.contains(&corrupt)) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "bad checksum"));
        }
        let mut messages = state.messages[indexes.start as usize..indexes.end as usize].to_vec();
        match state.defect {
            Some(Defect::StampsOnRead) => {
                let now = Message::now("").publish_time_ms;
                messages.iter_mut().for_each(|message| message.publish_time_ms = now);
            }
            Some(Defect::SkipsAMessage) if messages.len() > 1 => drop(messages.remove(0)),
            _ => {}
        }
        Ok(messages)
    }

    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.state().checkpoints.get(name).cloned())
    }

    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        self.enter("store_checkpoint");
        self.write(name.to_owned(), checkpoint, Vec::new()).await
    }
}

#[async_trait]
impl LogWriter for MemoryLog {
    async fn append(&self, from: &Source, new: Vec<Message>, state: Vec<u8>) -> io::Result<()> {
        self.enter("append");
        self.write(format!("from {}", from.cluster), state, new).await
    }

    async fn last_checkpoint(&self, from: &Source) -> io::Result<Option<Vec<u8>>> {
        self.load_checkpoint(&format!("from {}", from.cluster)).await
    }
}
