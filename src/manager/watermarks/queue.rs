//! Combines the requests of replications that start together.

use std::sync::Arc;

use georepl_replicator::__private::{Fallback, Received};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::question::{PAGE_TOPICS, request};
use crate::manager::remote::Remote;
use crate::region::Region;

#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Vec<(Arc<str>, oneshot::Sender<Received>)>>,
    /// Its holder sends the request for all that are waiting.
    turn: tokio::sync::Mutex<()>,
}

impl Queue {
    /// What the remote's topic `name` has, from a request that starts after this call. `None` after any
    /// failure. Cancel-safe.
    pub(super) async fn ask(
        &self,
        region: &Region,
        remote: &Remote,
        name: &str,
    ) -> Option<Received> {
        let (sender, mut response) = oneshot::channel();
        self.waiting.lock().push((name.into(), sender));
        let _turn = tokio::select! {
            biased;
            received = &mut response => return received.ok(),
            turn = self.turn.lock() => turn,
        };
        let (names, senders): (Vec<_>, Vec<_>) = self.waiting.lock().drain(..).unzip();
        let mut senders = senders.into_iter();
        for page in names.chunks(PAGE_TOPICS) {
            let listed = request(region.name(), remote, page, Fallback::None).await.ok()?;
            for (result, sender) in listed.into_iter().zip(&mut senders) {
                if let Ok(received) = result {
                    // Its replication may have been stopped.
                    let _ = sender.send(received);
                }
            }
        }
        response.await.ok()
    }
}
