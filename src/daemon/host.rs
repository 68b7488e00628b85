//! The daemon as the HTTP server sees it.

use std::sync::Arc;

use async_trait::async_trait;
use georepl::{Admin, Error, TopicHeld};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::division::Division;
use crate::http::{Host, Sample};

/// Receives the result of a reload.
pub(super) type ReloadRequest = oneshot::Sender<Result<(), Error>>;

pub(super) struct DaemonHost {
    pub(super) admin: Admin,
    /// Set for a region on BookKeeper.
    pub(super) division: Option<Arc<Division>>,
    pub(super) reloads: mpsc::Sender<ReloadRequest>,
    pub(super) reload_error: Mutex<Option<Error>>,
}

#[async_trait]
impl Host for DaemonHost {
    fn admin(&self) -> &Admin {
        &self.admin
    }

    fn samples(&self) -> Vec<Sample> {
        self.admin.manager().snapshot().into_iter().filter_map(Sample::of).collect()
    }

    fn warnings(&self) -> Vec<String> {
        let warn = |error| format!("The last reload failed, and changed nothing: {error}");
        self.reload_error.lock().iter().map(warn).collect()
    }

    async fn reload(&self) -> Result<(), Error> {
        let (request, result) = oneshot::channel();
        // A failed send drops the request, which ends the wait below.
        let _ = self.reloads.send(request).await;
        result.await.unwrap_or_else(|_| Err(Error::other("the process is shutting down")))
    }

    fn address_of(&self, owner: &TopicHeld) -> Option<String> {
        self.division.as_ref()?.address_of(owner)
    }
}
