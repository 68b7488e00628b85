use georepl_cursor::Published;
use georepl_replicator::{RewindReasons, StopReason, TransactionEnd, Wake};
use georepl_storage::Advice;

use super::*;
use crate::source::{CursorRecord, Gap};

const SUBJECT: Subject<'static> =
    Subject { topic: "orders", remote: "east", address: None, has_rules: true };

fn record(backlog: u64) -> ReplicationRecord {
    let cursor = CursorRecord { backlog: Some(backlog), ..CursorRecord::default() };
    ReplicationRecord { cursor, ..ReplicationRecord::default() }
}

fn verdict(record: &ReplicationRecord, activity: Option<Activity>) -> (&'static str, State) {
    let found = assess(SUBJECT, record, activity.as_ref());
    assert_eq!(found.needs_operator, found.state == State::Blocked, "{found:?}");
    (found.reason.name(), found.state)
}

#[test]
fn each_reason_of_a_replicator_has_one_state_in_its_own_process_and_in_others() {
    use State::{Blocked, Replicating, Retrying, Starting, Stopped};
    let (position, message) = ("1:2".parse().unwrap(), || "text".into());
    let (operator, timer) = (Wake::Operator, Wake::Timer(Duration::ZERO));
    let last_published = Published { incarnation: 1, position };
    // With whether another process reads the same state from a Pulsar source's anchor.
    let table = [
        (Stall::Stopped(StopReason::RemoteTerminated(message())), operator, Blocked, true),
        (Stall::Stopped(StopReason::Failed(message())), operator, Blocked, true),
        (Stall::RemoteBehind { watermark: None, last_published }, operator, Blocked, true),
        (Stall::RemoteAhead { watermark: position }, operator, Blocked, true),
        (Stall::CursorBehind { watermark: None, last_published: None }, operator, Blocked, true),
        (Stall::RemoteNotWritable { message: message() }, timer, Blocked, true),
        (Stall::Refused { position, times: 5, message: message() }, timer, Blocked, true),
        (Stall::Refused { position, times: 1, message: message() }, timer, Retrying, false),
        (Stall::Unreadable { position, message: message() }, operator, Blocked, true),
        (Stall::QuarantineFull { position, message: message() }, operator, Blocked, true),
        (Stall::Connecting { failures: 0, last: None }, timer, Starting, false),
        (Stall::Connecting { failures: 1, last: None }, timer, Retrying, true),
        (Stall::ReadFailed { message: message() }, timer, Retrying, true),
        (Stall::Storing { failed: Some(message()) }, timer, Retrying, true),
        (Stall::Storing { failed: None }, timer, Replicating, false),
        (
            Stall::TransactionOpen { position, end: TransactionEnd::Awaited },
            timer,
            Replicating,
            true,
        ),
        (Stall::TransactionOpen { position, end: TransactionEnd::Never }, operator, Blocked, false),
        (Stall::Rewinding(RewindReasons::default()), timer, Replicating, false),
        (Stall::Releasing { position }, timer, Replicating, false),
        (Stall::AwaitingReceipts { entries: 1, first: position }, timer, Replicating, false),
        (Stall::RateLimited, timer, Replicating, false),
        (Stall::Reading, Wake::Read, Replicating, false),
        (Stall::WaitingForEntries, Wake::Append, Replicating, false),
        (Stall::Stopping, timer, Stopped, false),
        (Stall::Unexplained, Wake::Nothing, Blocked, false),
    ];
    for (reason, wake, state, is_recorded) in table {
        let name = reason.name();
        let why = Why { reason, since: Duration::ZERO, wake, backlog: 3 };
        assert_eq!(verdict(&record(3), Some(Activity::Running(why.into()))), (name, state));
        let stop = Stop { ago: Duration::ZERO, reason: Some(name.into()), why: "text".into() };
        let stored = ReplicationRecord { stop: Some(stop), ..record(0) };
        assert_eq!(verdict(&stored, None), ("not-running", Blocked));
        if is_recorded {
            let stored = ReplicationRecord { owner: Some("host".into()), ..stored };
            assert_eq!(verdict(&stored, None), (name, state));
        }
    }
}

#[test]
fn each_reason_without_a_replicator_has_its_state() {
    use State::{Blocked, Idle, OwnedElsewhere, Paused, Retrying, Starting, Stopped};
    let since = Duration::ZERO;
    let waiting = |reason| Some(Activity::Waiting { reason, since, finding: Finding::default() });
    let failing = |error, attempts| Some(Activity::Failing { error, since, attempts });
    let gap =
        |blocks| ReplicationRecord { gap: Some(Gap::new(Finding::default(), blocks)), ..record(0) };
    let paused = ReplicationRecord { paused_for: Some(since), ..record(3) };
    let owned = ReplicationRecord { owner: Some("host".into()), ..record(3) };
    let stop = Some(Stop { ago: since, reason: Some("newer".into()), why: String::new() });
    let outage = Error::new(ErrorKind::Unreachable, "down");
    let unsynced =
        |error: &Error| ReplicationRecord { sync_problems: vec![error.clone()], ..record(0) };
    let unread = |was_healthy| {
        let cursor = CursorRecord { error: Some(outage.clone()), ..CursorRecord::default() };
        ReplicationRecord { cursor, was_healthy, ..ReplicationRecord::default() }
    };
    for (stored, activity, name, state) in [
        (unsynced(&outage), waiting(Reason::Idle), "sync-failed", Retrying),
        (unsynced(&outage), None, "not-running", Blocked),
        (unsynced(&Error::other("rejected")), waiting(Reason::Idle), "sync-failed", Blocked),
        (unread(true), None, "not-opened", Retrying),
        (unread(false), None, "not-opened", Blocked),
        (record(3), waiting(Reason::Starting), "starting", Starting),
        (record(0), waiting(Reason::Idle), "idle", Idle),
        (record(3), waiting(Reason::Standby), "standby", OwnedElsewhere),
        (record(3), waiting(Reason::SourceUnavailable), "source-unavailable", Retrying),
        (record(3), waiting(Reason::SourceRefused), "source-refused", Blocked),
        (record(3), failing(Error::other("slow"), 1), "not-opened", Retrying),
        (record(3), failing(Error::other("slow"), 4), "not-opened", Blocked),
        (record(3), failing(Error::advised(Advice::GiveUp, "lost"), 1), "not-opened", Blocked),
        (record(3), failing(Error::new(ErrorKind::NotFound, "not yet"), 9), "not-opened", Retrying),
        (record(0), None, "not-running", Stopped),
        (record(3), None, "not-running", Blocked),
        (ReplicationRecord::default(), None, "not-running", Blocked),
        (gap(true), None, "gap", Blocked),
        (gap(false), waiting(Reason::Idle), "gap", Blocked),
        (paused.clone(), None, "paused", Paused),
        (ReplicationRecord { loss: Some(Finding::default()), ..paused }, None, "paused", Blocked),
        (owned.clone(), None, "owned-elsewhere", OwnedElsewhere),
        (ReplicationRecord { stop, ..owned }, None, "other", Blocked),
    ] {
        assert_eq!(verdict(&stored, activity), (name, state));
    }
}

#[test]
fn durations_are_shown_in_their_largest_unit() {
    for (seconds, text) in [
        (0, "0 s"),
        (119, "119 s"),
        (120, "2 min"),
        (7_199, "119 min"),
        (7_200, "2 h"),
        (172_800, "2 days"),
    ] {
        assert_eq!(approximate(Duration::from_secs(seconds)), text);
    }
}
