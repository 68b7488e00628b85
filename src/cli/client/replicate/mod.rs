//! The client of `replicate`. It resumes with the next owner when the source's owner exits.

pub(super) mod log;
mod text;

use std::time::SystemTime;

use georepl::Absent;
use georepl::manager::Progress;
use serde::Deserialize;
use serde_json::Value;

use self::log::FindingLog;
use super::connection::{Connection, with_connection};
use super::progress_log::ProgressLog;
use super::show;
use super::view::View;
use crate::cli::args::{Output, ReplicateArgs, until};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::config::plan::Invalid;
use crate::control::protocol::{
    Command, InitialPosition, ReplicateRequest, ReplicateSettings, Replicated,
};
use crate::control::{ATTACH_TIMEOUT, Exit, Failure, HANDOVER_TIMEOUT, say};

/// The source, and the valid request for its owner.
fn request(args: ReplicateArgs) -> Result<(Location, ReplicateRequest), Failure> {
    let ReplicateArgs { to, topics, quarantine_after, rate, .. } = args;
    let from = args.bookies.apply(args.from, args.shard)?;
    // The owner process has another working directory.
    let (to, until, settings) =
        (to.absolute(), until(args.follow), ReplicateSettings::from(*args.settings));
    let create_topics = args.create_topics || (settings.restore && to.has_admin());
    let request =
        ReplicateRequest { to, topics, until, quarantine_after, rate, create_topics, settings };
    let invalid =
        |Invalid { field, why }| Failure::new(Exit::Usage, format!("{}: {why}", field.flag()));
    request.plan().validate(&from).map_err(invalid)?;
    Ok((from, request))
}

pub(super) async fn run(args: ReplicateArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let ReplicateArgs { follow, shard, verbose, .. } = args;
    let output = Output { json: args.output.json };
    let (from, mut request) = request(args)?;
    let started = SystemTime::now();
    let has_several = request.topics.len() > 1 || !request.settings.patterns.is_empty();
    let mut logged = FindingLog::new(follow, has_several);
    let mut timeout = ATTACH_TIMEOUT;
    let mut log = ProgressLog::default();
    let (named, globs) = (request.topics.clone(), request.settings.patterns.clone());
    let view_of = |report: &Replicated| match View::new(Some(&from), verbose) {
        // The same arguments also select the other shards' topics.
        view if shard.is_some() => view,
        view => view.selected(&named, &globs, report.topics.iter().map(|it| &it.topic)),
    };
    // What earlier owners have replicated.
    let mut earlier: Option<Replicated> = None;
    let (mut report, interrupted) = loop {
        let (mut accepted, mut latest, mut is_interrupted) = (false, Value::Null, false);
        let exchange = async |connection: &mut Connection| {
            accepted = true;
            let on_progress = |progress: Value| {
                let warnings = progress["warnings"].as_array().into_iter().flatten();
                warnings
                    .filter_map(Value::as_str)
                    .for_each(|it| say(format_args!("warning: {it}")));
                if let Ok(part) = Replicated::deserialize(&progress) {
                    logged.update(&part.topics, view_of(&part).scope());
                    if let Some(topics) = progress["topics"].as_array()
                        && (follow || logged.is_throttled())
                    {
                        let Replicated { from, to, .. } = part;
                        log.update(format!(
                            "replicating from {from} to {to}, {}",
                            show::totals(topics)
                        ));
                    }
                }
                latest = progress;
            };
            let report = connection.report_with(on_progress).await;
            is_interrupted = connection.is_interrupted();
            Ok((report?, is_interrupted))
        };
        let (command, interrupt) = (Command::Replicate(request.clone()), interrupt.clone());
        match with_connection(&from, Absent::Refuse, timeout, command, interrupt, exchange).await {
            Err(failure) if failure.exit == Exit::Ended => {}
            // The signal came while it was resuming, so the earlier owners' report is the last.
            // Any other failure, as of the close, must not become a normal end.
            Err(failure)
                if follow && is_interrupted && earlier.is_some() && failure.is_interruption =>
            {
                break (serde_json::to_value(earlier.take()).map_err(Failure::failed)?, true);
            }
            // Only `--follow` outlasts a killed owner. Otherwise a crash loop would never end.
            Err(failure) if failure.exit == Exit::Gone && accepted && follow => {
                say(format_args!("{failure}; resuming with the next owner, or in this process"));
            }
            result => break result?,
        }
        timeout = HANDOVER_TIMEOUT;
        // The next owner must not skip what was published since, as in a topic that is new.
        if request.settings.start == InitialPosition::Latest {
            request.settings.start = InitialPosition::Time(started);
        }
        if let Ok(mut part) = Replicated::deserialize(latest) {
            earlier.iter().for_each(|earlier| part.include(earlier));
            earlier = Some(part);
        }
    };
    let mut total: Replicated = show::parse(&report)?;
    if let Some(earlier) = earlier {
        total.include(&earlier);
        report = serde_json::to_value(&total).map_err(Failure::failed)?;
    }
    let has_drained = !follow && !interrupted;
    let health = show::print(&report, &output, |out, it| {
        view_of(it).fit(out, |out, view| text::write(out, it, has_drained, view))
    })?;
    if let Some(shard) = shard {
        let topics = total.topics.len();
        say(format_args!(
            "this covers only shard {shard}, with {topics} of the selected partitions"
        ));
    }
    let sum = |count: fn(&Progress) -> u64| total.topics.iter().map(count).sum::<u64>();
    let (filtered, sent) = (sum(|it| it.filtered), sum(|it| it.published + it.duplicate));
    if filtered > 0 && sent == 0 && !request.settings.restore && !request.settings.forward {
        say(format_args!(
            "nothing was sent: all entries ({filtered}) came from other clusters or are not meant for {}; if it needs them, see --restore and --forward",
            total.to
        ));
    }
    if request.settings.restore && sent == 0 && health == Health::Healthy {
        say(
            "nothing was sent: the topics are empty or already restored; if Pulsar has lost them again, run georepl remote remove first",
        );
    }
    // With `--follow`, an interruption is the normal end.
    if !interrupted || follow {
        return Ok(health);
    }
    let backlog = total.topics.iter().map(|topic| topic.backlog).sum();
    // Subscriptions and schemas follow the last entry.
    if backlog == 0 && (request.settings.restore || matches!(from, Location::Pulsar(_))) {
        say("interrupted before the copy was known to be complete; run the command again");
        return Ok(Health::Unhealthy);
    }
    Ok(health.max(show::interrupted(backlog)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::args::{Cli, Command, RegionCommand};
    use crate::config::file::Config;
    use crate::config::plan::Plan;

    const WEST: &str = "pulsar://west:6650?admin=http://west:8080#west";
    const EAST: &str = "pulsar://east:6650?admin=http://east:8080#east";

    fn of_flags(flags: &str) -> Result<Plan, String> {
        let line = format!("georepl replicate --from {WEST} --to {EAST} --match shop/* {flags}");
        let Command::OnRegion(RegionCommand::Replicate(args)) =
            Cli::parse_from(line.split_whitespace()).command
        else {
            unreachable!("the line starts with replicate")
        };
        Ok(request(args).map_err(|failure| failure.message)?.1.plan())
    }

    fn of_file(remote: &str, rule: &str) -> Result<Plan, String> {
        let text = format!(
            "source = '{WEST}'\n[remote.east]\nurl = '{EAST}'\n{remote}\n[[rule]]\nmatch = 'shop/*'\nto = 'east'\n{rule}"
        );
        let config = Config::parse("file".as_ref(), text.as_bytes()).unwrap();
        let plan = config.plan("east").unwrap();
        plan.validate(&config.region.0)
            .map_err(|Invalid { field, why }| format!("{}: {why}", field.key("east")))?;
        Ok(plan)
    }

    #[test]
    fn flags_and_a_file_give_the_same_plan() {
        let flags = "--except shop/*/tmp --map shop/eu=store/europe --subscription app* --policies --permissions \
            --shared-namespace store/europe --create-topics --remote-rate 9 --remote-byte-rate 1MiB --forward \
            --start latest --ttl 7d --byte-rate 2KiB --idle-timeout 2m";
        let remote = "map = 'shop/eu=store/europe'\nsubscriptions = 'app*'\npolicies = true\npermissions = true\n\
            shared_namespaces = 'store/europe'\ncreate_topics = true\nmessages_per_second = 9\nbytes_per_second = '1MiB'";
        let rule = "except = 'shop/*/tmp'\nforward = true\nstart = 'latest'\nttl = '7d'\nbytes_per_second = '2KiB'\n\
            idle_timeout = '2m'";
        assert_eq!(of_flags(flags).unwrap(), of_file(remote, rule).unwrap());
        assert_eq!(of_flags("").unwrap(), of_file("", "").unwrap());
    }

    #[test]
    fn each_front_end_has_the_same_error_under_its_own_name() {
        for (flag, key, remote, rule) in [
            ("--map a=c --map b=c", "remote.east.map", "map = ['a=c', 'b=c']", ""),
            (
                "--shared-namespace a/b",
                "remote.east.shared_namespaces",
                "shared_namespaces = 'a/b'",
                "",
            ),
            ("--quarantine-after 1", "rule[1].quarantine_after", "", "quarantine_after = 1"),
        ] {
            let name = flag.split(' ').next().unwrap();
            assert_eq!(
                of_flags(flag).unwrap_err().replacen(name, key, 1),
                of_file(remote, rule).unwrap_err()
            );
        }
    }
}
