//! Asks the process that holds a region, which may be this one, and shows what it answers.

mod check;
mod connection;
mod consume;
mod input;
mod ledger;
mod publish;
mod renew;
mod serve;
mod show;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use georepl::Absent;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cli::args::{
    BookieCommand, Lane, OneTopic, Output, Place, QuarantineCommand, RegionCommand, ReplicateArgs,
    Settled, TopicCommand, consent, until,
};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, Remote};
use crate::control::protocol::{self, Command, Move, Replicated, Replication, Settle, Until};
use crate::control::{ENDING, PATIENCE};
use crate::control::{Exit, Failure, say};
use connection::{Talk, ask};
use input::Input;

/// Carries a command out.
pub(crate) async fn run(command: RegionCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    use RegionCommand as On;
    match command {
        On::Publish { place, topic, input, text, output } => {
            publish::run(&place.region, topic, Input::open(&input, text)?, &output, interrupt).await
        }
        On::Consume { place, topic, from, follow, count, output } => {
            let command = Command::Consume { topic, from, count, until: until(follow) };
            consume::run(&place.region, command, &output, interrupt).await
        }
        On::Serve { place } => serve::run(&place.region, interrupt).await,
        On::Replicate(args) => replicate(args, interrupt).await,
        On::Check(args) => check::run(args, interrupt).await,
        On::Status { place, topics, output } => {
            status(&place.region, topics, &output, interrupt).await
        }
        On::Quorums { place, set, output } => {
            let absent = if set.is_some() { Absent::Create } else { Absent::Refuse };
            let talk = async |talk: &mut Talk| talk.report().await;
            let command = Command::Quorums { set };
            let report = ask(&place.region, absent, PATIENCE, command, interrupt, talk).await?;
            shown(&report, &output, show::quorums)
        }
        On::Why { place, topics, output } => {
            tell(&place.region, Command::Why { topics }, &output, interrupt, show::why).await
        }
        On::StatsInternal { place, topic, mut output } => {
            // It has no other form.
            output.json = true;
            match topic {
                Some(topic) => {
                    let command = Command::StatsInternal { topic };
                    tell(&place.region, command, &output, interrupt, show::internal).await
                }
                None => {
                    let command = Command::AllStatsInternal;
                    tell(&place.region, command, &output, interrupt, show::all_internal).await
                }
            }
        }
        On::Ledger(command) => ledger::run(command, interrupt).await,
        On::Bookie(BookieCommand::Renew { place, bookie, yes, output }) => {
            renew::run(&place.region, bookie, consent(yes), &output).await
        }
        On::Topic(command) => on_topic(command, interrupt).await,
        On::Quarantine(command) => quarantine(command, interrupt).await,
        On::Seek { place, topic, remote, to, rule, output } => {
            let how = Move::Seek(to);
            let (run, consent) = (rule.run(), rule.consent());
            let command = Command::Move { topic, remote, how, run, consent };
            tell(&place.region, command, &output, interrupt, show::moved).await
        }
        On::Skip { place, topic, remote, entries, rule, output } => {
            let how = Move::Skip(entries);
            let (run, consent) = (rule.run(), rule.consent());
            let command = Command::Move { topic, remote, how, run, consent };
            tell(&place.region, command, &output, interrupt, show::moved).await
        }
        On::Clear { place, topic, remote, rule, output } => {
            let (run, consent) = (rule.run(), rule.consent());
            let command = Command::Move { topic, remote, how: Move::Clear, run, consent };
            tell(&place.region, command, &output, interrupt, show::moved).await
        }
    }
}

async fn replicate(args: ReplicateArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let ReplicateArgs { from, to, topics, follow, quarantine_after, rate, create_topics, output } =
        args;
    if create_topics && !matches!(&to, Remote::Pulsar(address) if address.has_admin()) {
        let message = "--create-topics needs an address of Pulsar with ?admin=http://host:8080";
        return Err(Failure::new(Exit::Usage, message));
    }
    // The process that does it may be elsewhere.
    let (to, until) = (to.absolute(), until(follow));
    let command = Command::Replicate(Replication {
        to,
        topics,
        until,
        quarantine_after,
        rate,
        create_topics,
    });
    let mut patience = PATIENCE;
    // By holders that have ended.
    let mut earlier: Option<Replicated> = None;
    let mut stuck = BTreeMap::new();
    let (report, cut_short) = loop {
        let (mut taken, mut how_far) = (false, Value::Null);
        let talk = async |talk: &mut Talk| {
            taken = true;
            let note = |told| {
                say_what_is_stuck(&told, &mut stuck);
                how_far = told;
            };
            let report = talk.report_after(note).await?;
            Ok((report, talk.is_interrupted()))
        };
        let (asked, interrupt) = (command.clone(), interrupt.clone());
        let asked = ask(&from, Absent::Refuse, patience, asked, interrupt, talk).await;
        match asked {
            // It goes on where it was, in this process or whichever holds the region next.
            Err(failure) if failure.exit == Exit::Ended => {}
            // What was under way when a holder was killed is settled by the next session. Who does not follow is told, or
            // holders that are killed one after the other would keep it for ever.
            Err(failure) if failure.exit == Exit::Gone && taken && until == Until::Told => {
                say(format_args!(
                    "{failure}; the replication goes on with whoever holds it next, or here"
                ));
            }
            result => break result?,
        }
        patience = ENDING;
        if let Ok(mut part) = Replicated::deserialize(how_far) {
            earlier.iter().for_each(|earlier| part.count(earlier));
            earlier = Some(part);
        }
    };
    let report = whole(report, earlier)?;
    let found = shown(&report, &output, show::replicated)?;
    // Whoever follows has no end to miss.
    if !cut_short || until == Until::Told {
        return Ok(found);
    }
    let Replicated { topics, .. } = Replicated::deserialize(&report).map_err(Failure::failed)?;
    match interrupted(topics.iter().map(|lane| lane.backlog).sum()) {
        Health::Healthy => Ok(found),
        Health::Unhealthy => Ok(Health::Unhealthy),
    }
}

/// A log has no line of progress. It gets one line for each time that a topic stands still: `said` has how far each had come.
fn say_what_is_stuck(how_far: &Value, said: &mut BTreeMap<String, u64>) {
    let lanes = how_far["topics"].as_array().into_iter().flatten();
    let lanes = lanes.filter(|lane| lane["retrying"] == true && !io::stderr().is_terminal());
    for lane in lanes.flat_map(protocol::Lane::deserialize) {
        if said.insert(lane.topic.clone(), lane.published) != Some(lane.published) {
            say(format_args!("{}: {}", lane.topic, lane.why));
        }
    }
}

/// A report on the whole command, of which some was done by holders that have ended.
fn whole(report: Value, earlier: Option<Replicated>) -> Result<Value, Failure> {
    let Some(earlier) = earlier else { return Ok(report) };
    let mut whole = Replicated::deserialize(report).map_err(Failure::failed)?;
    whole.count(&earlier);
    serde_json::to_value(whole).map_err(Failure::failed)
}

async fn status(
    location: &Location,
    topics: Vec<String>,
    output: &Output,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let talk = async |talk: &mut Talk| talk.report().await;
    let command = Command::Status { topics };
    let mut report = ask(location, Absent::Refuse, PATIENCE, command, interrupt, talk).await?;
    // This one holds it only to look, and is gone when anybody reads that.
    if report["process"] == std::process::id() {
        report["process"] = Value::Null;
    }
    shown(&report, output, show::status)
}

/// How a command went that was interrupted with so many entries left, in words if there are any.
fn interrupted(left: u64) -> Health {
    if left == 0 {
        return Health::Healthy;
    }
    say(format_args!("interrupted: {left} entries are left"));
    Health::Unhealthy
}

async fn on_topic(command: TopicCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    let (Place { region }, output, command) = match command {
        TopicCommand::List { place, output } => {
            let show = |out: &mut dyn io::Write, topics: &Vec<String>| show::topics(out, topics);
            return tell(&place.region, Command::Topics, &output, interrupt, show).await;
        }
        TopicCommand::Trim(one) => (one.place, one.output, Command::TrimTopic { topic: one.topic }),
        TopicCommand::Retention { one, time, size, rule } => {
            let OneTopic { place, topic, output } = one;
            let (run, consent) = (rule.run(), rule.consent());
            let command = Command::Retention { topic, seconds: time, bytes: size, run, consent };
            return tell(&place.region, command, &output, interrupt, show::retained).await;
        }
        TopicCommand::Terminate(ended) => {
            let (consent, one) = (ended.consent(), ended.one);
            (one.place, one.output, Command::TerminateTopic { topic: one.topic, consent })
        }
        TopicCommand::Delete(ended) => {
            let (consent, one) = (ended.consent(), ended.one);
            (one.place, one.output, Command::DeleteTopic { topic: one.topic, consent })
        }
    };
    tell(&region, command, &output, interrupt, show::changed).await
}

async fn quarantine(command: QuarantineCommand, interrupt: Interrupt) -> Result<Health, Failure> {
    let (settled, how) = match command {
        QuarantineCommand::List(Lane { place, topic, remote, output }) => {
            let command = Command::Quarantine { topic, remote };
            let show = |out: &mut dyn io::Write, entries: &Vec<_>| show::quarantine(out, entries);
            return tell(&place.region, command, &output, interrupt, show).await;
        }
        QuarantineCommand::Release(settled) => (settled, Settle::Release),
        QuarantineCommand::Discard(settled) => (settled, Settle::Discard),
    };
    let Settled { lane: Lane { place, topic, remote, output }, position, rule } = settled;
    let (ledger, entry) = (position.ledger.get(), position.entry.get());
    let (run, consent) = (rule.run(), rule.consent());
    let command = Command::Settle { topic, remote, ledger, entry, how, run, consent };
    tell(&place.region, command, &output, interrupt, show::settled).await
}

/// Carries out a command that answers with one report, and shows it.
async fn tell<T: DeserializeOwned>(
    location: &Location,
    command: Command,
    output: &Output,
    interrupt: Interrupt,
    show: fn(&mut dyn io::Write, &T) -> io::Result<Health>,
) -> Result<Health, Failure> {
    let talk = async |talk: &mut Talk| talk.report().await;
    let report = ask(location, Absent::Refuse, PATIENCE, command, interrupt, talk).await?;
    shown(&report, output, show)
}

/// Prints a report.
fn shown<T: DeserializeOwned>(
    report: &Value,
    output: &Output,
    show: fn(&mut dyn io::Write, &T) -> io::Result<Health>,
) -> Result<Health, Failure> {
    let known: T = T::deserialize(report).map_err(|error| {
        Failure::failed(format!(
            "the answer is not understood: {error}; it came from another version"
        ))
    })?;
    let mut text = Vec::new();
    let found = show(&mut text, &known).expect("memory takes any text");
    if output.json {
        text = serde_json::to_vec_pretty(report).expect("it was JSON");
        text.push(b'\n');
    }
    match print(&text) {
        Ok(()) => Ok(found),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(found),
        Err(error) => Err(Failure::failed(format!("the answer could not be written: {error}"))),
    }
}

fn print(text: &[u8]) -> io::Result<()> {
    use io::Write;
    let mut out = io::stdout().lock();
    out.write_all(text)?;
    out.flush()
}
