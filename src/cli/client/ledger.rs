//! The commands on ledgers.

use georepl::Absent;
use serde::Deserialize;

use super::connection::{Talk, ask};
use super::input::Input;
use super::{Health, consume, publish, show, shown, tell};
use crate::cli::args::{LedgerCommand, Output, consent};
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::PATIENCE;
use crate::control::protocol::{Command, LedgerCheck, OnLedgers};
use crate::control::{Exit, Failure, say};

pub(super) async fn run(command: LedgerCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    match command {
        LedgerCommand::List { place, output } => {
            let command = Command::Ledger(OnLedgers::List);
            tell(&place.region, command, &output, interrupt, show::ledgers).await
        }
        LedgerCommand::Show { place, ledger, output } => {
            let command = Command::Ledger(OnLedgers::Record { ledger });
            tell(&place.region, command, &output, interrupt, show::ledger).await
        }
        LedgerCommand::Read { place, ledger, first, last, form, password, output } => {
            let password = password.fetch_verbatim()?;
            let command = OnLedgers::Entries { ledger, first, last, password };
            let command = Command::Ledger(command);
            consume::run_stored(&place.region, command, form, &output, interrupt).await
        }
        LedgerCommand::Write { place, input, text, quorums, digest, password, output } => {
            let command = OnLedgers::Write { quorums, digest, password: password.fetch()? };
            let command = Command::Ledger(command);
            publish::run_once(
                &place.region,
                command,
                Input::open(&input, text)?,
                &output,
                interrupt,
            )
            .await
        }
        LedgerCommand::Check { place, ledgers, output } => {
            check(&place.region, ledgers, &output, interrupt).await
        }
        LedgerCommand::Recover { place, ledger, assume_intact: intact, yes, password, output } => {
            if !intact.is_empty() && matches!(place.region, Location::Directory(_)) {
                let message = "--assume-intact applies only to BookKeeper clusters; \
                               a renewed bookie in a directory is always empty";
                return Err(Failure::new(Exit::Usage, message));
            }
            let (password, consent) = (password.fetch_verbatim()?, consent(yes));
            let command = Command::Ledger(OnLedgers::Recover { ledger, password, intact, consent });
            tell(&place.region, command, &output, interrupt, show::recovered).await
        }
        LedgerCommand::Delete { place, ledger, yes, output } => {
            let command = Command::Ledger(OnLedgers::Delete { ledger, consent: consent(yes) });
            tell(&place.region, command, &output, interrupt, show::deleted).await
        }
    }
}

async fn check(
    location: &Location,
    ledgers: Vec<u64>,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let talk = async |talk: &mut Talk| Ok((talk.report().await?, talk.is_interrupted()));
    let command = Command::Ledger(OnLedgers::Check { ledgers });
    let asked = ask(location, Absent::Refuse, PATIENCE, command, interrupt, talk);
    let (report, interrupted) = asked.await?;
    let found = shown(&report, output, show::checks)?;
    if !interrupted {
        return Ok(found);
    }
    let ledgers = Vec::<LedgerCheck>::deserialize(&report).map_or(0, |checked| checked.len());
    say(format_args!("interrupted after {ledgers} ledgers; others were not checked"));
    Ok(Health::Unhealthy)
}
