//! Carrying a recovery out, within the future of who asked for it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::{ClosedBy, Config, Error, Input, Machine, Output, Progress, Recovered, WriteBacks};
use crate::entry::Password;
use crate::exchange::RecordExchange;
use crate::id::{BookieId, EntryId, LedgerId};
use crate::mailbox::Mailbox;
use crate::metadata::{LedgerMetadata, LedgerState, LengthIs, RecordAnswer};
use crate::read::Core;
use crate::registry::{BookieRegistry, RegisteredBookie};
use crate::time::Time;
use crate::transport::{CompletionSink, Request, RequestBody, Response};
use crate::trust::Trust;

/// The log target of the lines that record a loss. A service never summarizes those.
const LOSSES: &str = concat!(module_path!(), "::losses");

/// Entries that are looked for or written back at once, when they are known to be small: enough that a round trip within
/// a data centre brings more than it costs.
const ENTRIES_IN_FLIGHT_MAX: usize = 256;

type Registry = watch::Receiver<Arc<[RegisteredBookie]>>;

/// What AutoRecovery adds to a recovery.
#[derive(Clone, Copy)]
pub(crate) struct Abandoned<'a> {
    /// An open ledger is fenced only while it has the same last ensemble as this metadata.
    pub(crate) seen: &'a LedgerMetadata,
    /// Takes the size of each entry that is written back. Returns the time before which it may not be sent.
    pub(crate) pace: &'a (dyn Fn(u64) -> Time + Sync),
}

/// Recovers a ledger. Cancel-safe: the next recovery starts from what is stored.
pub(crate) async fn run(
    core: &Arc<Core>,
    registry: &dyn BookieRegistry,
    ledger: LedgerId,
    password: Password,
    intact: Vec<BookieId>,
    abandoned: Option<Abandoned<'_>>,
    progress: &watch::Sender<Progress>,
) -> Result<(Recovered, WriteBacks), Error> {
    let mut rng = Rng::new();
    let config = Config {
        ledger,
        password: password.clone(),
        unrecorded_digest: core.config.unrecorded_digest,
        request_timeout: core.config.request_timeout,
        entries_in_flight_max: ENTRIES_IN_FLIGHT_MAX,
        start: core.config.recovery_start,
    };
    let (placement, mut registry) = (registry.placement(), registry.bookies());
    let machine = Machine::new(config, shuffled(&mut registry, &mut rng));
    let mut machine = machine.assume_intact(intact).with_placement(placement);
    let mailbox = Arc::new(Mailbox::<Response>::new());
    let sink: Arc<dyn CompletionSink> = mailbox.clone();
    let mut exchange = RecordExchange::new(core.clone(), ledger);
    let (mut asked, mut written) = (None, WriteBacks::default());
    let mut responses = Vec::new();
    // The machine's clock stops during a pause for the rate limit, so that no request times out because of it.
    let (mut paced, mut paused) = (BTreeSet::new(), Duration::ZERO);
    let now = |paused| Time::ZERO + core.clock.now().saturating_since(Time::ZERO + paused);
    loop {
        while let Some(output) = machine.poll_output() {
            match output {
                Output::Submit { bookie, mut requests } => {
                    if let Some(Abandoned { pace, .. }) = abandoned {
                        paused += pause(core, pace, &requests, &mut paced).await;
                    }
                    written.on_submit(core.clock.now(), &bookie, &requests);
                    core.transport.submit(&bookie, &mut requests, &sink);
                }
                Output::Record(question) => asked = Some(question),
                Output::Closed(recovered) => {
                    report(ledger, &machine, &recovered);
                    let closed_at = core.clock.now();
                    while let Some(deadline) =
                        written.deadline(closed_at, core.config.silence_max())
                        && let deadline = core.clock.instant(deadline)
                        && timeout_at(deadline, mailbox.recv_into(&mut responses)).await.is_ok()
                    {
                        written.on_responses(&std::mem::take(&mut responses));
                    }
                    return Ok((recovered, written));
                }
                Output::Failed(error) => {
                    tracing::warn!(%ledger, "ledger recovery failed: {error}");
                    return Err(error);
                }
            }
        }
        progress.send_if_modified(|known| {
            let changed = *known != machine.progress();
            *known = machine.progress();
            changed
        });
        // Nothing of bookies is asked while the store is, so that answers of theirs can wait for it.
        if let Some(question) = asked.take() {
            let mut answer = exchange.ask(question).await;
            if let RecordAnswer::Found(record, _) = &answer
                && machine.needs_trust()
                && !matches!(record.state(), LedgerState::Closed(_))
            {
                if record.state() == LedgerState::Open
                    && abandoned.is_some_and(|it| it.seen.last_ensemble() != record.last_ensemble())
                {
                    let reason = "its writer has changed the ensemble".into();
                    return Err(Error::Metadata { ledger, reason });
                }
                // Another recovery's write-back cannot pass for a witness entry: it changes the
                // record first, so this one's compare-and-set fails and the record is read again.
                let digester = record.digester(core.config.unrecorded_digest, &password);
                let registered = registry.borrow().clone();
                match Box::pin(Trust::establish(core, ledger, record, digester, &registered)).await
                {
                    Ok(trust) => machine.set_trust(Trust { requires_instance: true, ..trust }),
                    Err(error) => answer = RecordAnswer::Unknown(error.to_string().into()),
                }
            }
            machine.handle(now(paused), Input::Record(answer));
            continue;
        }
        let wake_at = machine.wake_at().map(|at| core.clock.instant(at + paused));
        let timer = async {
            match wake_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            // In this order, so that a simulation is the same each time; answers come first.
            biased;
            received = mailbox.recv_into(&mut responses) => {
                received.expect("a recovery's mailbox is not closed");
                written.on_responses(&responses);
                machine.handle(now(paused), Input::Responses(&mut responses));
                // With bookies that answer at once this may never wait; others want to run as well.
                tokio::task::coop::consume_budget().await;
            }
            () = timer => machine.handle(now(paused), Input::Wake),
            Ok(()) = registry.changed() => {
                let bookies = shuffled(&mut registry, &mut rng);
                machine.handle(now(paused), Input::Registry(bookies));
            }
        }
    }
}

/// Waits until the requests may be sent. `paced` holds the latest entries, so that each is charged once. Returns how long that took.
async fn pause(
    core: &Core,
    pace: &(dyn Fn(u64) -> Time + Sync),
    requests: &[Request],
    paced: &mut BTreeSet<EntryId>,
) -> Duration {
    let (started, mut until) = (core.clock.now(), Time::ZERO);
    for request in requests {
        if let RequestBody::Add { entry, .. } = &request.body
            && paced.insert(entry.entry())
        {
            until = pace(entry.size_bytes() as u64);
            if paced.len() > 2 * ENTRIES_IN_FLIGHT_MAX {
                paced.pop_first();
            }
        }
    }
    if until <= started {
        return Duration::ZERO;
    }
    core.clock.sleep_until(until).await;
    core.clock.now().saturating_since(started)
}

/// The registered bookies in an order of its own, so that recoveries do not all choose the same replacements.
fn shuffled(registry: &mut Registry, rng: &mut Rng) -> Arc<[RegisteredBookie]> {
    let mut bookies = registry.borrow_and_update().to_vec();
    rng.shuffle(&mut bookies);
    bookies.into()
}

fn report(ledger: LedgerId, machine: &Machine, recovered: &Recovered) {
    let Progress { entries_written_back, entries_lost, .. } = machine.progress();
    if entries_lost > 0 {
        tracing::warn!(target: LOSSES, %ledger, entries_lost, "recovery continued past entries that have no valid replica");
    }
    let state = recovered.record.state();
    match recovered.closed_by {
        ClosedBy::Another => tracing::info!(%ledger, ?state, "the ledger is already closed"),
        ClosedBy::ThisRecovery { length: LengthIs::Exact } => {
            tracing::info!(%ledger, ?state, entries_written_back, "recovered and closed the ledger");
        }
        ClosedBy::ThisRecovery { length: LengthIs::LowerBound } => {
            tracing::warn!(
                target: LOSSES, %ledger, ?state, entries_written_back,
                "recovered and closed the ledger; its length is a lower bound, because the last entry is unreadable"
            );
        }
    }
}
