//! Detects dead connections.
//!
//! Both sides send heartbeats on the connection's first stream. Any received byte shows that the
//! peer is alive, because on a slow link a heartbeat can wait behind megabytes of entries.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::error::PeerError;
use super::stream::{Reader, Writer};
use super::wire::{Message, REQUEST_BYTES_MAX};

/// The shortest and longest keepalive timeouts.
pub(super) const KEEP_ALIVE_RANGE: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(300));

/// Records that something has happened since the last check.
#[derive(Debug, Default)]
pub(super) struct Flag(AtomicBool);

impl Flag {
    pub(super) fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// The time between two heartbeats.
pub(super) fn interval(keep_alive: Duration) -> Duration {
    Duration::from_secs(1).min(keep_alive / 4)
}

/// Exchanges heartbeats until the connection fails or `received` stays down for `keep_alive`.
/// `progress` fills each outgoing heartbeat, and `on_progress` gets each incoming report.
pub(super) async fn run(
    (reader, writer): (&mut Reader, &mut Writer),
    received: &Flag,
    keep_alive: Duration,
    mut progress: impl FnMut() -> bool,
    on_progress: impl Fn(),
) -> PeerError {
    let interval = interval(keep_alive);
    let send = async {
        loop {
            sleep(interval).await;
            // The receiving half reports a broken stream, with the peer's reason.
            let _ = writer.message(&Message::Heartbeat(progress())).await;
        }
    };
    let receive = async {
        loop {
            match reader.message(REQUEST_BYTES_MAX).await {
                Ok(Message::Heartbeat(true)) => on_progress(),
                Ok(Message::Heartbeat(false)) => {}
                Ok(other) => return other.into_error(),
                Err(error) => return error,
            }
        }
    };
    // Counting intervals keeps a pause of this process from being blamed on the peer.
    let silence = async {
        let mut silent = Duration::ZERO;
        while silent < keep_alive {
            sleep(interval).await;
            silent = if received.take() { Duration::ZERO } else { silent + interval };
        }
        PeerError::Unreachable(format!("the peer sent nothing for {keep_alive:?}"))
    };
    tokio::select! {
        error = send => error,
        error = receive => error,
        error = silence => error,
    }
}

/// A byte stream that raises a flag whenever it reads something.
pub(super) struct Monitored {
    pub(super) stream: TcpStream,
    pub(super) received: Arc<Flag>,
}

impl AsyncRead for Monitored {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        if result.is_ready() {
            self.received.raise();
        }
        result
    }
}

impl AsyncWrite for Monitored {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
