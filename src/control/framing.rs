//! The framing of the control protocol: one line of JSON with the request, then frames both ways.
//!
//! ```text
//!   {"georepl":8,"command":{…}}\n      once, from the client
//!   ┌────────┬──────┬───────────┐
//!   │ length │ kind │   body    │      any number, in both directions
//!   │  u32   │  u8  │           │
//!   └────────┴──────┴───────────┘
//! ```
//!
//! A message that is larger than a frame is sent in pieces. A request, frame or message that is
//! invalid or over its limit ends the connection with an error.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{
    AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf,
    WriteHalf,
};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::failure::{Exit, Failure};
use crate::config::Location;

/// A bidirectional byte stream.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A message, reassembled from its pieces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// A reply, or another message that the command defines.
    Json(Bytes),
    /// An entry.
    Data(Bytes),
    /// The sender has finished, or cancels the command.
    End,
}

/// How long a client may take to send its request, and the owner to accept it.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection failed, or the peer violated the protocol.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FramingError {
    #[error("lost the connection to the owner process: {0}")]
    Connection(#[from] std::io::Error),
    #[error("protocol error on the control socket: {0}")]
    Invalid(String),
    #[error(
        "{what} has {bytes} bytes, above the limit of {bytes_max}; name fewer topics or ledgers"
    )]
    TooLarge { what: &'static str, bytes: usize, bytes_max: usize },
}

impl From<FramingError> for Failure {
    fn from(error: FramingError) -> Self {
        Self::new(Exit::Unreachable, error)
    }
}

/// The owner has not accepted the request in time.
pub(crate) fn timed_out(location: &Location) -> Failure {
    let message = format!(
        "the owner process of {location} has not responded for {} s; it may be hung or suspended",
        HANDSHAKE_TIMEOUT.as_secs()
    );
    Failure::new(Exit::Unreachable, message)
}

/// The largest frame: an entry of the maximum size with its header.
const FRAME_BYTES_MAX: usize = (5 << 20) + (64 << 10);
/// The largest message. It fits a report on several hundred thousand ledgers.
const MESSAGE_BYTES_MAX: usize = 128 << 20;
const PIECE_BYTES: usize = 1 << 20;
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Buffered frames are written when they reach this size.
const WRITE_BYTES: usize = 64 << 10;

/// The receiving half of a connection.
pub(crate) struct Inbox {
    frames: FramedRead<BufReader<ReadHalf<Box<dyn Duplex>>>, LengthDelimitedCodec>,
    /// The pieces of an incomplete message.
    pieces: BytesMut,
    is_cancelled: bool,
}

/// The sending half of a connection.
pub(crate) struct Outbox(FramedWrite<WriteHalf<Box<dyn Duplex>>, LengthDelimitedCodec>);

/// Sends the request on a new connection.
pub(crate) async fn send_request(
    stream: Box<dyn Duplex>,
    request: &impl Serialize,
) -> Result<(Inbox, Outbox), FramingError> {
    let (reading, mut writing) = tokio::io::split(stream);
    let mut line = serde_json::to_vec(request).expect("all maps in requests have string keys");
    line.push(b'\n');
    bounded("the request", line.len(), REQUEST_BYTES_MAX)?;
    writing.write_all(&line).await?;
    Ok(framed(BufReader::new(reading), writing))
}

/// Reads the request line from a new connection, without parsing it.
pub(crate) async fn read_request(
    stream: Box<dyn Duplex>,
) -> Result<(Vec<u8>, Inbox, Outbox), FramingError> {
    let (reading, writing) = tokio::io::split(stream);
    let mut reading = BufReader::new(reading);
    let mut line = Vec::new();
    (&mut reading).take(REQUEST_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
    let (inbox, outbox) = framed(reading, writing);
    Ok((line, inbox, outbox))
}

fn framed(
    reading: BufReader<ReadHalf<Box<dyn Duplex>>>,
    writing: WriteHalf<Box<dyn Duplex>>,
) -> (Inbox, Outbox) {
    let codec = || LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec();
    let mut writing = FramedWrite::new(writing, codec());
    writing.set_backpressure_boundary(WRITE_BYTES);
    let frames = FramedRead::new(reading, codec());
    (Inbox { frames, pieces: BytesMut::new(), is_cancelled: false }, Outbox(writing))
}

impl Inbox {
    /// The next frame, or `None` if the peer has disconnected. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FramingError> {
        loop {
            let Some(frame) = self.frames.next().await else { return Ok(None) };
            let mut body = frame?;
            if body.is_empty() {
                return Err(FramingError::Invalid("a frame without a kind".into()));
            }
            let kind = body.split_to(1)[0];
            match kind {
                PIECE => self.add(&body)?,
                JSON if self.pieces.is_empty() => return Ok(Some(Frame::Json(body.freeze()))),
                JSON => {
                    self.add(&body)?;
                    return Ok(Some(Frame::Json(std::mem::take(&mut self.pieces).freeze())));
                }
                DATA if self.pieces.is_empty() => return Ok(Some(Frame::Data(body.freeze()))),
                DATA => {
                    self.add(&body)?;
                    return Ok(Some(Frame::Data(std::mem::take(&mut self.pieces).freeze())));
                }
                END => return Ok(Some(Frame::End)),
                other => return Err(FramingError::Invalid(format!("a frame of kind {other}"))),
            }
        }
    }

    fn add(&mut self, piece: &[u8]) -> Result<(), FramingError> {
        bounded("the response", self.pieces.len() + piece.len(), MESSAGE_BYTES_MAX)?;
        self.pieces.extend_from_slice(piece);
        Ok(())
    }

    /// The next data frame, or `None` at the end. Cancel-safe.
    pub(crate) async fn data(&mut self) -> Result<Option<Bytes>, FramingError> {
        match self.next().await? {
            Some(Frame::Data(data)) => Ok(Some(data)),
            Some(Frame::End) | None => Ok(None),
            Some(Frame::Json(_)) => Err(FramingError::Invalid("expected data, got JSON".into())),
        }
    }

    /// Waits until the peer ends or disconnects. Cancel-safe.
    pub(crate) async fn end(&mut self) {
        self.is_cancelled = loop {
            match self.next().await {
                Ok(Some(Frame::Json(_) | Frame::Data(_))) => {}
                last => break matches!(last, Ok(Some(Frame::End))),
            }
        };
    }

    /// Whether [`end`](Self::end) has ended by the peer's request, and not by its death.
    pub(super) const fn is_cancelled(&self) -> bool {
        self.is_cancelled
    }
}

impl Outbox {
    /// Buffers a frame. It is written by the next flush, or when the buffer is full.
    pub(crate) async fn feed(&mut self, frame: Frame) -> Result<(), FramingError> {
        match frame {
            Frame::Json(mut rest) => {
                bounded("the report", rest.len(), MESSAGE_BYTES_MAX)?;
                while rest.len() > PIECE_BYTES {
                    self.put(PIECE, rest.split_to(PIECE_BYTES)).await?;
                }
                self.put(JSON, rest).await
            }
            Frame::Data(mut rest) => {
                while rest.len() >= FRAME_BYTES_MAX {
                    self.put(PIECE, rest.split_to(PIECE_BYTES)).await?;
                }
                self.put(DATA, rest).await
            }
            Frame::End => self.put(END, Bytes::new()).await,
        }
    }

    async fn put(&mut self, kind: u8, body: Bytes) -> Result<(), FramingError> {
        let mut bytes = BytesMut::with_capacity(1 + body.len());
        bytes.put_u8(kind);
        bytes.put(body);
        Ok(self.0.feed(bytes.freeze()).await?)
    }

    pub(crate) async fn flush(&mut self) -> Result<(), FramingError> {
        Ok(SinkExt::<Bytes>::flush(&mut self.0).await?)
    }

    /// Sends a JSON message and flushes.
    pub(crate) async fn send(&mut self, message: &impl Serialize) -> Result<(), FramingError> {
        let message = serde_json::to_vec(message).expect("all maps in messages have string keys");
        self.feed(Frame::Json(message.into())).await?;
        self.flush().await
    }
}

pub(crate) fn parse<T: DeserializeOwned>(message: &[u8]) -> Result<T, FramingError> {
    serde_json::from_slice(message).map_err(|error| FramingError::Invalid(error.to_string()))
}

fn bounded(what: &'static str, bytes: usize, bytes_max: usize) -> Result<(), FramingError> {
    match bytes > bytes_max {
        true => Err(FramingError::TooLarge { what, bytes, bytes_max }),
        false => Ok(()),
    }
}

const JSON: u8 = b'W';
/// A part of a message that continues in the next frame.
const PIECE: u8 = b'P';
const DATA: u8 = b'D';
const END: u8 = b'E';

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_arrive_as_they_were_sent() {
        let (here, there) = tokio::io::duplex(4 << 10);
        let message = |bytes: usize| {
            let message = (0..bytes).map(|n| b'a' + (n % 23) as u8).collect::<Vec<_>>();
            Frame::Json(message.into())
        };
        // Messages of no, one and several pieces, and one byte around each bound.
        let frames = [
            Frame::Json("{}".into()),
            Frame::Data(Bytes::from(vec![7; 300])),
            Frame::Data(Bytes::from(vec![8; FRAME_BYTES_MAX])),
            message(PIECE_BYTES),
            message(PIECE_BYTES + 1),
            message(2 * PIECE_BYTES),
            message(FRAME_BYTES_MAX + 1),
            Frame::End,
        ];
        let sent = frames.clone();
        let send = async {
            let (inbox, mut outbox) = send_request(Box::new(here), &"hello").await.unwrap();
            for frame in sent {
                outbox.feed(frame).await.unwrap();
            }
            outbox.flush().await.unwrap();
            drop((inbox, outbox));
        };
        let receive = async {
            let (line, mut inbox, _outbox) = read_request(Box::new(there)).await.unwrap();
            let mut got = Vec::new();
            while let Some(frame) = inbox.next().await.unwrap() {
                got.push(frame);
            }
            (line, got)
        };
        let ((), (line, got)) = tokio::join!(send, receive);
        assert_eq!((line.as_slice(), got.as_slice()), (&b"\"hello\"\n"[..], &frames[..]));
    }

    #[tokio::test]
    async fn oversized_message_and_request_are_refused_and_the_connection_survives() {
        let (here, there) = tokio::io::duplex(4 << 10);
        let long = "x".repeat(REQUEST_BYTES_MAX);
        let refused = send_request(Box::new(tokio::io::duplex(64).0), &long).await.err().unwrap();
        assert!(refused.to_string().contains("above the limit of 1048576"), "{refused}");
        let (_inbox, mut outbox) = send_request(Box::new(here), &"hello").await.unwrap();
        let report = Bytes::from(vec![b' '; MESSAGE_BYTES_MAX + 1]);
        let refused = outbox.feed(Frame::Json(report)).await.unwrap_err();
        assert!(refused.to_string().contains("above the limit of 134217728"), "{refused}");
        outbox.send(&"next").await.unwrap();
        let (_, mut inbox, _outbox) = read_request(Box::new(there)).await.unwrap();
        assert_eq!(inbox.next().await.unwrap(), Some(Frame::Json("\"next\"".into())));
    }

    #[tokio::test]
    async fn garbage_and_frames_beyond_the_bound_are_errors() {
        for bad in [&b"\0\0\0\0"[..], b"\0\0\0\x01?", b"\xff\xff\xff\xffD"] {
            let (mut here, there) = tokio::io::duplex(64);
            here.write_all(b"\n").await.unwrap();
            here.write_all(bad).await.unwrap();
            let (_, mut inbox, _outbox) = read_request(Box::new(there)).await.unwrap();
            assert!(inbox.next().await.is_err(), "{bad:?}");
        }
    }
}
