//! One stream of a listener's connection: a replication session, or a request for digests,
//! watermarks or topics.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use futures::TryStreamExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::state::{Listener, Peer, refusal};
use crate::endpoint::printable;
use crate::failback::Properties;
use crate::peer::buffer::InFlight;
use crate::peer::error::PeerError;
use crate::peer::stream::{Reader, Writer};
use crate::peer::wire::{
    Expected, HEADER_BYTES, Message, Opened, REQUEST_BYTES_MAX, Receipts, TopicWatermark, Topics,
};
use crate::producer::{
    EventSink, OpenedSession, Opening, RemoteSession, SessionEvent, SessionEvents,
};
use crate::session::{SessionId, Source};
use crate::verify::{VerifyError, encode_copies};

pub(super) async fn serve(peer: Arc<Peer>, reader: Reader, mut writer: Writer) {
    let last = dispatch(&peer, reader, &mut writer).await.unwrap_or_else(Message::from);
    writer.finish(&last);
}

/// Returns the stream's last message.
async fn dispatch(
    peer: &Peer,
    mut reader: Reader,
    writer: &mut Writer,
) -> Result<Message, PeerError> {
    let request = reader.message(REQUEST_BYTES_MAX).await?;
    // A listener at its limit of topics must still report them.
    match request {
        Message::ListWatermarks(topics) => {
            return list_watermarks(peer, topics.names, writer).await;
        }
        Message::ListTopics(()) => return list_topics(peer, reader, writer).await,
        _ => {}
    }
    let _permit = peer.admit_session().inspect_err(|error| peer.listener.note(error))?;
    match request {
        Message::Open(mut open) => {
            let failback = std::mem::take(&mut open.failback);
            let opening = open.into_opening(&peer.cluster);
            let topic = opening.source.topic.clone();
            while_allowed(peer, &topic, replicate(peer, (opening, failback), reader, writer)).await
        }
        Message::ListCopies(topic) => {
            while_allowed(peer, &topic, list_copies(peer, &topic, writer)).await
        }
        _ => Err(PeerError::protocol("unexpected request")),
    }
}

/// Runs `work` only while the allow list has the topic.
async fn while_allowed<T>(
    peer: &Peer,
    topic: &str,
    work: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    let (cluster, mut policy) = (&peer.cluster, peer.listener.policy.subscribe());
    tokio::select! {
        biased;
        _ = policy.wait_for(|policy| !policy.allows_topic(cluster, topic)) => {}
        result = work => return result,
    }
    let message = not_allowed(peer, topic);
    tracing::warn!(topic, "refused a session: {message}");
    Err(refusal("access", message)).inspect_err(|error| peer.listener.note(error))
}

fn not_allowed(peer: &Peer, topic: &str) -> String {
    let (topic, own) = (printable(topic), peer.listener.destination.name());
    format!("{} may not write {topic}; add it to the allow list of {own}", peer.cluster)
}

async fn replicate(
    peer: &Peer,
    (opening, failback): (Opening, Properties),
    mut reader: Reader,
    writer: &mut Writer,
) -> Result<Message, PeerError> {
    let listener = &peer.listener;
    let (queue, events) = mpsc::unbounded_channel();
    let sink =
        SessionEvents::new(opening.session, Arc::new(Sink { queue, listener: listener.clone() }))
            .with_failback_request(failback);
    let OpenedSession { watermark, session } = tokio::select! {
        opened = listener.destination.open(opening, sink.clone()) => match opened {
            Ok(opened) => opened,
            Err(error) => return Ok(error.into()),
        },
        error = writer.reset() => return Err(error),
    };
    listener.completed();
    let mut opened = Opened::new(watermark);
    opened.failback = sink.take_failback_response();
    // The queue of events ends when the session drops its sink.
    drop(sink);
    writer.message(&Message::Opened(opened)).await?;
    reader.arrivals = Some(peer.arrivals.clone());
    let in_flight = Mutex::default();
    let Err(error) = tokio::select! {
        failed = receive(peer, reader, session, &in_flight) => failed,
        failed = respond(events, writer, &in_flight) => failed,
    };
    Err(error)
}

/// Passes entries to the destination while the connection's buffer has space.
async fn receive(
    peer: &Peer,
    mut reader: Reader,
    mut session: Box<dyn RemoteSession>,
    in_flight: &Mutex<InFlight>,
) -> Result<Infallible, PeerError> {
    loop {
        let header = reader.header(Expected::Entries(peer.listener.limits.frame_bytes)).await?;
        let space = peer.buffer.reserve(header.cost()).await;
        let entries = header.decode_entries(reader.body(&header).await?)?;
        peer.count_received(entries.len() as u64, (HEADER_BYTES + header.body_bytes) as u64);
        in_flight.lock().push(entries.len(), space);
        session.submit(entries);
    }
}

/// Frees buffer space only after sending the receipts, which bounds the queue of events.
async fn respond(
    mut events: mpsc::UnboundedReceiver<SessionEvent>,
    writer: &mut Writer,
    in_flight: &Mutex<InFlight>,
) -> Result<Infallible, PeerError> {
    loop {
        let event = tokio::select! {
            event = events.recv() => event,
            // The receiving half does not notice this while it waits for space.
            error = writer.reset() => return Err(error),
        };
        match event.unwrap_or_else(|| SessionEvent::Lost("the session ended".into())) {
            SessionEvent::Receipts(receipts) => {
                for receipts in receipts.chunks(Receipts::COUNT_MAX) {
                    writer.message(&Message::Receipts(Receipts::new(receipts))).await?;
                    in_flight.lock().confirm(receipts.len());
                }
            }
            SessionEvent::NotWritable(reason) => {
                writer.message(&Message::NotWritable(reason.to_string())).await?;
            }
            // Only a remote without a watermark reports these.
            SessionEvent::Irregular(_) => {}
            SessionEvent::Lost(reason) => return Err(PeerError::Unreachable(reason.to_string())),
        }
    }
}

struct Sink {
    queue: mpsc::UnboundedSender<SessionEvent>,
    listener: Arc<Listener>,
}

impl EventSink for Sink {
    fn session_event(&self, _: SessionId, event: SessionEvent) {
        if matches!(event, SessionEvent::Receipts(_)) {
            self.listener.completed();
        }
        // The stream may have ended.
        let _ = self.queue.send(event);
    }

    fn session_progress(&self, _: SessionId) {
        self.listener.completed();
    }
}

/// Sends the positions and digests of the entries that this peer has written.
async fn list_copies(peer: &Peer, topic: &str, writer: &mut Writer) -> Result<Message, PeerError> {
    let failed = |error: VerifyError| PeerError::Refused(error.to_string());
    let source = Source { cluster: peer.cluster.clone(), topic: topic.into() };
    let mut copies = peer.listener.destination.copies(&source).await.map_err(failed)?;
    let mut batch = Some(Vec::new());
    while let Some(items) = batch {
        writer.message(&Message::Copies(encode_copies(&items))).await?;
        // Cached reads never wait.
        tokio::task::yield_now().await;
        batch = copies.try_next().await.map_err(failed)?;
    }
    Ok(Message::End(()))
}

/// Reports only the topics that this peer may write. A connection gets one page at a time.
async fn list_watermarks(
    peer: &Peer,
    topics: Vec<String>,
    writer: &mut Writer,
) -> Result<Message, PeerError> {
    let _turn = peer.watermark_turn.lock().await;
    let policy = peer.listener.policy();
    let is_allowed = |topic: &str| policy.allows_topic(&peer.cluster, topic);
    let allowed =
        Vec::from_iter(topics.iter().filter(|it| is_allowed(it)).map(|it| it.as_str().into()));
    let mut listed = match peer.listener.destination.list_watermarks(&peer.cluster, &allowed).await
    {
        Ok(listed) => listed.unwrap_or_default().into_iter(),
        Err(error) => return Ok(error.into()),
    };
    for topic in &topics {
        let result = match is_allowed(topic) {
            true => listed.next().ok_or_else(|| PeerError::protocol("unexpected request"))?,
            false => Err(not_allowed(peer, topic)),
        };
        writer.message(&Message::Watermark(TopicWatermark::new(result))).await?;
    }
    Ok(Message::End(()))
}

/// Names only the topics that this peer may write and has written, so it learns nothing of the others.
async fn list_topics(
    peer: &Peer,
    mut reader: Reader,
    writer: &mut Writer,
) -> Result<Message, PeerError> {
    let _turn = peer.watermark_turn.lock().await;
    let (destination, cluster) = (&peer.listener.destination, &peer.cluster);
    let mut topics = match destination.list_topics(cluster, &[]).await {
        Ok(Some(topics)) => BTreeSet::from_iter(topics),
        Ok(None) => return Err(PeerError::Refused("the listener cannot list its topics".into())),
        Err(error) => return Ok(error.into()),
    };
    loop {
        match reader.message(REQUEST_BYTES_MAX).await? {
            Message::Names(known) => known.names.iter().for_each(|name| _ = topics.remove(&**name)),
            Message::End(()) => break,
            other => return Err(other.into_error()),
        }
    }
    let policy = peer.listener.policy();
    let topics =
        Vec::from_iter(topics.into_iter().filter(|topic| policy.allows_topic(cluster, topic)));
    let listed = match destination.list_watermarks(cluster, &topics).await {
        Ok(listed) => listed.unwrap_or_default(),
        Err(error) => return Ok(error.into()),
    };
    // A topic that another daemon owns has an error here, and that daemon lists it.
    let written = topics
        .iter()
        .zip(listed)
        .filter_map(|(topic, received)| received.ok()?.watermark.map(|_| &**topic));
    for page in Topics::pages(written) {
        writer.message(&Message::Names(page)).await?;
    }
    Ok(Message::End(()))
}
