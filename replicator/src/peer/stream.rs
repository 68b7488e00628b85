//! Reads and writes frames on one HTTP/2 stream.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use h2::{RecvStream, SendStream};

use super::error::PeerError;
use super::heartbeat::Flag;
use super::wire::{self, Expected, HEADER_BYTES, Header, Message};

/// The largest HTTP/2 frame. Streams take turns at this granularity.
pub(super) const CHUNK_BYTES: u32 = 64 << 10;
pub(super) const HTTP_HEADER_BYTES_MAX: u32 = 4 << 10;

/// No method is cancel-safe: a dropped call loses part of a frame.
pub(super) struct Reader {
    stream: RecvStream,
    chunk: Bytes,
    /// Raised whenever data arrives.
    pub(super) arrivals: Option<Arc<Flag>>,
}

pub(super) struct Writer(pub(super) SendStream<Bytes>);

impl Reader {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self { stream, chunk: Bytes::new(), arrivals: None }
    }

    pub(super) async fn message(&mut self, bytes_max: u32) -> Result<Message, PeerError> {
        let header = self.header(Expected::Message(bytes_max)).await?;
        Message::decode(self.body(&header).await?)
    }

    pub(super) async fn header(&mut self, expected: Expected) -> Result<Header, PeerError> {
        let mut header = [0; HEADER_BYTES];
        let mut rest = &mut header[..];
        self.read(HEADER_BYTES, |part| bytes::BufMut::put_slice(&mut rest, part)).await?;
        Header::parse(header, expected)
    }

    /// Copies the body, because a slice would keep the connection's whole read buffer alive.
    pub(super) async fn body(&mut self, header: &Header) -> Result<Bytes, PeerError> {
        let mut body = Vec::with_capacity(header.body_bytes);
        self.read(header.body_bytes, |part| body.extend_from_slice(part)).await?;
        Ok(body.into())
    }

    async fn read(
        &mut self,
        mut bytes: usize,
        mut put: impl FnMut(&[u8]),
    ) -> Result<(), PeerError> {
        while bytes > 0 {
            if self.chunk.is_empty() {
                self.chunk = self.stream.data().await.ok_or_else(PeerError::closed)??;
                self.stream.flow_control().release_capacity(self.chunk.len())?;
                self.arrivals.iter().for_each(|flag| flag.raise());
            }
            let part = bytes.min(self.chunk.len());
            put(&self.chunk[..part]);
            self.chunk.advance(part);
            bytes -= part;
        }
        if self.chunk.is_empty() {
            // An idle stream must not keep that buffer alive either.
            self.chunk = Bytes::new();
        }
        Ok(())
    }
}

impl Writer {
    pub(super) async fn message(&mut self, message: &Message) -> Result<(), PeerError> {
        self.frame(wire::encode_message(message)).await
    }

    /// Waits while the stream's send buffer is full. Cancel-safe: it queues all of the frame or none.
    pub(super) async fn frame(&mut self, frame: Bytes) -> Result<(), PeerError> {
        self.0.reserve_capacity(frame.len());
        while self.0.capacity() == 0 {
            poll_fn(|context| self.0.poll_capacity(context))
                .await
                .ok_or_else(PeerError::closed)??;
        }
        Ok(self.0.send_data(frame, false)?)
    }

    /// Sends a last message, unless the stream has failed.
    pub(super) fn finish(&mut self, message: &Message) {
        let _ = self.0.send_data(wire::encode_message(message), true);
    }

    /// Resolves when the other side abandons the stream.
    pub(super) async fn reset(&mut self) -> PeerError {
        let _ = poll_fn(|context| self.0.poll_reset(context)).await;
        PeerError::closed()
    }
}
