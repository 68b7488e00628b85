//! Runs an operator's action in the daemon that owns the topic.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use super::{Admin, CONCURRENT_TOPICS};
use crate::error::Error;
use crate::region::{Action, Received, Request};

/// Requests come in bursts, so the delay doubles from the first to the second.
const POLL_DELAY_MIN: Duration = Duration::from_millis(50);
const POLL_DELAY_MAX: Duration = Duration::from_secs(1);

impl Admin {
    /// Serves the other processes of a region on BookKeeper, until the future is dropped.
    #[doc(hidden)]
    pub async fn serve_requests(self) {
        let Some(region) = self.source().region() else { return };
        let admin = &self;
        let serve = |received: Received| async move {
            let response = admin.act(&received.request).await;
            region.respond(received, response).await;
        };
        let mut delay = POLL_DELAY_MAX;
        loop {
            tokio::time::sleep(delay).await;
            // A requester reports that it has got no response.
            let received = region.received_requests().await.unwrap_or_default();
            delay =
                if received.is_empty() { POLL_DELAY_MAX.min(delay * 2) } else { POLL_DELAY_MIN };
            stream::iter(received).for_each_concurrent(CONCURRENT_TOPICS, serve).await;
        }
    }

    /// Returns whether the action has changed anything.
    pub(super) fn at_owner(&self, request: Request) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            if let Some(region) = self.source().region()
                && let Some(owner) = region.other_daemon(&request.topic).await
            {
                return region.request(&owner, request).await;
            }
            self.act(&request).await
        })
    }

    fn act<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, Result<bool, Error>> {
        let Request { action, topic, remote, .. } = request;
        Box::pin(async move {
            match action {
                Action::Pause => self.set_paused_here(topic, remote, true).await,
                Action::Resume => self.set_paused_here(topic, remote, false).await,
                Action::Resend => self.resend_here((topic, remote)).await,
            }
        })
    }
}
