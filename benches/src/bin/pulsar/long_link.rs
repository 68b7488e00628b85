//! A way to a broker on which everything takes its time.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(150);

/// The bytes that this process has carried to the server, and back.
static CARRIED: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

pub(crate) fn carried() -> [u64; 2] {
    CARRIED.each_ref().map(|bytes| bytes.load(Ordering::Relaxed))
}

/// Serves a way to the broker or the admin API at `url` for as long as the runtime lasts, and returns its own URL.
pub(crate) async fn start(url: String) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (scheme, server) = url.split_once("://").ok_or_else(|| io::Error::other("no URL"))?;
    let (own, server) = (format!("{scheme}://{}", listener.local_addr()?), server.to_owned());
    if own.len() != url.len() {
        return Err(io::Error::other(format!("{own} cannot stand in the place of {url}")));
    }
    let renaming = [url.clone(), own.clone()];
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let broker = TcpStream::connect(&server).await?;
            let [client, broker] = [client, broker].map(TcpStream::into_split);
            tokio::spawn(carry(client.0, broker.1, None, &CARRIED[0]));
            tokio::spawn(carry(broker.0, client.1, Some(renaming.clone()), &CARRIED[1]));
        }
        io::Result::Ok(())
    });
    Ok(own)
}

/// With `renaming`, answers to lookups name this way in the place of the broker.
async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    renaming: Option<[String; 2]>,
    carried: &AtomicU64,
) -> io::Result<()> {
    to.as_ref().set_nodelay(true)?;
    let (sender, mut on_the_way) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((due, bytes)) = on_the_way.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        io::Result::Ok(())
    });
    let mut buffer = vec![0; 256 << 10];
    while let read @ 1.. = from.read(&mut buffer).await? {
        carried.fetch_add(read as u64, Ordering::Relaxed);
        let mut bytes = buffer[..read].to_vec();
        if let Some([broker, own]) = &renaming {
            // Entries pass through here too, so the usual mismatch must be cheap.
            let is_broker =
                |text: &[u8]| text.starts_with(b"pulsar:/") && text == broker.as_bytes();
            while let Some(at) = bytes.windows(own.len()).position(is_broker) {
                bytes[at..][..own.len()].copy_from_slice(own.as_bytes());
            }
        }
        sender.send((Instant::now() + ROUND_TRIP / 2, bytes)).map_err(io::Error::other)?;
    }
    Ok(())
}
