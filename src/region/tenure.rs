//! How a process comes to own a region's topics.

use std::fmt;
use std::sync::Arc;

use georepl_cursor::Refusal;

use super::directory::HeldDisk;
use super::error::message;
use super::owners::{ClaimError, Claimed, Owners};

/// What makes this process the owner of the topics.
#[derive(Clone)]
pub(super) enum Tenure {
    /// No other process can reach the region.
    Memory,
    /// The directory's lock covers all topics.
    Directory(Arc<HeldDisk>),
    /// Each open topic has its own ownership lease.
    Claims(Arc<Owners>),
}

impl Tenure {
    /// Acquires ownership of the topic.
    pub(super) async fn claim(&self, topic: &str) -> Result<Claimed, Arc<str>> {
        match self {
            Self::Memory | Self::Directory(_) => Ok(Claimed::Before),
            Self::Claims(owners) => owners.claim(topic).await.map_err(message),
        }
    }

    /// Whether ownership was uninterrupted. A topic without an owner is acquired again.
    pub(super) async fn has_kept(&self, topic: &str) -> Result<bool, Arc<str>> {
        let Self::Claims(owners) = self else { return Ok(true) };
        match owners.claim(topic).await {
            Ok(Claimed::Before) => Ok(true),
            Ok(Claimed::Anew) | Err(ClaimError::Held(_)) => Ok(false),
            Err(error) => Err(message(error)),
        }
    }

    /// Gives up ownership of the topic.
    pub(super) async fn release(&self, topic: &str) {
        match self {
            Self::Memory | Self::Directory(_) => {}
            Self::Claims(owners) => owners.release(topic).await,
        }
    }

    /// Whether the owner reopens a topic that rejects writes for this reason.
    pub(super) fn opens_again(&self, refusal: &Refusal) -> bool {
        match (refusal, self) {
            (Refusal::WriteFailed { .. }, _) => true,
            // The process that fenced the topic has released it, or only recovered its last ledger.
            (Refusal::Fenced { .. }, Self::Directory(_) | Self::Claims(_)) => true,
            // These are final for this handle.
            (
                Refusal::Fenced { .. }
                | Refusal::Lost { .. }
                | Refusal::Closed { .. }
                | Refusal::Terminated { .. },
                _,
            ) => false,
        }
    }
}

impl fmt::Debug for Tenure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory => f.write_str("Memory"),
            Self::Directory(disk) => f.debug_tuple("Directory").field(&disk.directory()).finish(),
            Self::Claims(_) => f.debug_tuple("Claims").finish_non_exhaustive(),
        }
    }
}
