//! The `autorecovery` commands, `bookie list` and `bookie decommission`.

use std::time::{Duration, SystemTime};

use georepl::storage::autorecovery::{self, AutoRecovery, Decommission, Options, Phase, Progress};
use georepl::storage::bookie_rules::Mode;
use georepl::storage::{LedgerClient, LedgerId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::failure::{Exit, Failure};
use super::framing::{Inbox, Outbox};
use super::protocol::RecoveryRequest;
use super::request::{ProgressSender, report, with_progress};

/// Times are milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub(crate) struct RecoveryStatus {
    pub(crate) enabled: bool,
    pub(crate) auditor: Option<String>,
    pub(crate) lost_bookie_delay_seconds: u64,
    pub(crate) marked: usize,
    /// The login may not read georepl's own markers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) markers_hidden: bool,
    pub(crate) locked: usize,
    pub(crate) last_check: Option<u64>,
}

impl From<autorecovery::Status> for RecoveryStatus {
    fn from(status: autorecovery::Status) -> Self {
        Self {
            enabled: status.enabled,
            auditor: status.auditor,
            lost_bookie_delay_seconds: status.lost_bookie_delay.as_secs(),
            marked: status.marked,
            markers_hidden: !status.marked_is_complete,
            locked: status.locked,
            last_check: status.last_check.map(millis),
        }
    }
}

/// An under-replicated ledger. Times are milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedLedger {
    pub(crate) ledger: u64,
    pub(crate) missing: Vec<String>,
    pub(crate) reason: String,
    pub(crate) detail: String,
    pub(crate) marked_at: Option<u64>,
    pub(crate) next_attempt: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListedBookie {
    pub(crate) bookie: String,
    pub(crate) state: String,
    pub(crate) ledgers: u64,
}

/// The result of a single run or a decommission.
#[derive(Serialize, Deserialize)]
pub(crate) struct RepairReport {
    pub(crate) dry_run: bool,
    pub(crate) repaired: Vec<u64>,
    pub(crate) blocked: Vec<BlockedLedger>,
    pub(crate) bytes_copied: u64,
    pub(crate) cookie_deleted: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct BlockedLedger {
    pub(crate) ledger: u64,
    pub(crate) reason: String,
    pub(crate) detail: String,
}

impl From<autorecovery::Error> for Failure {
    fn from(error: autorecovery::Error) -> Self {
        use autorecovery::Error::{BookieRunning, BookieWritable};
        let refused = matches!(error, BookieRunning(_) | BookieWritable(_));
        Self::new(if refused { Exit::Refused } else { Exit::Failed }, error)
    }
}

/// Runs a request until it ends, the client cancels it, or `shutdown` completes.
pub(super) async fn run(
    client: &LedgerClient,
    request: RecoveryRequest,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
    shutdown: impl Future<Output = Failure>,
) -> Result<Value, Failure> {
    let recovery = AutoRecovery::new(client.clone(), options(&request));
    let stop = async {
        tokio::select! {
            () = inbox.end() => None,
            failure = shutdown => Some(failure),
        }
    };
    if let RecoveryRequest::Run { once: false, .. } = request {
        let mut failure = None;
        Box::pin(recovery.run(async { failure = stop.await })).await;
        return failure.map_or(Ok(Value::Null), Err);
    }
    let progress = ProgressSender::default();
    let work = Box::pin(execute(&recovery, request, &progress));
    let failure = tokio::select! {
        result = with_progress(outbox, progress.subscribe(), Value::clone, work) => return result,
        failure = stop => failure,
    };
    if let Err(error) = recovery.sweep_locks().await {
        tracing::warn!("repair locks remain until the metadata session ends: {error}");
    }
    Err(failure.unwrap_or_else(|| Failure::failed("interrupted; run the command again to resume")))
}

pub(crate) fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Names this process in repair locks and in the auditor's election.
pub(crate) fn process_name() -> String {
    format!("georepl-{}-{}", host_name(), std::process::id())
}

pub(crate) fn options(request: &RecoveryRequest) -> Options {
    let mut options = Options::default();
    options.name = process_name();
    if let RecoveryRequest::Run { limits, .. } | RecoveryRequest::Decommission { limits, .. } =
        request
    {
        options.bytes_per_second = limits.bytes_per_second;
        options.concurrency = limits.concurrency;
        options.open_ledger_grace = Duration::from_secs(limits.grace_seconds);
    }
    if let RecoveryRequest::Run { check, repair_placement, .. } = request {
        (options.check_every_entry, options.repair_placement) = (*check, *repair_placement);
    }
    options
}

async fn execute(
    recovery: &AutoRecovery,
    request: RecoveryRequest,
    sender: &ProgressSender,
) -> Result<Value, Failure> {
    let progress = |Progress { phase, done, total, .. }| {
        let phase = match phase {
            Phase::Audit => "audit",
            Phase::Check => "check",
            _ => "repair",
        };
        sender.send_replace(json!({ "phase": phase, "done": done, "of": total }));
    };
    match request {
        RecoveryRequest::Run { check: true, .. } => {
            return Ok(repairs(recovery.check_and_run_once(progress).await?, false));
        }
        RecoveryRequest::Run { .. } => {
            return Ok(repairs(recovery.run_once(progress).await?, false));
        }
        RecoveryRequest::Decommission { bookie, dry_run, drain, delete_cookie, .. } => {
            let mut how = Decommission::default();
            (how.dry_run, how.drain, how.delete_cookie) = (dry_run, drain, delete_cookie);
            if !dry_run {
                tracing::warn!(
                    bookie,
                    drain,
                    delete_cookie,
                    "an operator is decommissioning the bookie"
                );
            }
            return Ok(repairs(
                recovery.decommission(&bookie.into(), how, progress).await?,
                dry_run,
            ));
        }
        RecoveryRequest::List => {
            return Ok(report(Vec::from_iter(
                recovery.list(progress).await?.into_iter().map(ledger),
            )));
        }
        RecoveryRequest::Bookies => {
            return Ok(report(Vec::from_iter(
                recovery.bookies(progress).await?.into_iter().map(bookie),
            )));
        }
        RecoveryRequest::Status => {}
        RecoveryRequest::Enable(enabled) => {
            recovery.set_enabled(enabled).await?;
            tracing::warn!(enabled, "an operator switched AutoRecovery");
        }
        RecoveryRequest::Delay { seconds } => {
            recovery.set_lost_bookie_delay(Duration::from_secs(seconds)).await?;
            tracing::warn!(seconds, "an operator changed the lost-bookie delay");
        }
        RecoveryRequest::Trigger { check } => {
            if recovery.status().await?.auditor.is_none() {
                return Err(Failure::failed(
                    "no auditor is running; start `georepl autorecovery run`, or add --once to it",
                ));
            }
            recovery.trigger_audit().await?;
            if check {
                recovery.trigger_check().await?;
            }
            tracing::warn!(check, "an operator triggered an audit");
        }
    }
    Ok(report(RecoveryStatus::from(recovery.status().await?)))
}

fn repairs(found: autorecovery::Report, dry_run: bool) -> Value {
    let blocked = found.blocked.into_iter().map(|(ledger, blocker)| BlockedLedger {
        ledger: ledger.get(),
        reason: blocker.code().to_owned(),
        detail: blocker.to_string(),
    });
    report(RepairReport {
        dry_run,
        repaired: found.repaired.into_iter().map(LedgerId::get).collect(),
        blocked: blocked.collect(),
        bytes_copied: found.bytes_copied,
        cookie_deleted: found.cookie_deleted,
    })
}

fn ledger(found: autorecovery::UnderReplicated) -> ListedLedger {
    ListedLedger {
        ledger: found.ledger.get(),
        missing: found.missing.iter().map(ToString::to_string).collect(),
        reason: found.code,
        detail: found.reason,
        marked_at: found.marked_at.map(millis),
        next_attempt: found.next_attempt.map(millis),
    }
}

fn bookie(found: autorecovery::BookieStatus) -> ListedBookie {
    let state = match found.mode {
        Some(Mode::Writable) => "writable",
        Some(Mode::ReadOnly) => "read-only",
        None => "down",
    };
    ListedBookie { bookie: found.id.to_string(), state: state.to_owned(), ledgers: found.ledgers }
}

/// Milliseconds since 1970.
pub(crate) fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}
