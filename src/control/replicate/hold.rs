//! Keeps retention from deleting a command's topics before they have their cursors.
//!
//! A replication holds its own topic, but only in this process and once the remote's name is known.
//! A command that follows therefore stores a lease with the region, which the next owner and other
//! daemons respect.

use std::convert::Infallible;
use std::time::Duration;

use georepl::Region;
use georepl::manager::Pattern;

use crate::control::protocol::{Globs, ReplicateRequest, Until};

/// It must outlast an outage of the metadata store, during which no command can renew its lease.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);
/// Most commands reach their remote sooner, and never store a lease without its name.
const NAMELESS_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Hold<'a> {
    /// `None` if the command stores no lease.
    region: Option<&'a Region>,
    patterns: Globs,
    to: String,
    name: Option<String>,
    in_memory: Option<Box<dyn Send + Sync>>,
}

impl<'a> Hold<'a> {
    pub(super) fn new(region: Option<&'a Region>, request: &ReplicateRequest) -> Self {
        let patterns = request.settings.patterns.and(&request.topics);
        let parsed = patterns.matching.iter().flat_map(|it| Pattern::new(it)).collect();
        let in_memory = region.map(|it| Box::new(it.hold_trimming(parsed)) as _);
        let region = region.filter(|_| request.until == Until::Stopped);
        Self { region, patterns, to: request.to.label(), name: None, in_memory }
    }

    /// From now on, it holds only the topics that lack this remote's cursor.
    pub(super) fn started(&mut self, remote: &str) {
        (self.name, self.in_memory) = (Some(remote.into()), None);
    }

    /// Renews the lease until the future is dropped.
    pub(super) async fn renew(&self) -> Infallible {
        if self.region.is_none() {
            std::future::pending::<()>().await;
        }
        if self.name.is_none() {
            tokio::time::sleep(NAMELESS_DELAY).await;
        }
        loop {
            self.store(LIFETIME).await;
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// Ends the lease, unless the command may continue with another owner or be started again.
    pub(super) async fn end(self, may_continue: bool) {
        // Equal commands share a lease, so one in another process needs time to renew it.
        let is_shared = self.region.is_some_and(|it| it.socket().is_none());
        let rest = if is_shared { 4 * RENEWAL_INTERVAL } else { Duration::ZERO };
        self.store(if may_continue { LIFETIME } else { rest }).await;
    }

    async fn store(&self, time: Duration) {
        let wait = (&self.patterns.matching[..], &*self.to, self.name.as_deref());
        if let Some(region) = self.region
            && let Err(error) = region.hold_except(wait, &self.patterns.except, time).await
        {
            tracing::warn!("cannot store which topics wait for {}: {error}", self.to);
        }
    }
}
