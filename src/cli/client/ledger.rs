//! The `ledger` commands.

use georepl::__private::counted;
use georepl::Absent;
use georepl::admin::LedgerCheck;
use serde::Deserialize;

use super::connection::{Connection, print_response, with_connection};
use super::input::Input;
use super::{consume, publish, show};
use crate::cli::args::{LedgerCommand, Output, consent};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::ATTACH_TIMEOUT;
use crate::control::protocol::{Command, LedgerRequest};
use crate::control::{Failure, say};

pub(super) async fn run(command: LedgerCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    match command {
        LedgerCommand::List { at, output } => {
            let command = Command::Ledger(LedgerRequest::List);
            print_response(&at.region, command, &output, interrupt, show::ledgers).await
        }
        LedgerCommand::Show { at, ledger, output } => {
            let command = Command::Ledger(LedgerRequest::Metadata { ledger });
            print_response(&at.region, command, &output, interrupt, show::ledger).await
        }
        LedgerCommand::Read { at, ledger, first, last, form, password, output } => {
            let password = password.fetch_verbatim()?;
            let command = LedgerRequest::Entries { ledger, first, last, password };
            let command = Command::Ledger(command);
            consume::run_stored(&at.region, command, form, &output, interrupt).await
        }
        LedgerCommand::Write { at, input, text, quorums, digest, password, output } => {
            let password = password.fetch()?;
            if let (Some(_), Location::Cluster(cluster)) = (&password, &at.region) {
                cluster.check_password_transport()?;
            }
            let command = LedgerRequest::Write { quorums, digest: digest.into(), password };
            let command = Command::Ledger(command);
            publish::run_once(&at.region, command, Input::open(&input, text)?, &output, interrupt)
                .await
        }
        LedgerCommand::Check { at, ledgers, output } => {
            check(&at.region, ledgers, &output, interrupt).await
        }
        LedgerCommand::Recover { at, ledger, assume_intact: intact, yes, password, output } => {
            let (password, consent) = (password.fetch_verbatim()?, consent(yes));
            let command =
                Command::Ledger(LedgerRequest::Recover { ledger, password, intact, consent });
            print_response(&at.region, command, &output, interrupt, show::recovered).await
        }
        LedgerCommand::Delete { at, ledger, yes, output } => {
            let command = Command::Ledger(LedgerRequest::Delete { ledger, consent: consent(yes) });
            print_response(&at.region, command, &output, interrupt, show::deleted).await
        }
    }
}

async fn check(
    location: &Location,
    ledgers: Vec<u64>,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let exchange = async |connection: &mut Connection| {
        Ok((connection.report().await?, connection.is_interrupted()))
    };
    let command = Command::Ledger(LedgerRequest::Check { ledgers });
    let outcome =
        with_connection(location, Absent::Refuse, ATTACH_TIMEOUT, command, interrupt, exchange);
    let (report, interrupted) = outcome.await?;
    let health = show::print(&report, output, show::checks)?;
    if !interrupted {
        return Ok(health);
    }
    let ledgers = Vec::<LedgerCheck>::deserialize(&report).map_or(0, |checked| checked.len());
    say(format_args!("interrupted after {}; others were not checked", counted(ledgers, "ledger")));
    Ok(Health::Unhealthy)
}
