//! A disk and a TCP link with limited bandwidth.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use georepl_storage::{DirectoryDisk, Disk, Presence};
use parking_lot::Mutex;
use redb::{BackendError, DatabaseError, StorageBackend};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Bandwidth that its users share in order of arrival.
#[derive(Debug)]
struct Bandwidth {
    bytes_per_second: u64,
    busy_until: Mutex<Instant>,
}

impl Bandwidth {
    fn new(bytes_per_second: u64) -> Arc<Self> {
        Arc::new(Self { bytes_per_second, busy_until: Mutex::new(Instant::now()) })
    }

    /// How long the caller waits until `bytes` have passed.
    fn reserve(&self, bytes: u64) -> Duration {
        let (now, mut busy_until) = (Instant::now(), self.busy_until.lock());
        let transfer = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        *busy_until = now.max(*busy_until) + transfer;
        *busy_until - now
    }
}

/// A directory whose files share one sync rate.
#[derive(Debug)]
pub struct SlowDisk {
    directory: DirectoryDisk,
    bandwidth: Arc<Bandwidth>,
}

impl SlowDisk {
    /// `directory` must exist.
    #[must_use]
    pub fn new(directory: &Path, bytes_per_second: u64) -> Self {
        Self {
            directory: DirectoryDisk::new(directory),
            bandwidth: Bandwidth::new(bytes_per_second),
        }
    }
}

impl Disk for SlowDisk {
    fn open(
        &self,
        name: &str,
        presence: Presence,
    ) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        let (file, bandwidth) = (self.directory.open(name, presence)?, self.bandwidth.clone());
        Ok(Box::new(SlowFile { file, bandwidth, unsynced: AtomicU64::new(0) }))
    }

    fn locate(&self, name: &str) -> PathBuf {
        self.directory.locate(name)
    }

    fn misplaced(&self, name: &str) -> Option<PathBuf> {
        self.directory.misplaced(name)
    }
}

#[derive(Debug)]
struct SlowFile {
    file: Box<dyn StorageBackend>,
    bandwidth: Arc<Bandwidth>,
    unsynced: AtomicU64,
}

impl StorageBackend for SlowFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        std::thread::sleep(self.bandwidth.reserve(self.unsynced.swap(0, Ordering::Relaxed)));
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.unsynced.fetch_add(data.len() as u64, Ordering::Relaxed);
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}

/// Starts a proxy to `server` on loopback, and returns its address. It stops with the runtime.
///
/// # Panics
/// If no port is free.
pub async fn slow_link(server: &str, bytes_per_second: u64) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (server, bandwidth) = (server.to_owned(), Bandwidth::new(bytes_per_second));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let Ok(server) = TcpStream::connect(&server).await else { continue };
            let (client, server) = (client.into_split(), server.into_split());
            tokio::spawn(copy(client.0, server.1, bandwidth.clone()));
            tokio::spawn(copy(server.0, client.1, bandwidth.clone()));
        }
    });
    address
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    bandwidth: Arc<Bandwidth>,
) -> io::Result<()> {
    let mut buffer = vec![0; 32 << 10];
    while let bytes @ 1.. = from.read(&mut buffer).await? {
        tokio::time::sleep(bandwidth.reserve(bytes as u64)).await;
        to.write_all(&buffer[..bytes]).await?;
    }
    Ok(())
}
