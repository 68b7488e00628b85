//! A plain log as a remote.

use std::collections::HashMap;
use std::sync::Arc;
use std::{fmt, io};

use async_trait::async_trait;
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId, Mailbox};
use parking_lot::Mutex;

use super::embedded::next_batch;
use super::remote::{
    OpenedSession, Opening, Prepared, RemoteProducer, RemoteSession, SessionEvents,
};
use super::target::{self, Target, Verdict};
use crate::message::{Message, Origin};
use crate::session::{
    Incarnation, OpenError, Outgoing, Receipt, Refusal, Revision, SessionId, Source, Watermark,
};
use crate::{callback, checkpoint};

/// Stores replicated messages. A [`LogRemote`] makes it a remote. See the [example](crate::source#example).
///
/// Calls for one source do not overlap and are never cancelled. A panic counts as a failed call.
#[async_trait]
pub trait LogWriter: Send + Sync + 'static {
    /// Appends `messages` to the topic `source.topic`, and replaces the source's checkpoint. `messages` may be empty.
    ///
    /// The write must be durable and atomic: after a crash or an error, either all messages and the checkpoint are stored,
    /// or none of them. The checkpoint is what prevents duplicates.
    async fn append(
        &self,
        source: &Source,
        messages: Vec<Message>,
        checkpoint: Vec<u8>,
    ) -> io::Result<()>;

    /// The checkpoint of the source's last stored append. After a failed append, it must fail until that append can no
    /// longer take effect.
    async fn last_checkpoint(&self, source: &Source) -> io::Result<Option<Vec<u8>>>;
}

/// A remote that decodes entries into plain [`Message`]s for a [`LogWriter`], once each and in order.
///
/// Create one per writer and share it. It refuses entries that [`Message::decode`] cannot read.
pub struct LogRemote {
    writer: Arc<dyn LogWriter>,
    sources: Mutex<HashMap<Source, Arc<Inbound>>>,
}

/// The receiving side of one source.
struct Inbound {
    writer: Arc<dyn LogWriter>,
    source: Source,
    /// Held during a write. `None` until it is loaded, and after a write whose outcome is unknown.
    target: tokio::sync::Mutex<Option<Target>>,
}

#[derive(prost::Message)]
struct Checkpoint {
    #[prost(uint64, tag = "1")]
    owner: u64,
    #[prost(uint64, tag = "2")]
    session: u64,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(uint64, tag = "4")]
    revision: u64,
    #[prost(message, optional, tag = "5")]
    watermark: Option<Origin>,
}

struct Session(Arc<Mailbox<Outgoing<Prepared>>>);

impl LogRemote {
    /// A remote that stores through `writer`.
    pub fn new(writer: Arc<dyn LogWriter>) -> Self {
        Self { writer, sources: Mutex::default() }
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
        let new = |source: &Source| {
            let (writer, source) = (self.writer.clone(), source.clone());
            Arc::new(Inbound { writer, source, target: tokio::sync::Mutex::new(None) })
        };
        let inbound =
            self.sources.lock().entry(opening.source.clone()).or_insert_with_key(new).clone();
        // In a task, so that a cancelled handshake does not cancel its write.
        let handshake = tokio::spawn(inbound.clone().handshake(opening));
        let watermark = handshake.await.map_err(unreachable)??;
        let sends = Arc::new(Mailbox::new());
        tokio::spawn(inbound.serve(sends.clone(), events));
        Ok(OpenedSession { watermark, session: Box::new(Session(sends)) })
    }
}

impl RemoteSession for Session {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        self.0.extend(batch);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Inbound {
    async fn handshake(self: Arc<Self>, opening: Opening) -> Result<Option<Watermark>, OpenError> {
        let mut slot = self.target.lock().await;
        let mut target = match slot.take() {
            Some(target) => target,
            None => self.load().await.map_err(unreachable)?,
        };
        let answer = match target.open(opening.session, opening.incarnation, opening.revision) {
            target::Opening::Answered(watermark) => {
                self.write(Vec::new(), &target).await.map_err(unreachable)?;
                Ok(watermark)
            }
            target::Opening::Refused(error) => Err(error),
            target::Opening::Waits => unreachable!("appends complete under the lock"),
        };
        *slot = Some(target);
        answer
    }

    async fn serve(
        self: Arc<Self>,
        sends: Arc<Mailbox<Outgoing<Prepared>>>,
        events: SessionEvents,
    ) {
        let mut received = Vec::new();
        while sends.recv_into(&mut received).await.is_ok() {
            let mut rest = std::mem::take(&mut received).into_iter();
            while !rest.as_slice().is_empty() {
                match self.append(events.session(), next_batch(&mut rest)).await {
                    Ok(receipts) => events.receipts(receipts),
                    Err(error) => {
                        sends.close();
                        return events.lost(error.to_string());
                    }
                }
            }
        }
    }

    async fn append(
        &self,
        session: SessionId,
        batch: Vec<Outgoing<Prepared>>,
    ) -> io::Result<Vec<Receipt>> {
        let mut slot = self.target.lock().await;
        let Some(mut target) = slot.take_if(|target| target.open_session() == Some(session)) else {
            return Err(io::Error::other("the source opened a newer session"));
        };
        let (before, mut messages) = (target.watermark(), Vec::new());
        let mut offer = |Outgoing { previous, position, entry }: Outgoing<Prepared>| {
            let decoded = match entry.messages() {
                Ok(decoded) => decoded,
                Err(error) => {
                    return Receipt::Refused(
                        position,
                        Refusal { message: error.to_string().into() },
                    );
                }
            };
            match target.offer(session, previous, position, entry.checksum) {
                Verdict::Take => {
                    // If the write fails, this target and the receipts are discarded.
                    target.durable(1);
                    messages.extend(decoded);
                    Receipt::Published(position)
                }
                Verdict::Duplicate | Verdict::InProgress => Receipt::Duplicate(position),
                Verdict::Gap | Verdict::Stale => Receipt::Gap(position),
            }
        };
        let receipts = batch.into_iter().map(&mut offer).collect();
        if target.watermark() != before {
            self.write(messages, &target).await?;
        }
        *slot = Some(target);
        Ok(receipts)
    }

    async fn load(&self) -> io::Result<Target> {
        let load = || self.writer.last_checkpoint(&self.source);
        let stored = callback::run("LogWriter::last_checkpoint", load).await??;
        let stored: Option<Checkpoint> = stored.as_deref().map(checkpoint::decode).transpose()?;
        let Checkpoint { owner, session, incarnation, revision, watermark } =
            stored.unwrap_or_default();
        let watermark = watermark.map(|last| Watermark {
            incarnation: Incarnation(last.incarnation),
            position: Position::new(LedgerId(last.ledger), EntryId(last.entry)),
            checksum: last.checksum,
        });
        let newest = SessionId { owner, counter: session };
        Ok(Target::new(newest, Incarnation(incarnation), Revision(revision), watermark))
    }

    async fn write(&self, messages: Vec<Message>, target: &Target) -> io::Result<()> {
        let record = Checkpoint {
            owner: target.newest().owner,
            session: target.newest().counter,
            incarnation: target.incarnation().0,
            revision: target.revision().0,
            watermark: target.watermark().map(|last| Origin {
                incarnation: last.incarnation.0,
                ledger: last.position.ledger.get(),
                entry: last.position.entry.get(),
                checksum: last.checksum,
            }),
        };
        let append = || self.writer.append(&self.source, messages, checkpoint::encode(&record));
        callback::run("LogWriter::append", append).await?
    }
}

fn unreachable(error: impl ToString) -> OpenError {
    OpenError::Unreachable(error.to_string().into())
}
