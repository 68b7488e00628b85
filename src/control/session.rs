//! Both ends of a replication session over the control socket.
//!
//! | Direction | Frame | Content |
//! |---|---|---|
//! | to the remote | data | one send: previous position, position, checksum, head, payload |
//! | from the remote | JSON | [`Handshake`] first, then [`Response`]s; an empty list reports progress |
//!
//! A broken connection is a lost session. The source closes a session by disconnecting, and its
//! earlier sends may still land.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::FutureExt;
use georepl::cursor::{Position, Published};
use georepl::replicator::failback::Properties;
use georepl::replicator::{
    EmbeddedRemote, EventSink, Incarnation, OpenError, OpenedSession, Opening, Outgoing, Prepared,
    Receipt, Refusal, RemoteProducer, RemoteSession, Revision, SessionEvent, SessionEvents,
    SessionId, Source, Watermark,
};
use georepl::storage::Mailbox;
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::client::{self, ClientError};
use super::failure::Failure;
use super::framing::{self, Frame, FramingError, Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{Command, Reply, Request, SessionRequest, position};
use crate::config::Location;

/// The remote's response to the opening of a session.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Handshake {
    Open {
        watermark: Option<WireWatermark>,
        failback: Properties,
    },
    Unreachable {
        message: String,
    },
    /// The remote responds, but its topic accepts no writes.
    NotWritable {
        message: String,
    },
    Terminated {
        message: String,
    },
    LaterOwner {
        owner: u64,
        counter: u64,
    },
    LaterIncarnation {
        newest: u64,
        /// Incarnation, ledger and entry.
        watermark: Option<(u64, u64, u64)>,
    },
    LaterRevision {
        newest: u64,
        watermark: Option<(u64, u64)>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
struct WireWatermark {
    incarnation: u64,
    ledger: u64,
    entry: u64,
    checksum: u32,
}

/// A message from the remote during a session.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Response {
    Receipts(Vec<WireReceipt>),
    NotWritable(String),
}

/// The receipt for one send, with its ledger and entry ID.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum WireReceipt {
    Published(u64, u64),
    Duplicate(u64, u64),
    Gap(u64, u64),
    Refused(u64, u64, String),
}

/// Serves a session until the source closes it or it is lost.
pub(super) async fn serve(
    server: &Owner,
    request: SessionRequest,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<(), Failure> {
    let SessionRequest { cluster, topic, owner, counter, incarnation, revision, failback } =
        request;
    let opening = Opening {
        source: Source { cluster: cluster.into(), topic: topic.into() },
        session: SessionId { owner, counter },
        incarnation: Incarnation(incarnation),
        revision: Revision(revision),
    };
    let (sink, mut events) = mpsc::unbounded_channel();
    let listener = SessionEvents::new(opening.session, Arc::new(Events(sink)));
    let listener = listener.with_failback_request(failback);
    let remote = EmbeddedRemote::new(server.region()?.clone());
    let opened = match server.writable() {
        Ok(()) => remote.open(opening, listener.clone()).await,
        Err(failure) => Err(OpenError::NotWritable(failure.message.into())),
    };
    let failback = listener.take_failback_response();
    // The queue of events ends when the session drops its sink.
    drop(listener);
    let mut session = match opened {
        Ok(OpenedSession { watermark, session }) => {
            let watermark =
                watermark.map(|Watermark { incarnation, position, checksum }| WireWatermark {
                    incarnation: incarnation.0,
                    ledger: position.ledger.get(),
                    entry: position.entry.get(),
                    checksum,
                });
            outbox.send(&Handshake::Open { watermark, failback }).await?;
            session
        }
        Err(error) => {
            outbox.send(&refused(error)).await?;
            return Ok(());
        }
    };
    loop {
        tokio::select! {
            sent = next_batch(inbox) => match sent? {
                Some(batch) => {
                    server.writable()?;
                    session.submit(batch);
                }
                None => return Ok(()),
            },
            event = events.recv() => match event {
                Some(SessionEvent::Receipts(receipts)) => {
                    let receipts = receipts.into_iter().map(WireReceipt::from).collect();
                    outbox.send(&Response::Receipts(receipts)).await?;
                }
                Some(SessionEvent::NotWritable(message)) => {
                    let response = Response::NotWritable(message.to_string());
                    outbox.send(&response).await?;
                }
                Some(SessionEvent::Irregular(_)) => unreachable!("a region takes entries by their chain"),
                Some(SessionEvent::Lost(message)) => return Err(Failure::failed(message)),
                None => return Err(Failure::failed("the session ended")),
            },
            () = server.closing() => return Err(server.shut_down("open the session again")),
        }
    }
}

/// The sends that have arrived, or `None` at the end of the session. Cancel-safe, because it waits
/// only for the first.
async fn next_batch(inbox: &mut Inbox) -> Result<Option<Vec<Outgoing<Prepared>>>, FramingError> {
    let Some(first) = inbox.data().await? else { return Ok(None) };
    let mut batch = vec![decode(first)?];
    let mut bytes = batch[0].entry.frame_bytes();
    while bytes < BATCH_BYTES {
        // An end that is seen here is seen again by the next call.
        let Some(Some(data)) = inbox.data().now_or_never().transpose()? else { break };
        batch.push(decode(data)?);
        bytes += batch[batch.len() - 1].entry.frame_bytes();
    }
    Ok(Some(batch))
}

/// Queues a session's events for its connection. Bounded by the source's window.
struct Events(mpsc::UnboundedSender<SessionEvent>);

impl EventSink for Events {
    fn session_event(&self, _: SessionId, event: SessionEvent) {
        // The connection may be closed.
        let _ = self.0.send(event);
    }

    fn session_progress(&self, session: SessionId) {
        self.session_event(session, SessionEvent::Receipts(Vec::new()));
    }
}

/// Opens a session with the process at the other end.
pub(super) async fn open(
    location: &Location,
    stream: UnixStream,
    opening: Opening,
    events: SessionEvents,
) -> Result<OpenedSession, OpenError> {
    let handshake = handshake(location, stream, &opening, &events).await;
    let (opened, inbox, outbox) =
        handshake.map_err(|error| OpenError::Unreachable(error.to_string().into()))?;
    let watermark = match opened {
        Handshake::Open { watermark, failback } => {
            events.set_failback_response(failback);
            watermark
        }
        Handshake::Unreachable { message } => return Err(OpenError::Unreachable(message.into())),
        Handshake::NotWritable { message } => return Err(OpenError::NotWritable(message.into())),
        Handshake::Terminated { message } => return Err(OpenError::Terminated(message.into())),
        Handshake::LaterOwner { owner, counter } => {
            let newest = SessionId { owner, counter };
            return Err(OpenError::LaterOwner { asked: opening.session, newest });
        }
        Handshake::LaterIncarnation { newest, watermark } => {
            let (asked, newest) = (opening.incarnation, Incarnation(newest));
            let watermark = watermark.map(|(incarnation, ledger, entry)| Published {
                incarnation,
                position: position(ledger, entry),
            });
            return Err(OpenError::LaterIncarnation { asked, newest, watermark });
        }
        Handshake::LaterRevision { newest, watermark } => {
            let (asked, newest) = (opening.revision, Revision(newest));
            let watermark = watermark.map(|(ledger, entry)| position(ledger, entry));
            return Err(OpenError::LaterRevision { asked, newest, watermark });
        }
    };
    let watermark =
        watermark.map(|WireWatermark { incarnation, ledger, entry, checksum }| Watermark {
            incarnation: Incarnation(incarnation),
            position: position(ledger, entry),
            checksum,
        });
    let unsent = Arc::new(Mailbox::new());
    tokio::spawn(pump(inbox, outbox, unsent.clone(), events));
    Ok(OpenedSession { watermark, session: Box::new(SocketSession { unsent }) })
}

async fn handshake(
    location: &Location,
    stream: UnixStream,
    opening: &Opening,
    events: &SessionEvents,
) -> Result<(Handshake, Inbox, Outbox), ClientError> {
    let Opening { source, session, incarnation, revision } = opening;
    let command = Command::Receive(SessionRequest {
        cluster: source.cluster.to_string(),
        topic: source.topic.to_string(),
        owner: session.owner,
        counter: session.counter,
        incarnation: incarnation.0,
        revision: revision.0,
        failback: events.failback_request().clone(),
    });
    let (mut inbox, outbox) =
        client::send(location, Box::new(stream), &Request::new(command)).await?;
    Ok((client::next_json(&mut inbox).await?, inbox, outbox))
}

/// Queues a session's sends for its connection.
struct SocketSession {
    /// Bounded by the replicator's window.
    unsent: Arc<Mailbox<Outgoing<Prepared>>>,
}

impl RemoteSession for SocketSession {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        self.unsent.extend(batch);
    }
}

impl Drop for SocketSession {
    fn drop(&mut self) {
        self.unsent.close();
    }
}

/// Transfers sends and receipts until the session is dropped or the connection breaks.
async fn pump(
    mut inbox: Inbox,
    mut outbox: Outbox,
    unsent: Arc<Mailbox<Outgoing<Prepared>>>,
    events: SessionEvents,
) {
    let send = async {
        let mut batch = Vec::new();
        while unsent.recv_into(&mut batch).await.is_ok() {
            for sent in batch.drain(..) {
                outbox.feed(Frame::Data(encode(&sent))).await?;
            }
            outbox.flush().await?;
        }
        // The session was dropped. Its sends in flight may still land.
        Ok::<_, FramingError>(())
    };
    let receive = async {
        loop {
            match inbox.next().await {
                Ok(Some(Frame::Json(message))) => match framing::parse(&message) {
                    Ok(Response::Receipts(receipts)) if receipts.is_empty() => events.progress(),
                    Ok(Response::Receipts(receipts)) => {
                        events.receipts(receipts.into_iter().map(Receipt::from).collect());
                    }
                    Ok(Response::NotWritable(message)) => events.not_writable(message),
                    Err(_) => return closing_reason(&message),
                },
                Ok(_) => return "the remote's owner process exited".to_owned(),
                Err(error) => return error.to_string(),
            }
        }
    };
    tokio::select! {
        sent = send => if let Err(error) = sent { events.lost(error.to_string()) },
        lost = receive => events.lost(lost),
    }
    unsent.close();
}

fn closing_reason(message: &[u8]) -> String {
    match framing::parse(message) {
        Ok(Reply::Failed(failure)) => failure.message,
        _ => "the remote ended the session".to_owned(),
    }
}

fn refused(error: OpenError) -> Handshake {
    match error {
        OpenError::Unreachable(message) => Handshake::Unreachable { message: message.to_string() },
        OpenError::NotWritable(message) => Handshake::NotWritable { message: message.to_string() },
        OpenError::Terminated(message) => Handshake::Terminated { message: message.to_string() },
        OpenError::LaterOwner { newest: SessionId { owner, counter }, .. } => {
            Handshake::LaterOwner { owner, counter }
        }
        OpenError::LaterIncarnation { newest, watermark, .. } => Handshake::LaterIncarnation {
            newest: newest.0,
            watermark: watermark.map(|Published { incarnation, position: at }| {
                (incarnation, at.ledger.get(), at.entry.get())
            }),
        },
        OpenError::LaterRevision { newest, watermark, .. } => Handshake::LaterRevision {
            newest: newest.0,
            watermark: watermark.map(|at| (at.ledger.get(), at.entry.get())),
        },
    }
}

impl From<Receipt> for WireReceipt {
    fn from(receipt: Receipt) -> Self {
        let numbers = |position: Position| (position.ledger.get(), position.entry.get());
        match receipt {
            Receipt::Published(at) => Self::Published(numbers(at).0, numbers(at).1),
            Receipt::Duplicate(at) => Self::Duplicate(numbers(at).0, numbers(at).1),
            Receipt::Gap(at) => Self::Gap(numbers(at).0, numbers(at).1),
            Receipt::Refused(at, Refusal { message }) => {
                Self::Refused(numbers(at).0, numbers(at).1, message.to_string())
            }
        }
    }
}

impl From<WireReceipt> for Receipt {
    fn from(answer: WireReceipt) -> Self {
        match answer {
            WireReceipt::Published(ledger, entry) => Self::Published(position(ledger, entry)),
            WireReceipt::Duplicate(ledger, entry) => Self::Duplicate(position(ledger, entry)),
            WireReceipt::Gap(ledger, entry) => Self::Gap(position(ledger, entry)),
            WireReceipt::Refused(ledger, entry, message) => {
                Self::Refused(position(ledger, entry), Refusal { message: message.into() })
            }
        }
    }
}

fn encode(sent: &Outgoing<Prepared>) -> Bytes {
    let Outgoing { previous, position, entry } = sent;
    let mut bytes = BytesMut::with_capacity(SEND_BYTES + entry.frame_bytes());
    bytes.put_u8(previous.is_some().into());
    for at in [previous.unwrap_or(*position), *position] {
        bytes.put_u64(at.ledger.get());
        bytes.put_u64(at.entry.get());
    }
    bytes.put_u32(entry.checksum);
    let head = u32::try_from(entry.head.len()).expect("entries are far below 4 GiB");
    bytes.put_u32(head);
    bytes.put_slice(&entry.head);
    bytes.put_slice(&entry.payload);
    bytes.freeze()
}

fn decode(mut data: Bytes) -> Result<Outgoing<Prepared>, FramingError> {
    let short = || FramingError::Invalid("a send that is too short".into());
    if data.len() < SEND_BYTES {
        return Err(short());
    }
    let has_previous = data.get_u8() != 0;
    let previous = position(data.get_u64(), data.get_u64());
    let at = position(data.get_u64(), data.get_u64());
    let checksum = data.get_u32();
    let head = data.get_u32() as usize;
    if head > data.len() {
        return Err(short());
    }
    let entry = Prepared { head: data.split_to(head), payload: data, checksum };
    Ok(Outgoing { previous: has_previous.then_some(previous), position: at, entry })
}

/// A batch is complete with the send that reaches this.
const BATCH_BYTES: usize = 1 << 20;
/// The size of a send's header.
const SEND_BYTES: usize = 1 + 4 * 8 + 4 + 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_arrive_as_they_were_and_cut_ones_are_refused() {
        for previous in [None, Some(position(1, 2))] {
            let entry = Prepared { head: "head".into(), payload: "payload".into(), checksum: 7 };
            let sent = Outgoing { previous, position: position(3, 4), entry };
            let bytes = encode(&sent);
            assert_eq!(decode(bytes.clone()).unwrap(), sent);
            for end in 0..SEND_BYTES + 4 {
                assert!(decode(bytes.slice(..end)).is_err(), "{end}");
            }
        }
    }
}
