//! Buffers for large reads, reused by all bookies of the process.
//!
//! Each bookie reads on its own thread, and glibc keeps freed memory per thread. Without reuse, a reader that moves from
//! ledger to ledger would leave a full window of memory at every bookie.

use std::sync::{Arc, Weak};
use std::{io, mem};

use bytes::Bytes;
use parking_lot::Mutex;

/// Entries of one read share a buffer, so this also bounds the memory that one retained entry keeps alive.
pub(super) const BUFFER_BYTES: usize = 120 << 10;
/// A smaller read gets its own allocation, because memory budgets count only the bytes that were read.
const USED_BYTES_MIN: usize = BUFFER_BYTES / 4 * 3;

/// 15 MiB, which is what two commits of the remote confirm at once.
const IDLE_MAX: usize = 128;

static POOL: Pool = Pool::new();

/// The buffers in use own the idle ones, so the memory is freed when a backlog has been read.
struct Pool(Mutex<Weak<Idle>>);

type Idle = Mutex<Vec<Vec<u8>>>;

struct Buffer {
    bytes: Vec<u8>,
    idle: Arc<Idle>,
}

/// The `len` bytes that `read` provides. It must overwrite all of them.
pub(super) fn filled(
    len: usize,
    read: impl FnOnce(&mut [u8]) -> io::Result<()>,
) -> io::Result<Bytes> {
    if !(USED_BYTES_MIN..=BUFFER_BYTES).contains(&len) {
        let mut bytes = vec![0; len];
        return read(&mut bytes).map(|()| bytes.into());
    }
    let mut buffer = POOL.take();
    read(&mut buffer.bytes[..len])?;
    Ok(Bytes::from_owner(buffer).slice(..len))
}

impl Pool {
    const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    fn take(&self) -> Buffer {
        let mut shared = self.0.lock();
        let idle = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&idle);
        drop(shared);
        let reused = idle.lock().pop();
        Buffer { bytes: reused.unwrap_or_else(|| vec![0; BUFFER_BYTES]), idle }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_in_use_is_not_reused() {
        let fill = |byte: u8, len| {
            let read = |bytes: &mut [u8]| {
                bytes.fill(byte);
                Ok(())
            };
            filled(len, read).unwrap()
        };
        for len in [1, BUFFER_BYTES, USED_BYTES_MIN, BUFFER_BYTES + 1] {
            let held = Vec::from_iter((0..200).map(|byte| fill(byte, len)));
            assert!(held.iter().zip(0..).all(|(bytes, byte)| *bytes == vec![byte; len]), "{len}");
        }
    }

    #[test]
    fn few_buffers_stay_idle_and_only_while_one_is_in_use() {
        let pool = Pool::new();
        let in_use = pool.take();
        drop(Vec::from_iter((0..2 * IDLE_MAX).map(|_| pool.take())));
        assert_eq!(in_use.idle.lock().len(), IDLE_MAX);

        let reused = pool.take();
        assert_eq!(in_use.idle.lock().len(), IDLE_MAX - 1);

        drop([in_use, reused]);
        assert_eq!(pool.take().idle.lock().len(), 0);
    }
}
