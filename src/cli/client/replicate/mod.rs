//! The client of `replicate`. It resumes with the next owner when the source's owner exits.

mod log;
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
use crate::cli::args::{ReplicateArgs, until};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::config::plan::Invalid;
use crate::control::protocol::{
    Command, InitialPosition, ReplicateRequest, ReplicateSettings, Replicated,
};
use crate::control::{ATTACH_TIMEOUT, Exit, Failure, HANDOVER_TIMEOUT, say};

pub(super) async fn run(args: ReplicateArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let ReplicateArgs {
        from,
        to,
        topics,
        follow,
        quarantine_after,
        rate,
        create_topics,
        shard,
        bookies,
        settings,
        verbose,
        output,
    } = args;
    let from = bookies.apply(from, shard)?;
    // The owner process has another working directory.
    let (to, until, settings) = (to.absolute(), until(follow), ReplicateSettings::from(*settings));
    let create_topics = create_topics || (settings.restore && to.has_admin());
    let started = SystemTime::now();
    let mut logged = FindingLog::new(follow, topics.len() > 1 || !settings.patterns.is_empty());
    let mut request =
        ReplicateRequest { to, topics, until, quarantine_after, rate, create_topics, settings };
    let invalid =
        |Invalid { field, why }| Failure::new(Exit::Usage, format!("{}: {why}", field.flag()));
    request.plan().validate(&from).map_err(invalid)?;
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
