//! Keeps retention from deleting a command's topics while it does not know its remote's name.
//!
//! From then on each replication holds its own topic. A command that follows also stores its wait
//! with the region, so that the next owner and other daemons respect it.

use std::time::Duration;

use georepl::Region;
use georepl::manager::Pattern;

use crate::control::protocol::{ReplicateRequest, Until};

/// A stored wait outlasts a killed command by this time.
const LIFETIME: Duration = Duration::from_secs(60);
/// Most commands reach their remote sooner, and store nothing.
const FIRST_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Hold<'a> {
    region: &'a Region,
    patterns: Vec<String>,
    to: String,
    follows: bool,
    _in_memory: Box<dyn Send + Sync>,
}

impl<'a> Hold<'a> {
    pub(super) fn new(region: &'a Region, request: &ReplicateRequest) -> Self {
        let patterns = [&request.topics[..], &request.settings.patterns].concat();
        let hold = region.hold_trimming(patterns.iter().flat_map(|it| Pattern::new(it)).collect());
        let (to, follows) = (request.to.label(), request.until == Until::Stopped);
        Self { region, patterns, to, follows, _in_memory: Box::new(hold) }
    }

    /// Renews the stored wait until the future is dropped.
    pub(super) async fn renew(hold: Option<&Self>) -> std::convert::Infallible {
        let Some(hold) = hold else { return std::future::pending().await };
        tokio::time::sleep(FIRST_DELAY).await;
        loop {
            hold.store(LIFETIME).await;
            tokio::time::sleep(LIFETIME / 4).await;
        }
    }

    /// Ends the hold, unless the next owner will continue the command.
    pub(super) async fn end(hold: Option<Self>, is_handed_over: bool) {
        if let Some(hold) = hold {
            hold.store(if is_handed_over { LIFETIME } else { Duration::ZERO }).await;
        }
    }

    async fn store(&self, time: Duration) {
        if self.follows
            && let Err(error) = self.region.hold_for((&self.patterns, &self.to), time).await
        {
            tracing::warn!("cannot store which topics wait for {}: {error}", self.to);
        }
    }
}
