//! Counts how often each remote has lost data. One topic finds a loss, and that puts all others in doubt.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use super::handle::Region;

const KEY: &str = "remote-losses";
/// How soon a daemon learns of another process's finding.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// By remote. A count only grows.
type Counts = BTreeMap<String, u64>;

impl Region {
    /// How often the remote has lost data or was restored.
    #[doc(hidden)]
    pub async fn losses_of(&self, remote: &str) -> Result<u64, Arc<str>> {
        if self.is_shared() || self.remote_losses.borrow().is_none() {
            self.read_losses().await?;
        }
        Ok(count_of(&self.remote_losses.borrow(), remote))
    }

    /// A topic that was intact after `checked` losses has found another. Returns the new count.
    pub(crate) async fn record_loss(&self, remote: &str, checked: u64) -> Result<u64, Arc<str>> {
        self.update_json(KEY, |counts| raise(counts, remote, checked + 1)).await?;
        self.read_losses().await?;
        Ok(count_of(&self.remote_losses.borrow(), remote))
    }

    /// Waits until the remote has had more than `known` losses. Cancel-safe.
    pub(crate) async fn next_loss(&self, remote: &str, known: u64) {
        let mut counts = self.remote_losses.subscribe();
        // `self` owns the sender.
        let _ = counts.wait_for(|counts| count_of(counts, remote) > known).await;
    }

    /// Lets [`next_loss`](Self::next_loss) see what other processes find.
    pub(crate) async fn follow_losses(&self) -> Infallible {
        while self.is_shared() {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Err(error) = self.read_losses().await {
                tracing::debug!("cannot read the remotes' losses; will retry: {error}");
            }
        }
        std::future::pending().await
    }

    async fn read_losses(&self) -> Result<(), Arc<str>> {
        let (stored, _) = self.read_json::<Counts>(KEY).await?;
        self.remote_losses.send_if_modified(|known| {
            let known = known.get_or_insert_default();
            let before = known.clone();
            for (remote, count) in &stored {
                raise(known, remote, *count);
            }
            *known != before
        });
        Ok(())
    }
}

fn count_of(counts: &Option<Counts>, remote: &str) -> u64 {
    counts.as_ref().and_then(|counts| counts.get(remote)).copied().unwrap_or(0)
}

fn raise(counts: &mut Counts, remote: &str, least: u64) {
    let count = counts.entry(remote.to_owned()).or_default();
    *count = least.max(*count);
}
