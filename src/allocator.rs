//! The binary's allocator. The library leaves that choice to its embedder.
//!
//! glibc keeps freed memory per thread, so a process would stay as large as after its worst backlog.

use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns freed memory to the system. By itself, mimalloc does that only while the process is busy.
pub(crate) async fn release_freed_memory() {
    loop {
        tokio::time::sleep(RELEASE_INTERVAL).await;
        mimalloc::collect(true);
    }
}
