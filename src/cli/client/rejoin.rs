//! The client of `rejoin`.

use std::io::{self, Write};

use georepl::__private::{Finding, counted};
use georepl::admin::{Rejoin, RejoinedTopic};

use super::connection::print_response;
use super::remote::{by_topic, failures};
use super::view::View;
use crate::cli::args::{Confirmation, PauseArgs};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Remote, Renames};
use crate::control::Failure;
use crate::control::protocol::Command;

pub(super) async fn run(
    PauseArgs { at, topics, matching, remote, output }: PauseArgs,
    to: Option<Remote>,
    map: Renames,
    confirm: &Confirmation,
    interrupt: Interrupt,
) -> Result<Health, Failure> {
    let (to, run, consent) = (to.map(Remote::absolute), confirm.run(), confirm.consent());
    let command =
        Command::Rejoin { remote, to, map, topics, run, consent }.matching(matching.globs());
    print_response(&at.region, command, &output, interrupt, print).await
}

fn print(out: &mut dyn Write, report: &Rejoin) -> io::Result<Health> {
    let Rejoin {
        remote,
        done,
        changed,
        unchanged,
        only_at_remote,
        recreated,
        failed,
        unselected,
        ..
    } = report;
    let will = if *done { "will" } else { "would" };
    let sum = |count: fn(&RejoinedTopic) -> u64| changed.iter().map(count).sum::<u64>();
    if !changed.is_empty() {
        let topics = counted(changed.len(), "topic");
        writeln!(out, "{topics} {will} continue after the last entry that {remote} has")?;
        let only_there = counted(sum(|topic| topic.only_at_remote), "entry");
        writeln!(out, "the source has lost {only_there} that {remote} keeps")?;
        let lost = counted(sum(|topic| topic.lost), "entry");
        writeln!(out, "{lost} of the source {will} never reach {remote}")?;
    }
    if !unchanged.is_empty() {
        writeln!(out, "no change is needed for {}", counted(unchanged.len(), "topic"))?;
    }
    let mut findings = Vec::from_iter(changed.iter().flat_map(|topic| costs(topic, remote)));
    findings.extend(recreated.iter().map(|(topic, entries)| {
        let entries = counted(*entries, "earlier entry");
        let detail = format!("the topic was created again, and only {remote} has its {entries}");
        Finding::new("recreated", detail).variant(topic).topic(&**topic)
    }));
    let lacking =
        format!("only {remote} has the topic; it {will} continue when it is created again");
    let of_topic = |topic: &String| Finding::new("only-at-remote", &lacking).topic(&**topic);
    findings.extend(only_at_remote.iter().flatten().map(of_topic));
    if findings.is_empty() && changed.is_empty() && unchanged.is_empty() && failed.is_empty() {
        writeln!(out, "no selected topic is replicated to {remote}")?;
    }
    View::new(None, false).findings(out, "", &findings)?;
    by_topic(out, "not selected", unselected)?;
    let health = failures(out, "not changed", failed)?;
    if only_at_remote.is_none() {
        writeln!(
            out,
            "{remote} cannot list its topics, so a topic that is newer than the backup may block when it is \
             created again; run this again then"
        )?;
        return Ok(Health::Unhealthy);
    }
    Ok(health)
}

/// Each has its own figures, so that no two topics share a line.
fn costs(found: &RejoinedTopic, remote: &str) -> Vec<Finding> {
    let hole = found.first_lost.map(|first| {
        let lost = counted(found.lost, "entry");
        format!(
            "keeps a hole of {lost} at {remote}, from {first} on; they were skipped, expired, quarantined \
             or left out by a late start after the backup, and georepl seek can send them with all later ones"
        )
    });
    let repeats = (found.may_repeat > 0)
        .then(|| format!("{remote} may get up to {} twice", counted(found.may_repeat, "entry")));
    let finding = |detail| Finding::new("cost", detail).variant(&found.topic).topic(&*found.topic);
    hole.into_iter().chain(repeats).map(finding).collect()
}
