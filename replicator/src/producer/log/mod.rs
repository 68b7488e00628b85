//! A broker's own logs as a remote.
//!
//! The stored log is the truth. A broker deletes, restores and moves its topics, so every handshake reads the storage, and
//! every append first checks that the storage still has what the session has written.

mod append_only;
mod copies;
mod mark;
mod recovery;
mod session;
mod store;
mod topic;
mod writer;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::{fmt, io};

use async_trait::async_trait;
use futures::{StreamExt, stream};
use parking_lot::Mutex;

use self::append_only::AppendStore;
pub(crate) use self::mark::MARK_PROPERTY;
use self::store::Store;
use self::topic::Topic;
pub use self::writer::LogWriter;
use self::writer::WriterStore;
use super::remote::{OpenedSession, Opening, RemoteProducer, SessionEvents};
use super::watermarks::{Fallback, read_watermark};
use crate::failback::received::Received;
use crate::session::{OpenError, Source};
use crate::source::{Logs, TopicLog};
use crate::verify::{Copied, CopyReader, Scan, VerifyError};

/// A remote that stores entries as plain [`Message`](crate::message::Message)s, once each and in order.
///
/// Create one for each [`LogWriter`] in a process, and share it. For logs that can only append, use
/// `georepl::Manager::log_remote`. It refuses entries that [`Message::decode`](crate::message::Message::decode) cannot
/// read.
pub struct LogRemote {
    storage: Storage,
    /// The sessions and the calls in progress own them.
    topics: Mutex<HashMap<Arc<str>, Weak<Topic>>>,
}

enum Storage {
    Writer(Arc<dyn LogWriter>),
    AppendOnly(Arc<dyn Logs>),
}

impl LogRemote {
    /// A remote that stores through `writer`.
    pub fn new(writer: Arc<dyn LogWriter>) -> Self {
        Self { storage: Storage::Writer(writer), topics: Mutex::default() }
    }

    /// Ends the topic's sessions, and waits for the append in progress. Each sender then opens a new session, which shows
    /// what the topic has.
    ///
    /// Before you delete, restore or move a topic, make the writer fail for it, and call this.
    pub async fn end_sessions(&self, topic: &str) {
        let cause = "the broker has deleted, restored or moved the topic";
        self.topic(topic).end_sessions(self.new_store(topic), cause).await;
    }

    fn topic(&self, name: &str) -> Arc<Topic> {
        let mut topics = self.topics.lock();
        if let Some(topic) = topics.get(name).and_then(Weak::upgrade) {
            return topic;
        }
        if topics.len() == topics.capacity() {
            topics.retain(|_, topic| topic.strong_count() > 0);
            let live = topics.len();
            topics.reserve(live);
        }
        let topic = Arc::new(Topic::new(self.new_store(name)));
        topics.insert(name.into(), Arc::downgrade(&topic));
        topic
    }

    fn new_store(&self, topic: &str) -> Box<dyn Store> {
        match &self.storage {
            Storage::Writer(writer) => Box::new(WriterStore::new(writer.clone(), topic.into())),
            Storage::AppendOnly(logs) => Box::new(AppendStore::new(logs.clone(), topic.into())),
        }
    }
}

/// The receiving side of a broker's [`Logs`]. Its manager owns it, because retention has to ask both sides.
#[derive(Debug)]
pub struct LogsReceiver(pub Arc<LogRemote>);

impl LogsReceiver {
    /// Create one for each broker node.
    pub fn new(logs: Arc<dyn Logs>) -> Self {
        Self(Arc::new(LogRemote { storage: Storage::AppendOnly(logs), topics: Mutex::default() }))
    }

    /// Records all of the topic's copies in its checkpoint. Returns the first index that a recovery may need.
    pub async fn checkpoint(&self, topic: &str) -> io::Result<u64> {
        // In a task, because a cancelled write could land after a later one.
        tokio::spawn(self.0.topic(topic).checkpoint()).await?
    }

    /// Ends the sessions of all topics, and waits for their writes.
    pub async fn close(&self) {
        let topics = Vec::from_iter(self.0.topics.lock().keys().cloned());
        for name in topics {
            self.0
                .topic(&name)
                .end_sessions(self.0.new_store(&name), "the broker is stopping")
                .await;
        }
    }
}

impl fmt::Debug for LogRemote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogRemote").finish_non_exhaustive()
    }
}

#[async_trait]
impl RemoteProducer for LogRemote {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        // In a task, so that a cancelled handshake does not cancel its write.
        let handshake = tokio::spawn(self.topic(&opening.source.topic).handshake(opening, events));
        handshake.await.map_err(|error| OpenError::Unreachable(error.to_string().into()))?
    }
}

#[async_trait]
impl CopyReader for LogRemote {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        let Storage::AppendOnly(logs) = &self.storage else {
            return Err(VerifyError::failed(
                "a LogWriter cannot list its messages; compare them with the broker's own reader",
            ));
        };
        let scan = match TopicLog::open(&**logs, &source.topic).await {
            Ok(log) => copies::scan(&log, source.cluster.clone()),
            // Another node may lead the topic. A peer's client asks that one next.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(stream::empty().boxed()),
            Err(error) => Err(error),
        };
        scan.map_err(VerifyError::failed)
    }

    async fn stores_messages(&self, _cluster: &Arc<str>) -> Result<bool, VerifyError> {
        Ok(true)
    }

    async fn read_watermark(
        &self,
        source: &Source,
        fallback: Fallback,
    ) -> Option<Result<Received, String>> {
        read_watermark(self, source, fallback).await
    }
}
