//! The `migrate` command. It runs `check`, and then `cutover --wait` beside its own `replicate --follow`.
//!
//! Those commands make every decision. This one only chooses when each starts, and shows them on one screen.

mod copying;
mod requests;
mod screen;

use std::io::{self, Write};
use std::time::Instant;

use georepl::__private::Remedy;
use georepl::Absent;
use georepl::admin::Cutover;
use georepl::replicator::pulsar::Grade;
use georepl::replicator::pulsar::source::Checked;
use serde_json::{Value, json};
use tokio::sync::watch;

use self::copying::Copying;
use self::requests::Migration;
use self::screen::{Phase, Screen};
use super::check::Sections;
use super::connection::{Connection, Response, with_connection};
use super::cutover::stop::Stop;
use super::cutover::{text, waiting};
use super::next::Invocation;
use super::replicate::log::FindingLog;
use super::show;
use crate::cli::args::{MigrateArgs, Output};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::protocol::{CheckRow, Command, Replicated};
use crate::control::{ATTACH_TIMEOUT, Exit, Failure, say};
use crate::terminal;

struct Run {
    migration: Migration,
    output: Output,
    screen: Screen,
    interrupt: Interrupt,
    /// What its own replication has reported.
    copying: watch::Sender<Copying>,
}

pub(super) async fn run(args: MigrateArgs, interrupt: Interrupt) -> Result<Health, Failure> {
    let (start, output) = (Instant::now(), Output { json: args.output.json });
    let stop_command = args.stop.clone().map(Stop::command).transpose()?;
    let migration = Migration::new(args)?;
    let screen = Screen::new(migration.title());
    let run = Run { migration, output, screen, interrupt, copying: watch::Sender::default() };

    let checked = run.check().await?;
    if checked.iter().any(|row| row.checked.grade == Grade::Failed) {
        return run.print_refusal(&checked);
    }
    run.print_warnings(&checked);

    let mut stop = stop_command.unwrap_or_else(Stop::confirm);
    let (own_interrupt, end_replication) = Interrupt::manual();
    let mut replication = Box::pin(run.replicate(own_interrupt));
    let answer = tokio::select! {
        ended = &mut replication => {
            return Err(ended.err().unwrap_or_else(|| Failure::failed("the replication has ended; run this again")));
        }
        answer = Box::pin(run.switch(&mut stop, start)) => answer,
    };
    end_replication();
    // The anchors take about 10 ms each to close. The consumers can start meanwhile.
    let health = match answer {
        Ok(Some(report)) => run.print_answer(report, &checked, false),
        Err(failure) if !run.interrupt.is_set() => Err(failure),
        Ok(None) | Err(_) => Err(run.interruption()),
    };
    // A broker refuses an Exclusive producer while the replication is connected, so the exit waits for this.
    if let Err(failure) = replication.await
        && !failure.is_interruption
    {
        say(format_args!("warning: the replication has not ended cleanly: {failure}"));
    }
    health
}

impl Run {
    async fn check(&self) -> Result<Vec<CheckRow>, Failure> {
        self.screen.enter(Phase::Checking);
        let exchange = async |connection: &mut Connection| loop {
            if let Response::Done(report) = connection.next().await? {
                return show::parse::<Vec<CheckRow>>(&report);
            }
        };
        let mut rows =
            match self.request(self.migration.check(), self.interrupt.clone(), exchange).await {
                // Bad usage and an outage keep their own exit codes.
                Err(Failure { exit: Exit::Failed, message, is_interruption: false }) => {
                    let checked = Checked::new(None, "check", (Grade::Failed, message));
                    vec![CheckRow { checked, finding: None, blocker: None }]
                }
                rows => rows?,
            };
        for row in &mut rows {
            if let Some(reason) = row.blocker {
                row.checked.grade =
                    if self.migration.accepts(reason) { Grade::Warning } else { Grade::Failed };
            }
        }
        Ok(rows)
    }

    /// Follows the topics until it is interrupted.
    async fn replicate(&self, interrupt: Interrupt) -> Result<(), Failure> {
        let (mut log, view) =
            (FindingLog::new(true, true), self.migration.view(std::iter::empty()));
        let exchange = async |connection: &mut Connection| {
            while let Response::Progress(progress) = connection.next().await? {
                if connection.is_interrupted() {
                    continue;
                }
                let warnings = progress["warnings"].as_array().into_iter().flatten();
                warnings.filter_map(Value::as_str).for_each(|warning| self.screen.warn(warning));
                if let Ok(Replicated { mut topics, .. }) = show::parse(&progress) {
                    self.copying.send_modify(|copying| copying.update(&topics, Instant::now()));
                    self.screen.show_copying(&self.copying.borrow());
                    topics.retain(|topic| !copying::is_standby(topic));
                    log.update(&topics, view.scope());
                }
            }
            Ok(())
        };
        self.request(self.migration.replicate(), interrupt, exchange).await
    }

    /// Returns the last cut-over's report. `None` if that is printed already.
    async fn switch(
        &self,
        stop: &mut Stop,
        mut start: Instant,
    ) -> Result<Option<Cutover>, Failure> {
        loop {
            self.screen.enter(Phase::Copying);
            self.catch_up(start).await?;
            self.screen.enter(Phase::Rehearsing);
            let mut display = self.screen.switch();
            let exchange = async |connection: &mut Connection| {
                waiting::report(connection, Some(&mut *stop), self.output.json, &mut display).await
            };
            let command = self.migration.cutover(start);
            let report: Cutover =
                show::parse(&self.request(command, self.interrupt.clone(), exchange).await?)?;
            drop(display);
            if report.go
                || self.output.json
                || self.interrupt.is_set()
                || !terminal::is_interactive()
            {
                return Ok(Some(report));
            }
            self.print_answer(report, &[], true)?;
            self.screen.enter(Phase::Following);
            let mut interrupt = self.interrupt.clone();
            tokio::select! {
                true = stop.next_line() => start = Instant::now(),
                () = interrupt.wait() => return Ok(None),
            }
        }
    }

    /// Waits until a cut-over has little left to copy, or can name what keeps a topic from being copied.
    async fn catch_up(&self, start: Instant) -> Result<(), Failure> {
        let (mut copying, mut interrupt) = (self.copying.subscribe(), self.interrupt.clone());
        let time_left = self.migration.time_left(start).unwrap_or(std::time::Duration::MAX);
        tokio::select! {
            _ = tokio::time::timeout(time_left, copying.wait_for(Copying::is_done)) => Ok(()),
            () = interrupt.wait() => Err(Failure::interrupted("during the copy")),
        }
    }

    async fn request<T>(
        &self,
        command: Command,
        interrupt: Interrupt,
        exchange: impl AsyncFnOnce(&mut Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let source = self.migration.source();
        Box::pin(with_connection(
            source,
            Absent::Refuse,
            ATTACH_TIMEOUT,
            command,
            interrupt,
            exchange,
        ))
        .await
    }

    /// The anchors stay, so that the next run continues.
    fn interruption(&self) -> Failure {
        let mut failure = Failure::interrupted("before GO");
        let partitions = self.copying.borrow().own_partitions();
        let (view, remote) = (self.migration.view(partitions.iter()), self.migration.remote_name());
        let command = text::command_for_all(&partitions, remote, Remedy::Remove, &view);
        if !command.is_empty() {
            failure.message += ". Until then, the source retains each new message for the copy. ";
            failure.message += &format!("To give the migration up, run\n    {command}");
        }
        failure
    }

    fn print_warnings(&self, checked: &[CheckRow]) {
        let (view, mut text) = (self.migration.view(std::iter::empty()), Vec::new());
        let written = show::wrapped(&mut text, |out| {
            Sections::new(checked, &view).write(out, Grade::Warning, &view)
        });
        // Standard error may be closed.
        let _ = written.and_then(|()| terminal::above(|| io::stderr().write_all(&text)));
        let warnings = checked.iter().filter(|row| row.checked.grade == Grade::Warning);
        self.screen.note_shown(warnings.map(|row| row.checked.detail.clone()));
    }

    fn print_refusal(&self, checked: &[CheckRow]) -> Result<Health, Failure> {
        self.screen.hide();
        let view = self.migration.view(std::iter::empty());
        let sections = Sections::new(checked, &view);
        let write = |out: &mut dyn Write| {
            sections.write(out, Grade::Warning, &view)?;
            view.fit(out, |out, view| {
                sections.write(out, Grade::Failed, view)?;
                writeln!(out, "the check has failed, so this run has changed nothing")?;
                Invocation::own().write(out, "remove each cause, and run again")?;
                writeln!(out, "NO-GO").map(|()| Health::Unhealthy)
            })
        };
        let report = json!({ "go": false, "check": checked });
        show::print(&report, &self.output, |out, _: &Value| show::wrapped(out, write))
    }

    fn print_answer(
        &self,
        mut report: Cutover,
        checked: &[CheckRow],
        retries: bool,
    ) -> Result<Health, Failure> {
        self.screen.hide();
        for partition in report.partitions.iter_mut().filter(|_| !retries) {
            partition.replicating &= self.copying.borrow().has_other_owner(&partition.topic);
        }
        // A cut-over that has run out of time has examined no topic.
        if let (Some(stall), [], [blocker]) =
            (self.copying.borrow().describe_stall(), &*report.partitions, &mut *report.blockers)
        {
            blocker.detail += &format!("; {stall}");
        }
        let view = self.migration.view(report.partitions.iter().map(|partition| &partition.topic));
        let context = text::Context {
            subscriptions: Vec::new(),
            renames: self.migration.renames(),
            shown: self.screen.shown(),
            has_checked: true,
            retries,
        };
        let mut document = json!(report);
        document["check"] = json!(checked);
        show::print(&document, &self.output, |out, _: &Value| {
            show::wrapped(out, |out| text::write(out, &report, &view, &context))
        })
    }
}
