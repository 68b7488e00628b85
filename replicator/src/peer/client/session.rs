//! A client's session: sends entries and receives receipts on one stream.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use georepl_storage::Mailbox;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::connection::{Connection, Waiter};
use crate::endpoint::printable;
use crate::peer::buffer::InFlight;
use crate::peer::error::PeerError;
use crate::peer::stream::{Reader, Writer};
use crate::peer::wire::{self, FRAME_ENTRIES_MAX, Message, Open, RESPONSE_BYTES_MAX};
use crate::producer::{OpenedSession, Opening, Prepared, RemoteSession, SessionEvents};
use crate::session::{OpenError, Outgoing, Receipt, Refusal};

/// The size of a frame with more than one entry.
const BATCH_BYTES: usize = 256 << 10;

/// Dropping it resets the stream.
struct Handle {
    session: Arc<Session>,
    _task: JoinSet<()>,
}

struct Session {
    connection: Arc<Connection>,
    waiter: Arc<Waiter>,
    /// Bounded by the replicator's window.
    unsent: Mailbox<Outgoing<Prepared>>,
    in_flight: Mutex<InFlight>,
    confirmed: Notify,
}

/// The outer error is this host's. The inner one is the topic's, so no other host can help.
pub(super) async fn open(
    connection: Arc<Connection>,
    opening: &Opening,
    events: SessionEvents,
) -> Result<Result<OpenedSession, OpenError>, PeerError> {
    let mut request = Open::new(opening);
    request.failback.clone_from(events.failback_request());
    let waiter = connection.register(events);
    let (mut reader, writer) = connection.request(&Message::Open(request)).await?;
    let response = reader.message(RESPONSE_BYTES_MAX).await;
    let watermark = match response.map_err(|error| connection.explain(error))? {
        Message::Opened(mut opened) => {
            waiter.events.set_failback_response(std::mem::take(&mut opened.failback));
            opened.watermark()
        }
        Message::Rejection(rejection) => return Ok(Err(rejection.into_error(opening))),
        other => return Err(other.into_error()),
    };
    waiter.pending.store(0, Ordering::Relaxed);
    let (unsent, in_flight, confirmed) = Default::default();
    let session = Arc::new(Session { connection, waiter, unsent, in_flight, confirmed });
    let mut task = JoinSet::new();
    task.spawn(session.clone().run(reader, writer));
    Ok(Ok(OpenedSession { watermark, session: Box::new(Handle { session, _task: task }) }))
}

impl RemoteSession for Handle {
    fn submit(&mut self, mut batch: Vec<Outgoing<Prepared>>) {
        self.session.waiter.pending.fetch_add(batch.len(), Ordering::Relaxed);
        self.session.unsent.append(&mut batch);
    }
}

impl Session {
    async fn run(self: Arc<Self>, reader: Reader, mut writer: Writer) {
        // If sending fails, the receiving half gets the listener's reason.
        let Err(error) = tokio::select! {
            Ok(never) = self.send(&mut writer) => match never {},
            failed = self.receive(reader) => failed,
        };
        // The replicator may keep its handle for a while.
        self.unsent.close();
        self.waiter.blocked.store(true, Ordering::Relaxed);
        *self.in_flight.lock() = InFlight::default();
        let error = self.connection.explain(error).at(&self.connection.address);
        self.waiter.events.lost(error.to_string());
    }

    async fn send(&self, writer: &mut Writer) -> Result<Infallible, PeerError> {
        let Connection { buffer, encoding, frame_bytes, .. } = &*self.connection;
        loop {
            let mut batch = Vec::new();
            self.unsent.recv_into(&mut batch).await.map_err(|_| PeerError::closed())?;
            let mut rest = &batch[..];
            while let [first, others @ ..] = rest {
                if wire::encoded_bytes(first) > *frame_bytes {
                    self.refuse(first);
                    rest = others;
                    continue;
                }
                let Some((entries, cost)) = self.next_frame(rest) else {
                    self.confirmed.notified().await;
                    continue;
                };
                let space = buffer.reserve(cost).await;
                self.in_flight.lock().push(entries, space);
                writer.frame(wire::encode_entries(&rest[..entries], *encoding)).await?;
                rest = &rest[entries..];
            }
        }
    }

    /// The number of entries in the next frame and their cost, or `None` until more receipts arrive.
    fn next_frame(&self, unsent: &[Outgoing<Prepared>]) -> Option<(usize, usize)> {
        let in_flight = self.in_flight.lock();
        let allowance = self.connection.buffer.allowance(&in_flight);
        let limit = allowance.min(BATCH_BYTES).min(self.connection.frame_bytes);
        let (mut entries, mut cost) = (1, wire::cost(&unsent[0]));
        if cost > allowance && !in_flight.is_empty() {
            return None;
        }
        for next in unsent.iter().take(FRAME_ENTRIES_MAX).skip(1).map(wire::cost) {
            if cost + next > limit {
                break;
            }
            (entries, cost) = (entries + 1, cost + next);
        }
        Some((entries, cost))
    }

    /// The entries after a refused one get a gap from the listener.
    fn refuse(&self, entry: &Outgoing<Prepared>) {
        let (bytes, limit) = (wire::encoded_bytes(entry), self.connection.frame_bytes);
        let message = format!(
            "a message of {bytes} bytes exceeds the listener's frame limit of {limit}; raise its max_frame_size"
        );
        self.report(vec![Receipt::Refused(entry.position, Refusal { message: message.into() })]);
    }

    async fn receive(&self, mut reader: Reader) -> Result<Infallible, PeerError> {
        loop {
            match reader.message(RESPONSE_BYTES_MAX).await? {
                Message::Receipts(receipts) => {
                    let receipts = receipts.into_receipts()?;
                    self.in_flight.lock().confirm(receipts.len());
                    self.confirmed.notify_one();
                    self.waiter.blocked.store(false, Ordering::Relaxed);
                    self.report(receipts);
                }
                Message::NotWritable(reason) => {
                    self.waiter.blocked.store(true, Ordering::Relaxed);
                    self.waiter.events.not_writable(printable(&reason));
                }
                other => return Err(other.into_error()),
            }
        }
    }

    fn report(&self, receipts: Vec<Receipt>) {
        self.waiter.pending.fetch_sub(receipts.len(), Ordering::Relaxed);
        self.waiter.events.receipts(receipts);
    }
}
