//! Handles SIGINT, SIGTERM and SIGXFSZ.

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::control::say;

/// Notifies each clone of a request to shut down.
#[derive(Clone)]
pub(crate) struct Interrupt(watch::Receiver<bool>);

impl Interrupt {
    /// Installs the handlers. A second signal exits at once, which is as safe as a crash.
    pub(crate) fn listen() -> std::io::Result<Self> {
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        // With a handler, a write beyond `ulimit -f` fails as on a full disk instead of killing the process.
        let mut beyond_limit = signal(SignalKind::from_raw(SIGXFSZ))?;
        tokio::spawn(async move { while beyond_limit.recv().await.is_some() {} });
        let (sender, receiver) = watch::channel(false);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if sender.send_replace(true) {
                    crate::terminal::restore_echo();
                    std::process::exit(128 + 2);
                }
                say("shutting down; a second signal exits immediately");
            }
        });
        Ok(Self(receiver))
    }

    /// One that no signal sets, and the function that does.
    pub(crate) fn manual() -> (Self, impl FnOnce()) {
        let (sender, receiver) = watch::channel(false);
        (Self(receiver), move || _ = sender.send_replace(true))
    }

    pub(crate) fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Resolves once per handle, after the first signal. Cancel-safe.
    pub(crate) async fn wait(&mut self) {
        match self.0.changed().await {
            Ok(()) => {}
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

/// The number on Linux and macOS, on all supported architectures.
const SIGXFSZ: i32 = 25;
