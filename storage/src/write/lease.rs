//! Renews a writer's [lease](crate::lease), and rejects the acks that it does not cover.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::id::LedgerId;
use crate::lease::{Lease, LeaseState};
use crate::metadata::{Grant, LedgerMetadata, decode, ledger_key};
use crate::read::{Core, READ_AGAIN_AFTER};
use crate::time::Time;
use crate::transport::{BookieError, Response, ResponseBody};

pub(crate) struct LeaseGuard {
    core: Arc<Core>,
    grant: Grant,
    /// `None` on a store that only this process uses.
    timed: Option<Box<Timed>>,
}

struct Timed {
    lease: Lease,
    /// At most one task.
    renewal: JoinSet<Renewal>,
}

/// When the read was sent, and what it found. `None` if the store did not respond.
type Renewal = Option<(Time, Option<LedgerMetadata>)>;

impl LeaseGuard {
    pub(crate) fn new(core: Arc<Core>, grant: Grant, requested: Time) -> Self {
        let lease = core.leases.duration().map(|duration| Lease::new(duration, requested));
        let timed = lease.map(|lease| Box::new(Timed { lease, renewal: JoinSet::new() }));
        Self { core, grant, timed }
    }

    /// Whether the lease covers all acks received before `now`. Starts a renewal when one is due.
    pub(super) fn covers(&mut self, now: Time) -> bool {
        matches!(self.state(now), LeaseState::Valid | LeaseState::Expiring)
    }

    /// Waits for a renewal, and turns the acks into errors if there is none. `receive` adds the responses that arrived
    /// during the wait; without them the writer would take their bookies for silent.
    pub(super) async fn admit(
        &mut self,
        responses: &mut Vec<Response>,
        mut receive: impl FnMut(&mut Vec<Response>),
    ) {
        let is_ack = |response: &Response| response.result == Ok(ResponseBody::Added);
        if !responses.iter().any(is_ack) {
            return;
        }
        let deadline = self.core.clock.now() + self.core.config.add_quorum_timeout;
        let error = loop {
            receive(responses);
            let now = self.core.clock.now();
            match (self.state(now), &mut self.timed) {
                (LeaseState::Valid | LeaseState::Expiring, _) => return,
                (LeaseState::Lost, _) => break BookieError::Fenced,
                (LeaseState::Expired, Some(timed)) if now < deadline => {
                    if let Some(Ok(Some((requested, found)))) = timed.renewal.join_next().await {
                        timed.lease.renew(requested, found.as_ref());
                    }
                }
                (LeaseState::Expired, _) => {
                    let ledger = self.grant.ledger();
                    tracing::warn!(%ledger, "writer lease expired; check the metadata store");
                    break BookieError::Timeout;
                }
            }
        };
        // This error stops the writer too, and is the more specific cause.
        if responses.iter().any(|response| response.result == Err(BookieError::NoSuchLedger)) {
            return responses.retain(|response| !is_ack(response));
        }
        for ack in responses.iter_mut().filter(|response| is_ack(response)) {
            ack.result = Err(error);
        }
    }

    fn state(&mut self, now: Time) -> LeaseState {
        if self.grant.is_revoked() {
            return LeaseState::Lost;
        }
        let Some(timed) = &mut self.timed else { return LeaseState::Valid };
        if !timed.renewal.is_empty()
            && let Some(Ok(Some((requested, found)))) = timed.renewal.try_join_next()
        {
            timed.lease.renew(requested, found.as_ref());
        }
        let state = timed.lease.state(now);
        if matches!(state, LeaseState::Expiring | LeaseState::Expired) && timed.renewal.is_empty() {
            timed.renewal.spawn(read(self.core.clone(), self.grant.ledger()));
        }
        state
    }
}

async fn read(core: Arc<Core>, ledger: LedgerId) -> Renewal {
    let (key, requested) = (ledger_key(ledger), core.clock.now());
    match core.metadata(&key, core.store.get_latest(&key)).await {
        Ok(found) => Some((requested, found.and_then(|found| decode(&found.value).ok()))),
        Err(error) => {
            tracing::debug!(%ledger, "writer lease was not renewed: {error}");
            tokio::time::sleep(READ_AGAIN_AFTER).await;
            None
        }
    }
}
