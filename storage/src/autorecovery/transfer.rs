//! Drives a [`Copier`] against the bookies, within the rate limit.

use std::sync::Arc;
use std::time::Duration;

use super::AutoRecovery;
use super::copy::{Copier, Outcome, Purpose};
use super::plan::Job;
use crate::id::LedgerId;
use crate::mailbox::Mailbox;
use crate::metadata::LedgerMetadata;
use crate::transport::{CompletionSink, Response};

impl AutoRecovery {
    pub(super) async fn transfer(
        &self,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        job: &Job,
        purpose: Purpose,
    ) -> Outcome {
        let core = self.core();
        let mut copier = Copier::new(ledger, metadata, job, purpose, &core.config);
        let mailbox = Arc::new(Mailbox::<Response>::new());
        let sink: Arc<dyn CompletionSink> = mailbox.clone();
        let mut responses = Vec::new();
        loop {
            let throttled_until = *self.shared.throttled_until.lock();
            if copier.has_room() && throttled_until <= self.now() {
                copier.start_entries(self.now());
            }
            if copier.is_finished() {
                break;
            }
            for (bookie, batch) in copier.batches() {
                core.transport.submit(bookie, batch, &sink);
            }
            let refill_at = copier.has_room().then_some(throttled_until);
            tokio::select! {
                biased;
                _ = mailbox.recv_into(&mut responses) => {}
                () = self.sleep_until(copier.wake_at().into_iter().chain(refill_at).min()) => {}
            }
            let now = self.now();
            responses.drain(..).for_each(|response| copier.on_response(now, response));
            copier.on_time(now, |bookie| {
                let transport = &core.transport;
                transport
                    .since_last_add(bookie)
                    .into_iter()
                    .chain(transport.since_last_read(bookie))
                    .min()
            });
            self.charge(copier.take_bytes_read());
            // Bookies in memory respond at once, so nothing above may have yielded.
            tokio::task::coop::consume_budget().await;
        }
        let outcome = copier.into_outcome();
        self.shared.meters.entries_copied.increment(outcome.entries_written);
        self.shared.meters.bytes_copied.increment(outcome.bytes_written);
        outcome
    }

    fn charge(&self, bytes: u64) {
        if let Some(rate) = self.options().bytes_per_second.filter(|_| bytes > 0) {
            let mut until = self.shared.throttled_until.lock();
            let cost = Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
            *until = self.now().max(*until) + cost;
        }
    }
}
