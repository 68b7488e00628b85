//! Lists the partitions, and learns the options of their earlier runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use georepl_replicator::pulsar::__private::{Reading, require_termination};
use tokio::time::sleep;

use super::super::implied::{Earlier, implied, start_time};
use super::run::Run;
use crate::error::{Error, ErrorKind};
use crate::manager::Retries;
use crate::source::{Carry, RunOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Run<'_> {
    pub(super) async fn list(&self) -> Result<BTreeSet<String>, Error> {
        match self.admin.selection(self.topics).await? {
            names if names.is_empty() => {
                Err(Error::new(ErrorKind::NotFound, "the source has no topic"))
            }
            names => Ok(names.into_iter().collect()),
        }
    }

    pub(super) async fn select(&self) -> Result<BTreeSet<String>, Error> {
        self.options.progress.send_modify(|it| it.step = "listing the topics");
        let names = self.list().await?;
        if self.flags.lock().keys().eq(&names) {
            return Ok(names);
        }
        let unreachable = |it| Error::other(format!("remote cluster: {it}"));
        self.client.log_in().await.map_err(unreachable)?;
        if self.request.mode.terminates() {
            require_termination(self.source).await?;
        }
        let all = Vec::from_iter(names.iter().cloned());
        self.remote.names.check_all(&all)?;
        let admin = self.show_step("reading the anchors");
        let earlier = loop {
            let earlier = admin.for_topics(&all, |it| self.earlier(it).boxed()).await?;
            if self.start.elapsed() >= start_time(&earlier, self.request).min(self.time_left() / 2)
            {
                break earlier.into_iter().map(|partition| partition.carry);
            }
            sleep(POLL_INTERVAL).await;
        };
        let earlier = BTreeMap::from_iter(all.into_iter().zip(earlier));
        *self.flags.lock() = implied(&earlier, &self.remote.carry);
        Ok(names)
    }

    fn note_dropped(&self, stored: &RunOptions) {
        let carry = Carry { subscriptions: Vec::new(), ..self.remote.carry.clone() };
        let given =
            RunOptions { carry, forwards: self.options.forward, ..RunOptions::default() }.typed();
        // The cut-over names each subscription that a narrower selection has left out.
        let is_narrowed = |option: &str| {
            option.starts_with("--subscription") && !stored.carry.subscriptions.is_empty()
        };
        let missing = stored.dropped.difference(&given).filter(|option| !is_narrowed(option));
        self.dropped.lock().extend(missing.cloned());
    }

    /// The examination reports an anchor that cannot be read.
    async fn earlier(&self, topic: String) -> Earlier {
        let mut retries = Retries::default();
        loop {
            let anchor = self.anchor(&topic, &Reading::default()).await;
            if !retries.follow(anchor.as_ref().err()).await {
                let Ok(Some(anchor)) = anchor else { return Earlier::default() };
                // An interrupted run may have left an anchor without its options.
                let stored = RunOptions::of(&anchor.progress);
                self.note_dropped(&stored);
                let RunOptions { topic: there, carry, .. } = stored;
                let differs =
                    there.as_ref().is_some_and(|it| *it != self.remote.topic_name(&topic));
                self.has_other_map.fetch_or(differs, Ordering::Relaxed);
                return Earlier {
                    carry: there.map(|_| carry),
                    is_connected: anchor.owner.is_some(),
                };
            }
        }
    }
}
