//! Classifies a replicator's wait reason.

use std::time::Duration;

use georepl_replicator::{Diagnosis, Ended, Reason, Replicator, State, StopReason, Wake, Why};

/// A shorter stall is not recorded, so that a brief outage costs no metadata writes.
const PROLONGED_AFTER: Duration = Duration::from_secs(5);
/// These take about three seconds.
const PROLONGED_REFUSALS: u32 = 5;

/// The reason as text, with the command that helps.
pub(crate) fn describe(why: &Diagnosis) -> String {
    format!("{why}{}", hint(&why.why))
}

/// As [`describe`], for a reason that [`is_blocked`].
pub(super) fn describe_blocked(why: &Why) -> String {
    format!("{why}{}", hint(why))
}

fn hint(why: &Why) -> &'static str {
    match &why.reason {
        Reason::RemoteNotWritable { message } if message.contains("backlog quota") => {
            "; if the remote is a region, run georepl status there to see which cursors have a backlog"
        }
        Reason::RemoteBehind { watermark: None, .. } => {
            "; replicate --restore refills an empty remote"
        }
        _ => "",
    }
}

/// Whether an operator has to act, at the source or at the remote.
pub(crate) fn needs_operator(why: &Why) -> bool {
    waits_for_operator(why) || is_remote_full(why)
}

/// Whether an operator has to act at the source, and a plain start would not help.
pub(super) fn is_blocked(why: &Why) -> bool {
    waits_for_operator(why) && !can_start(why)
}

/// Waits for the remote's first response, which reveals data loss on either side even without a
/// backlog. Returns the reason if the replicator is blocked.
pub(super) async fn handshake(replicator: &Replicator) -> Result<(), String> {
    let mut state = replicator.watch();
    loop {
        let started = *state.borrow_and_update() == State::Started;
        let why = replicator.why();
        if is_blocked(&why) {
            return Err(describe_blocked(&why));
        }
        if started || is_complete(&why) {
            return Ok(());
        }
        state.changed().await.expect("the replicator owns the sender");
    }
}

/// Waits until the backlog is replicated and the [`handshake`] has succeeded or blocked.
pub(super) async fn drained(replicator: &Replicator) -> Result<Result<(), String>, Ended> {
    let had_backlog = replicator.why().backlog > 0;
    replicator.drained().await?;
    let used_session = had_backlog && replicator.state() == State::Started;
    let verified = handshake(replicator).await;
    // The handshake rewinds the cursor if it finds that either side was restored.
    if verified.is_ok() && !used_session {
        replicator.drained().await?;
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

/// Whether the replicator is stopped and can be started again.
pub(super) fn can_start(why: &Why) -> bool {
    matches!(&why.reason, Reason::Stopped(reason) if reason.may_restart())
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
        Reason::Refused { times, .. } => {
            return (*times >= PROLONGED_REFUSALS).then_some(Duration::ZERO);
        }
        Reason::RemoteNotWritable { .. }
        | Reason::ReadFailed { .. }
        | Reason::TransactionOpen { .. } => true,
        Reason::Storing { failed } => failed.is_some(),
        _ => false,
    };
    retries.then(|| PROLONGED_AFTER.saturating_sub(why.since))
}

fn is_remote_full(why: &Why) -> bool {
    matches!(why.reason, Reason::RemoteNotWritable { .. })
}

/// Data loss on either side counts even without a backlog. A deliberate stop does not.
fn waits_for_operator(why: &Why) -> bool {
    let deliberate = can_start(why) || is_complete(why);
    why.wake == Wake::Operator && (why.backlog > 0 || !deliberate)
}
