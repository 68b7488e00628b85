//! The command line: parses the arguments, runs the command, and sets the exit code.

mod args;
mod client;
#[expect(clippy::result_large_err, reason = "the first error ends the demo")]
mod demo;
mod exit;
mod interrupt;
mod manual;
mod run;

use std::ffi::OsString;
use std::panic::Location;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::cli::args::{Cli, Command, RegionCommand};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::{Failure, say, say_error};
use crate::log_repeats::{self, Repeats};

pub(crate) async fn run() -> ExitCode {
    let definition = args::command();
    let args = match args::expand(&definition, std::env::args_os().collect()) {
        Ok(args) => args,
        Err(error) => {
            say_error(error);
            return ExitCode::from(2);
        }
    };
    let Cli { command } =
        match definition.try_get_matches_from(args).and_then(|it| Cli::from_arg_matches(&it)) {
            Ok(cli) => cli,
            Err(error) => return refuse(&error),
        };
    let is_service = matches!(
        command,
        Command::Run(_)
            | Command::OnRegion(RegionCommand::Serve { .. } | RegionCommand::Autorecovery(_))
    );
    if is_service {
        crate::open_files::raise_limit();
    }
    // The daemon configures its own log. Other commands log little unless RUST_LOG is set.
    if !matches!(command, Command::Run(_)) {
        let default = match &command {
            Command::OnRegion(RegionCommand::Serve { .. }) => "georepl=warn",
            Command::OnRegion(RegionCommand::Replicate(args)) if args.follow => {
                "georepl::manager::losses=warn,georepl::manager::notices=warn,\
                 georepl_replicator::pulsar::failover=warn,\
                 georepl_replicator::pulsar::source::bookies=warn"
            }
            // The cut-over's report has the notices about policies.
            Command::OnRegion(RegionCommand::Migrate(_)) => {
                "georepl::manager::losses=warn,georepl_replicator::pulsar::source::bookies=warn"
            }
            Command::OnRegion(RegionCommand::Replicate(_)) => {
                "georepl::manager::notices::backup=warn,\
                 georepl_replicator::pulsar::source::bookies=warn"
            }
            Command::OnRegion(RegionCommand::Verify(_) | RegionCommand::Cutover(_)) => {
                "georepl_replicator::pulsar::source::bookies=warn"
            }
            _ => "off",
        };
        let default = format!("{default},georepl::source::notices=warn,{}", log_repeats::DIRECTIVE);
        let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
        let log =
            tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| crate::terminal::Log);
        // A short command could exit before the summary of its repeats.
        let follows =
            matches!(&command, Command::OnRegion(RegionCommand::Replicate(args)) if args.follow);
        let repeats = (is_service || follows).then(Repeats::start);
        // Reporting a failed write would panic if standard error is closed.
        log.log_internal_errors(false).finish().with(repeats).init();
    }
    report_panics_once();
    let (message, code) = match command {
        Command::Demo(args) => match demo::run(&args).await {
            Ok(demo::Verdict::Passed) => return ExitCode::SUCCESS,
            Ok(demo::Verdict::Failed) => return ExitCode::FAILURE,
            Err(error) => (error.to_string(), error.exit_code()),
        },
        Command::Run(args) => match run::run(&args).await {
            Ok(()) => return ExitCode::SUCCESS,
            Err(failure) => (failure.message, exit::code(failure.exit)),
        },
        Command::Completions { shell } => match manual::completions(shell) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => (format!("cannot write the completions: {error}"), 1),
        },
        Command::Man { directory } => match manual::pages(&directory) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => (format!("cannot write to {}: {error}", directory.display()), 1),
        },
        Command::OnRegion(command) => match on_region(command).await {
            Ok(Health::Healthy) => return ExitCode::SUCCESS,
            Ok(Health::Unhealthy) => return ExitCode::FAILURE,
            Err(failure) => (failure.message, exit::code(failure.exit)),
        },
    };
    say_error(message);
    ExitCode::from(code)
}

/// redb panics on a damaged file. The code that opens it catches the panic and reports an error, so
/// that panic goes only to the log.
fn report_panics_once() {
    let shown = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let in_database = |at: &Location<'_>| at.file().contains("/redb-");
        match panic.location().is_some_and(in_database) {
            true => tracing::error!("{panic}"),
            false => shown(panic),
        }
    }));
}

async fn on_region(command: RegionCommand) -> Result<Health, Failure> {
    let interrupt = Interrupt::listen();
    let interrupt = interrupt
        .map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}")))?;
    Box::pin(client::run(command, interrupt)).await
}

/// Prints the help or the version, or a one-line usage error.
fn refuse(error: &clap::Error) -> ExitCode {
    use clap::error::{ContextKind, ContextValue, ErrorKind};
    match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => error.exit(),
        _ => {}
    }
    let mut text = error.to_string();
    // A rejected address may contain a literal secret, so its options are not echoed.
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
        && let Some((address, _)) = value.split_once(['?', '&'])
    {
        text = text.replace(value, &format!("{address}…"));
    }
    let what = in_one_line(&text);
    let command = subcommand_path(std::env::args_os().skip(1));
    say(format_args!("{what}; see {command} --help"));
    ExitCode::from(2)
}

/// clap's error and tips, without the usage.
fn in_one_line(text: &str) -> String {
    let text = text.strip_prefix("error: ").unwrap_or(text);
    let ends = ["\nUsage:", "\nFor more information"];
    let end = ends.iter().filter_map(|end| text.find(end)).min().unwrap_or(text.len());
    let parts = text[..end].split("\n\n");
    let parts = parts.map(|part| part.split_whitespace().collect::<Vec<_>>().join(" "));
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}

/// The deepest subcommand that the arguments name.
fn subcommand_path(args: impl Iterator<Item = OsString>) -> String {
    let (mut command, mut path) = (Cli::command(), "georepl".to_owned());
    for arg in args {
        let Some(next) = command.find_subcommand(&arg) else { break };
        path = format!("{path} {}", next.get_name());
        command = next.clone();
    }
    path
}
