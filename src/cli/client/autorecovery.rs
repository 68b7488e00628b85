//! The `autorecovery` commands, `bookie list` and `bookie decommission`.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use georepl::__private::counted;
use georepl::Absent;
use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressStyle};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::connection::{Connection, Response, with_connection};
use super::layout::table;
use super::{monitored, show};
use crate::cli::args::{DecommissionArgs, RecoveryCommand, Target};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::autorecovery::{
    ListedBookie, ListedLedger, RecoveryStatus, RepairReport, millis, options,
};
use crate::control::protocol::{Command, RecoveryRequest};
use crate::control::{ATTACH_TIMEOUT, Exit, Failure, say};
use crate::terminal::Bar;

pub(super) async fn run(command: RecoveryCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    let (on, request) = match command {
        RecoveryCommand::Run {
            on,
            once,
            check,
            repair_placement,
            http,
            http_token,
            http_cert,
            http_key,
            allow_plaintext,
            limits,
        } => {
            let request =
                RecoveryRequest::Run { once, check, repair_placement, limits: limits.into() };
            if let Some(address) = http {
                let identity = http_cert.zip(http_key);
                let http =
                    monitored::Http { address, token: http_token, identity, allow_plaintext };
                let run = monitored::run(&on.at.region, options(&request), http, interrupt);
                return Box::pin(run).await;
            }
            if once {
                return print(&on, request, interrupt, repaired).await;
            }
            return call(&on.at.region, request, interrupt).await.map(|_| Health::Healthy);
        }
        RecoveryCommand::List(on) => {
            return print(&on, RecoveryRequest::List, interrupt, ledgers).await;
        }
        RecoveryCommand::Status(on) => (on, RecoveryRequest::Status),
        RecoveryCommand::Enable(on) => (on, RecoveryRequest::Enable(true)),
        RecoveryCommand::Disable(on) => (on, RecoveryRequest::Enable(false)),
        RecoveryCommand::Delay { on, delay } => (on, RecoveryRequest::Delay { seconds: delay }),
        RecoveryCommand::Trigger { on, check } => (on, RecoveryRequest::Trigger { check }),
    };
    print(&on, request, interrupt, status).await
}

pub(super) async fn list_bookies(on: Target, interrupt: Interrupt) -> Result<Health, Failure> {
    print(&on, RecoveryRequest::Bookies, interrupt, bookies).await
}

pub(super) async fn decommission(
    args: DecommissionArgs,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let DecommissionArgs { on, bookie, dry_run, drain, yes, limits } = args;
    if !yes && !dry_run {
        let message = format!(
            "this moves every replica off bookie {bookie} and fences writers that keep using it; \
             pass --dry-run to see the ledgers, or --yes to confirm"
        );
        return Err(Failure::new(Exit::Refused, message));
    }
    // A directory's bookies are fixed; `bookie renew` replaces one.
    let delete_cookie = matches!(on.at.region, Location::Cluster(_));
    let request = RecoveryRequest::Decommission {
        bookie,
        dry_run,
        drain,
        delete_cookie,
        limits: limits.into(),
    };
    print(&on, request, interrupt, decommissioned).await.map_err(|failure| match failure.exit {
        // The usual remedy is to stop the bookie, which an embedded one does not allow.
        Exit::Refused if !delete_cookie => Failure::new(
            Exit::Refused,
            "the bookie is running, and you cannot stop it in a directory; to vacate its disk, use \
             georepl bookie move",
        ),
        _ => failure,
    })
}

async fn print<T: DeserializeOwned>(
    on: &Target,
    request: RecoveryRequest,
    interrupt: Interrupt,
    format: show::Format<T>,
) -> Result<Health, Failure> {
    show::print(&call(&on.at.region, request, interrupt).await?, &on.output, format)
}

async fn call(
    location: &Location,
    request: RecoveryRequest,
    interrupt: Interrupt,
) -> Result<Value, Failure> {
    let is_daemon = matches!(request, RecoveryRequest::Run { once: false, .. });
    let exchange = async |connection: &mut Connection| {
        if is_daemon {
            say(format_args!("running AutoRecovery on {location}; press Ctrl-C to stop"));
        }
        let style = ProgressStyle::with_template("{msg:6} {wide_bar} {pos} of {len} ledgers");
        let bar = ProgressBar::no_length().with_style(style.expect("the template is well formed"));
        let bar = Bar::show(bar);
        loop {
            match connection.next().await? {
                Response::Done(report) => return Ok(report),
                Response::Progress(progress) => {
                    bar.set_length(progress["of"].as_u64().unwrap_or(0));
                    bar.set_position(progress["done"].as_u64().unwrap_or(0));
                    bar.set_message(progress["phase"].as_str().unwrap_or_default().to_owned());
                }
                Response::Data(_) => return Err(Failure::failed("unexpected data frame")),
            }
        }
    };
    let command = Command::AutoRecovery(request);
    with_connection(location, Absent::Refuse, ATTACH_TIMEOUT, command, interrupt, exchange).await
}

fn status(out: &mut dyn Write, status: &RecoveryStatus) -> io::Result<Health> {
    let ago = |time| Duration::from_millis(millis(SystemTime::now()).saturating_sub(time));
    let checked = status.last_check.map(|time| format!("{} ago", HumanDuration(ago(time))));
    writeln!(out, "AutoRecovery is {}", if status.enabled { "enabled" } else { "disabled" })?;
    writeln!(out, "auditor: {}", status.auditor.as_deref().unwrap_or("none is running"))?;
    writeln!(out, "lost-bookie delay: {} s", status.lost_bookie_delay_seconds)?;
    writeln!(out, "ledgers: {} marked, {} locked by a worker", status.marked, status.locked)?;
    if status.markers_hidden {
        writeln!(
            out,
            "warning: more may be marked; permission denied for georepl's own markers, so check the login"
        )?;
    }
    writeln!(
        out,
        "last check of replicas: {}",
        checked.as_deref().unwrap_or("none, or one is due")
    )?;
    Ok(Health::Healthy)
}

fn ledgers(out: &mut dyn Write, ledgers: &Vec<ListedLedger>) -> io::Result<Health> {
    if ledgers.is_empty() {
        writeln!(out, "no ledger is known to be under-replicated")?;
        return Ok(Health::Healthy);
    }
    let mut table = table(&["ledger", "missing bookies", "next attempt", "reason"]);
    for ListedLedger { ledger, missing, detail, next_attempt, .. } in ledgers {
        let seconds =
            next_attempt.map(|next| next.saturating_sub(millis(SystemTime::now())).div_ceil(1000));
        let next = seconds.map_or_else(String::new, |seconds| format!("in {seconds} s"));
        table.add_row([ledger.to_string(), missing.join(", "), next, detail.clone()]);
    }
    writeln!(out, "{table}").map(|()| Health::Unhealthy)
}

fn bookies(out: &mut dyn Write, bookies: &Vec<ListedBookie>) -> io::Result<Health> {
    let mut table = table(&["bookie", "state", "ledgers"]);
    for ListedBookie { bookie, state, ledgers } in bookies {
        table.add_row([bookie, state, &ledgers.to_string()]);
    }
    writeln!(out, "{table}").map(|()| Health::Healthy)
}

fn repaired(out: &mut dyn Write, report: &RepairReport) -> io::Result<Health> {
    let (ledgers, bytes) = (report.repaired.len(), HumanBytes(report.bytes_copied));
    writeln!(out, "repaired {} and copied {bytes}", counted(ledgers, "ledger"))?;
    blocked(out, report)
}

fn decommissioned(out: &mut dyn Write, report: &RepairReport) -> io::Result<Health> {
    let (ledgers, bytes) = (report.repaired.len(), HumanBytes(report.bytes_copied));
    if report.dry_run {
        writeln!(
            out,
            "would move {} off the bookie; nothing was changed",
            counted(ledgers, "ledger")
        )?;
        return blocked(out, report);
    }
    writeln!(out, "moved {} off the bookie and copied {bytes}", counted(ledgers, "ledger"))?;
    if report.blocked.is_empty() {
        let cookie = if report.cookie_deleted { ", and its cookie is deleted" } else { "" };
        writeln!(out, "no ledger uses the bookie any more{cookie}")?;
    }
    blocked(out, report)
}

fn blocked(out: &mut dyn Write, report: &RepairReport) -> io::Result<Health> {
    if report.blocked.is_empty() {
        return Ok(Health::Healthy);
    }
    let mut table = table(&["blocked ledger", "reason"]);
    for blocked in &report.blocked {
        table.add_row([&blocked.ledger.to_string(), &blocked.detail]);
    }
    writeln!(out, "{table}").map(|()| Health::Unhealthy)
}
