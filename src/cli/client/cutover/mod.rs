//! The `cutover` command.

mod blockers;
pub(super) mod stop;
pub(super) mod text;
mod undo;
pub(super) mod waiting;

use georepl::Absent;
use georepl::admin::Cutover;

use self::stop::Stop;
use self::waiting::Lines;
use super::connection::{Connection, with_connection};
use super::show;
use super::view::View;
use crate::cli::args::CutoverArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::protocol::{Command, CutoverRequest, LiveFlags, Renames, Run};
use crate::control::{ATTACH_TIMEOUT, Exit, Failure};

pub(super) async fn run(args: CutoverArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let CutoverArgs { from, to, topics, subscriptions, accept, forward, full, terminate, .. } =
        args;
    if terminate && !args.yes {
        let cost =
            "the source's topics would never accept a message again; confirm that with --yes";
        return Err(georepl::Error::new(georepl::ErrorKind::Unconfirmed, cost).into());
    }
    if !matches!(from, crate::config::Location::Pulsar(_)) {
        return Err(Failure::new(Exit::Usage, "cutover needs a Pulsar cluster as its source"));
    }
    let from = args.bookies.apply(from, None)?;
    let (map, run) = (Renames::from(args.map), if args.dry_run { Run::Dry } else { Run::Real });
    let leaves_subscriptions = subscriptions.iter().any(|glob| glob != "*");
    let selected = if leaves_subscriptions { subscriptions.clone() } else { Vec::new() };
    let context =
        text::Context { subscriptions: selected, renames: map.0.clone(), ..<_>::default() };
    let mut stop =
        args.stop.map(Stop::command).transpose()?.or_else(|| args.confirm.then(Stop::confirm));
    let request = CutoverRequest {
        to: to.clone(),
        map,
        topics: topics.clone(),
        subscriptions,
        accept,
        run,
        forward,
        full,
        terminate,
        policies: args.policies.into(),
        undo: args.undo,
        live: LiveFlags {
            rehearse: args.rehearse,
            wait: args.wait,
            timeout: args.timeout,
            consumers_only: args.consumers_only,
            declares_stop: stop.is_some(),
            history: false,
        },
    };
    let globs = args.except.from(args.patterns);
    let command = Command::Cutover(request).matching(globs.clone());
    let exchange = async |connection: &mut Connection| match args.wait {
        true => {
            waiting::report(connection, stop.as_mut(), args.output.json, &mut Lines::default())
                .await
        }
        false => connection.report().await,
    };
    let report =
        with_connection(&from, Absent::Refuse, ATTACH_TIMEOUT, command, interrupt, exchange)
            .await?;
    if args.undo {
        let view = View::new(Some(&from), args.verbose);
        return show::print(&report, &args.output, |out, report| {
            show::wrapped(out, |out| undo::write(out, report, &view))
        });
    }
    show::print(&report, &args.output, |out, report: &Cutover| {
        let partitions = report.partitions.iter().map(|it| &it.topic);
        let view =
            View::new(Some(&from), args.verbose).to(&to).selected(&topics, &globs, partitions);
        show::wrapped(out, |out| text::write(out, report, &view, &context))
    })
}
