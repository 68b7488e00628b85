//! The `autorecovery` commands and `bookie decommission`.

use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};

use clap::{Args, Subcommand};

use super::common::Output;
use super::ledger::LedgerRegionArg;
use super::topic::scaled;
use crate::config::Reference;
use crate::config::file::{ByteRate, FromText};
use crate::control::protocol::Bound;
use crate::control::protocol::RepairLimits;

#[derive(Subcommand)]
pub(crate) enum RecoveryCommand {
    /// Find under-replicated ledgers and restore their replicas, until interrupted.
    ///
    /// On a BookKeeper cluster this replaces the Java AutoRecovery daemon or runs beside it. A
    /// directory that `georepl serve` owns already repairs itself.
    #[command(after_help = "\
Examples:
  RUST_LOG=info georepl autorecovery run --metadata zk://zk1:2181/ledgers --rate 50MiB
  georepl autorecovery run --metadata zk://zk1:2181/ledgers --http 127.0.0.1:7680
  georepl autorecovery run --metadata zk://zk1:2181/ledgers --http 0.0.0.0:7680 --http-token file:token \\
      --http-cert file:cert.pem --http-key file:key.pem
  georepl autorecovery run --region data/west --once --check")]
    Run {
        #[command(flatten)]
        on: Target,
        /// Audit and repair once, without the lost-bookie delay. Exits with 1 if any ledger remains
        /// under-replicated
        #[arg(long)]
        once: bool,
        /// Read every entry of every replica to find corruption: now with --once, otherwise weekly
        #[arg(long)]
        check: bool,
        /// Also move replicas of ledgers that violate the rack-aware placement policy
        #[arg(long)]
        repair_placement: bool,
        /// Serve /metrics, /healthz and /readyz on this IP address and port
        #[arg(long, value_name = "ADDR", value_parser = SocketAddr::from_text, conflicts_with = "once")]
        http: Option<SocketAddr>,
        /// The bearer token for /metrics, as file:PATH or env:NAME. Required beyond loopback
        #[arg(long, value_name = "SECRET", requires = "http")]
        http_token: Option<Reference>,
        /// The HTTP server's certificate (PEM), as file:PATH or env:NAME. Enables TLS
        #[arg(long, value_name = "SECRET", requires_all = ["http", "http_key"])]
        http_cert: Option<Reference>,
        /// Its private key (PEM)
        #[arg(long, value_name = "SECRET", requires = "http_cert")]
        http_key: Option<String>,
        /// Serve HTTP beyond loopback without TLS. The token then crosses the network in clear text
        #[arg(long, requires = "http", conflicts_with = "http_cert")]
        allow_plaintext: bool,
        #[command(flatten)]
        limits: LimitArgs,
    },
    /// Show the settings, the elected auditor and the number of marked ledgers.
    #[command(
        after_help = "Examples:\n  georepl autorecovery status --metadata zk://zk1:2181/ledgers"
    )]
    Status(Target),
    /// List under-replicated ledgers and why they are waiting. Exits with 1 if there are any.
    #[command(after_help = "Examples:\n  georepl autorecovery list --region data/west --json")]
    List(Target),
    /// Let all auditors and workers continue.
    #[command(
        after_help = "Examples:\n  georepl autorecovery enable --metadata zk://zk1:2181/ledgers"
    )]
    Enable(Target),
    /// Pause all auditors and workers, for example during maintenance.
    #[command(
        after_help = "Examples:\n  georepl autorecovery disable --metadata zk://zk1:2181/ledgers"
    )]
    Disable(Target),
    /// Set how long one bookie may be absent before its ledgers are repaired.
    #[command(
        after_help = "Examples:\n  georepl autorecovery delay --metadata zk://zk1:2181/ledgers 10m"
    )]
    Delay {
        #[command(flatten)]
        on: Target,
        /// The delay, such as 0, 90s or 10m
        #[arg(value_parser = seconds)]
        delay: u64,
    },
    /// Make the running auditor audit now, and the workers retry their blocked ledgers.
    #[command(
        after_help = "Examples:\n  georepl autorecovery trigger --metadata zk://zk1:2181/ledgers"
    )]
    Trigger {
        #[command(flatten)]
        on: Target,
        /// Also start the periodic check of replicas
        #[arg(long)]
        check: bool,
    },
}

#[derive(Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) at: LedgerRegionArg,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args)]
pub(crate) struct DecommissionArgs {
    #[command(flatten)]
    pub(crate) on: Target,
    /// Bookie ID, as georepl bookie list shows it
    pub(crate) bookie: String,
    /// Show what would happen, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Copy from the bookie while it runs read-only, which also saves ledgers with one replica
    #[arg(long)]
    pub(crate) drain: bool,
    /// Confirm; writers that keep using the bookie are fenced
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) limits: LimitArgs,
}

#[derive(Args)]
pub(crate) struct LimitArgs {
    /// Bytes to read per second, such as 50MiB [default: no limit]
    #[arg(long, value_name = "BYTES", value_parser = rate)]
    rate: Option<NonZeroU64>,
    /// Ledgers to repair at once
    #[arg(long, value_name = "LEDGERS", default_value = "16")]
    concurrency: NonZeroUsize,
    /// How long a writer gets to replace a lost bookie before it is fenced
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds)]
    grace: u64,
}

impl From<LimitArgs> for RepairLimits {
    fn from(LimitArgs { rate, concurrency, grace }: LimitArgs) -> Self {
        Self { bytes_per_second: rate, concurrency, grace_seconds: grace }
    }
}

fn seconds(text: &str) -> Result<u64, &'static str> {
    let units = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];
    match scaled(text, &units).and_then(Bound::limit) {
        // BookKeeper stores the delay as a 32-bit integer.
        Some(seconds) if i32::try_from(seconds).is_ok() => Ok(seconds),
        None if text == "0" => Ok(0),
        _ => Err("expected 0, or a number with s, m, h or d, such as 10m, below 68 years"),
    }
}

fn rate(text: &str) -> Result<NonZeroU64, String> {
    ByteRate::from_text(text).map(|it| it.0)
}
