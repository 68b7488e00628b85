//! Sends a command to the region's owner process, which may be this one, and prints the response.

mod autorecovery;
mod check;
mod connection;
mod consume;
mod cutover;
mod failover;
mod input;
mod layout;
mod ledger;
mod migrate;
mod monitored;
mod next;
mod progress_log;
mod publish;
mod rejoin;
mod reload;
mod relocate;
mod remote;
mod renew;
mod replicate;
mod serve;
mod show;
mod status;
mod totals;
mod verify;
mod view;
mod why;

use georepl::Absent;

use self::connection::{call, print_response};
use self::input::Input;
use super::args::{
    BookieCommand, Confirmation, OneTopic, Output, QuarantineCommand, QuarantinedEntry,
    RegionCommand, ReplicationArgs, TopicCommand, consent, until,
};
use super::exit::Health;
use super::interrupt::Interrupt;
use crate::control::Failure;
use crate::control::protocol::{Command, ConsumeRequest, Move, Settle};

pub(crate) async fn run(command: RegionCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    use RegionCommand as On;
    match command {
        On::Publish { at, topic, input, text, output } => {
            publish::run(&at.region, topic, Input::open(&input, text)?, &output, interrupt).await
        }
        On::Consume { at, topic, from, follow, count, output } => {
            let request = ConsumeRequest { topic, from, count, until: until(follow) };
            consume::run(&at.region, request, &output, interrupt).await
        }
        On::Serve { at, listen } => serve::run(&at.region, &listen, interrupt).await,
        On::Verify(args) => verify::run(args, interrupt).await,
        On::Replicate(args) => replicate::run(args, interrupt).await,
        On::Check(args) => check::run(args, interrupt).await,
        On::Cutover(args) => cutover::run(args, interrupt).await,
        On::Migrate(args) => Box::pin(migrate::run(args, interrupt)).await,
        On::Failover(args) => Box::pin(failover::run(args, interrupt)).await,
        On::Reload(args) => reload::run(args, interrupt).await,
        On::Status {
            at,
            watch,
            topics,
            matching,
            standby,
            remote_address,
            configured,
            verbose,
            output,
        } => {
            let standbys = standby.requests();
            let request = status::Request {
                location: at.region,
                remotes: standbys
                    .iter()
                    .map(|standby| standby.to.clone())
                    .chain(remote_address)
                    .collect(),
                standbys,
                configured,
                topics,
                globs: matching.globs(),
                is_verbose: verbose,
            };
            match watch {
                true => status::watch(&request, &output, interrupt).await,
                false => status::run(&request, &output, interrupt).await,
            }
        }
        On::Quorums { at, set, output } => {
            let absent = if set.is_some() { Absent::Create } else { Absent::Refuse };
            let report = call(&at.region, absent, Command::Quorums { set }, interrupt).await?;
            show::print(&report, &output, show::quorums)
        }
        On::Why(args) => why::run(args, interrupt).await,
        On::StatsInternal { at, topic: Some(topic), .. } => {
            let (command, json) = (Command::StatsInternal { topic }, Output { json: true });
            print_response(&at.region, command, &json, interrupt, show::stats).await
        }
        On::StatsInternal { at, topic: None, .. } => {
            let (command, json) = (Command::AllStatsInternal, Output { json: true });
            print_response(&at.region, command, &json, interrupt, show::all_stats).await
        }
        On::Ledger(command) => ledger::run(command, interrupt).await,
        On::Bookie(BookieCommand::Renew { at, bookie, yes, output }) => {
            renew::run(&at.region, bookie, consent(yes), &output).await
        }
        On::Bookie(BookieCommand::Move { at, bookie, to, output }) => {
            relocate::run(&at.region, bookie, to, &output).await
        }
        On::Bookie(BookieCommand::List(on)) => autorecovery::list_bookies(on, interrupt).await,
        On::Bookie(BookieCommand::Decommission(args)) => {
            autorecovery::decommission(args, interrupt).await
        }
        On::Autorecovery(command) => autorecovery::run(command, interrupt).await,
        On::Topic(command) => topic(command, interrupt).await,
        On::Quarantine(command) => quarantine(command, interrupt).await,
        On::Remote(command) => remote::run(command, interrupt).await,
        On::Pause(args) => remote::set_paused(args, true, interrupt).await,
        On::Resume(args) => remote::set_paused(args, false, interrupt).await,
        On::Resend { of, to, confirm } => remote::resend(of, to, &confirm, interrupt).await,
        On::Rejoin { of, to, map, confirm } => {
            rejoin::run(of, to, map.into(), &confirm, interrupt).await
        }
        On::Seek { of, to, confirm } => move_cursor(of, to, &confirm, interrupt).await,
        On::Skip { of, entries, confirm, .. } => {
            move_cursor(of, Move::Skip(entries.unwrap_or(0)), &confirm, interrupt).await
        }
        On::Clear { of, confirm } => move_cursor(of, Move::Clear, &confirm, interrupt).await,
    }
}

async fn move_cursor(
    ReplicationArgs { at, topic, remote, output }: ReplicationArgs,
    how: Move,
    confirm: &Confirmation,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let (run, consent) = (confirm.run(), confirm.consent());
    let command = Command::Move { topic, remote, how, run, consent };
    print_response(&at.region, command, &output, interrupt, show::moved).await
}

async fn topic(command: TopicCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    let (at, output, command) = match command {
        TopicCommand::List { at, matching, output } => {
            let command = Command::Topics.matching(matching.globs());
            return print_response(&at.region, command, &output, interrupt, show::topics).await;
        }
        TopicCommand::Retention {
            one: OneTopic { at, topic, output },
            time,
            size,
            default,
            confirm,
        } => {
            let (run, consent) = (confirm.run(), confirm.consent());
            let command = match default {
                true => Command::RemoveRetention { topic, run, consent },
                false => Command::Retention { topic, seconds: time, bytes: size, run, consent },
            };
            return print_response(&at.region, command, &output, interrupt, show::retained).await;
        }
        TopicCommand::Trim(OneTopic { at, topic, output }) => {
            (at, output, Command::TrimTopic { topic })
        }
        TopicCommand::Terminate { one: OneTopic { at, topic, output }, yes } => {
            (at, output, Command::TerminateTopic { topic, consent: consent(yes) })
        }
        TopicCommand::Delete { one: OneTopic { at, topic, output }, yes } => {
            (at, output, Command::DeleteTopic { topic, consent: consent(yes) })
        }
    };
    print_response(&at.region, command, &output, interrupt, show::changed).await
}

async fn quarantine(command: QuarantineCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    let (QuarantinedEntry { of, position, confirm }, how) = match command {
        QuarantineCommand::List(ReplicationArgs { at, topic, remote, output }) => {
            let command = Command::Quarantine { topic, remote };
            return print_response(&at.region, command, &output, interrupt, show::quarantine).await;
        }
        QuarantineCommand::Release(entry) => (entry, Settle::Release),
        QuarantineCommand::Discard(entry) => (entry, Settle::Discard),
    };
    let ReplicationArgs { at, topic, remote, output } = of;
    let (ledger, entry) = (position.ledger.get(), position.entry.get());
    let (run, consent) = (confirm.run(), confirm.consent());
    let command = Command::Settle { topic, remote, ledger, entry, how, run, consent };
    print_response(&at.region, command, &output, interrupt, show::settled).await
}
