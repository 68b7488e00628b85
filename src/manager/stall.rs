//! What a supervisor does about a replicator's wait reason.

use std::time::Duration;

use georepl_replicator::metrics::ReplicationState;
use georepl_replicator::{Ended, Reason, Replicator, State, StopReason, Wake, Why};

use super::assess::{can_start, describe};

/// A shorter stall is not recorded, so that a brief outage costs no metadata writes.
const PROLONGED_AFTER: Duration = Duration::from_secs(5);
/// A busy producer name or a full backlog quota can pass by itself within this time.
const REFUSED_SECONDS_MAX: u32 = 10;

/// Whether the replicator has given up until an operator acts, and a plain start would not help.
pub(super) fn is_blocked(why: &Why) -> bool {
    why.wake == Wake::Operator
        && ReplicationState::of(why) == ReplicationState::Blocked
        && !can_start(why)
}

/// Whether the remote has more than the cursor knows of, as after a restore of the source.
pub(crate) fn is_conflict(why: &Why) -> bool {
    matches!(
        why.reason,
        Reason::RemoteAhead { .. }
            | Reason::CursorBehind { .. }
            | Reason::Stopped(StopReason::LaterIncarnation { .. })
    )
}

/// Waits until the replicator has needed an operator for some time, although it retries.
pub(super) async fn refused_for_long(replicator: &Replicator) -> String {
    let mut polls = 0;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let diagnosis = replicator.diagnose();
        match diagnosis.why.reason {
            _ if diagnosis.state() == ReplicationState::Blocked
                && diagnosis.why.wake != Wake::Operator =>
            {
                polls += 1
            }
            Reason::Connecting { .. } | Reason::Rewinding(_) | Reason::Reading => continue,
            _ => polls = 0,
        }
        if polls >= REFUSED_SECONDS_MAX {
            return describe(&diagnosis);
        }
    }
}

/// Waits for the remote's first response, which reveals data loss on either side even without a
/// backlog. Returns the reason if the replicator is blocked.
pub(super) async fn handshake(replicator: &Replicator) -> Result<(), String> {
    let mut state = replicator.watch();
    loop {
        let started = *state.borrow_and_update() == State::Started;
        let diagnosis = replicator.diagnose();
        if is_blocked(&diagnosis.why) {
            return Err(describe(&diagnosis));
        }
        if started || is_complete(&diagnosis.why) {
            return Ok(());
        }
        state.changed().await.expect("the replicator owns the sender");
    }
}

/// Waits until the backlog is replicated and the [`handshake`] has succeeded or blocked.
pub(super) async fn drained(replicator: &Replicator) -> Result<Result<(), String>, Ended> {
    let had_backlog = replicator.why().backlog > 0;
    replicator.acknowledged().await?;
    let used_session = had_backlog && replicator.state() == State::Started;
    let verified = handshake(replicator).await;
    // The handshake rewinds the cursor if it finds that either side was restored.
    if verified.is_ok() && !used_session {
        replicator.acknowledged().await?;
    }
    Ok(verified)
}

/// Whether the topic is terminated on either side, and nothing is left to send.
pub(super) const fn is_complete(why: &Why) -> bool {
    use StopReason::{Drained, RemoteTerminated};
    why.backlog == 0 && matches!(why.reason, Reason::Stopped(Drained | RemoteTerminated(_)))
}

/// Whether only a new replicator can continue.
pub(super) const fn has_crashed(why: &Why) -> bool {
    use StopReason::{CursorClosed, Failed, LaterOwner};
    matches!(why.reason, Reason::Stopped(CursorClosed | LaterOwner(_) | Failed(_)))
}

/// Whether the replicator has been retrying or waiting long enough to report it.
pub(super) fn is_prolonged(why: &Why) -> bool {
    until_prolonged(why).is_some_and(|left| left.is_zero())
}

/// The time until the current reason counts as prolonged. `None` if time alone does not make it so.
pub(super) fn until_prolonged(why: &Why) -> Option<Duration> {
    let retries = match &why.reason {
        Reason::Connecting { failures, .. } => *failures > 0,
        // Each attempt resets `since`.
        Reason::Refused { .. } => {
            return (ReplicationState::of(why) == ReplicationState::Blocked)
                .then_some(Duration::ZERO);
        }
        Reason::RemoteNotWritable { .. }
        | Reason::ReadFailed { .. }
        | Reason::TransactionOpen { .. } => true,
        Reason::Storing { failed } => failed.is_some(),
        _ => false,
    };
    retries.then(|| PROLONGED_AFTER.saturating_sub(why.since))
}
