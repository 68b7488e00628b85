//! Shows a migration as a few rows that are redrawn in place, or as plain lines without a terminal.

use std::cell::RefCell;
use std::io::{self, IsTerminal};
use std::time::Duration;

use georepl::__private::counted;
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use serde_json::Value;

use super::copying::Copying;
use crate::cli::client::cutover::stop::Awaited;
use crate::cli::client::cutover::waiting::{Display, Lines, describe_downtime};
use crate::cli::client::layout::paragraph;
use crate::cli::client::progress_log::ProgressLog;
use crate::cli::client::show;
use crate::control::say;
use crate::terminal::{Bar, NoEcho};

const BAR_WIDTH: usize = 30;
const CLIENT_ROWS_MAX: usize = 8;
const TICK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Checking,
    Copying,
    Rehearsing,
    Ready,
    Switching,
    /// After NO-GO.
    Following,
}

pub(super) struct Screen {
    title: String,
    /// Otherwise it prints lines.
    is_live: bool,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// `None` while something else has the terminal.
    display: Option<(Bar, NoEcho)>,
    /// The rows about the replication, and those of the phase.
    replication: Vec<String>,
    rows: Vec<String>,
    log: ProgressLog,
    /// The warnings that the operator has seen.
    shown: Vec<String>,
}

/// Shows one cut-over.
pub(super) struct Switch<'a> {
    screen: &'a Screen,
    lines: Lines,
}

impl Phase {
    const fn describe(self) -> &'static str {
        match self {
            Self::Checking => "step 1 of 5: checking both clusters",
            Self::Copying => "step 2 of 5: copying",
            Self::Rehearsing => "step 3 of 5: rehearsing",
            Self::Ready => "step 4 of 5: ready, and following for as long as you like",
            Self::Switching => "step 5 of 5: switching",
            Self::Following => {
                "still following; apply each remedy and press Enter to try again, or Ctrl-C to end"
            }
        }
    }
}

impl Screen {
    pub(super) fn new(title: String) -> Self {
        let is_live =
            io::stderr().is_terminal() && std::env::var("TERM").is_ok_and(|name| name != "dumb");
        if !is_live {
            say(&title);
        }
        Self { title, is_live, state: RefCell::default() }
    }

    pub(super) fn enter(&self, phase: Phase) {
        if !self.is_live {
            say(phase.describe());
        }
        self.draw(phase, Vec::new());
    }

    pub(super) fn hide(&self) {
        self.state.borrow_mut().display = None;
    }

    pub(super) fn show_copying(&self, copying: &Copying) {
        let mut state = self.state.borrow_mut();
        let mut line = copying.describe();
        if let (Phase::Copying, Some(time)) = (state.phase, copying.time_left()) {
            line += &format!(", about {} left", HumanDuration(time));
        }
        if state.phase == Phase::Copying {
            state.log.update(line.clone());
            let filled = (copying.fraction() * BAR_WIDTH as f64) as usize;
            state.rows = vec![format!(
                "[{:<BAR_WIDTH$}] {:.0} %",
                "=".repeat(filled),
                copying.fraction() * 100.0
            )];
        }
        state.replication = [line].into_iter().chain(copying.describe_stall()).collect();
        self.redraw(&state);
    }

    /// Prints a warning once.
    pub(super) fn warn(&self, warning: &str) {
        let mut state = self.state.borrow_mut();
        if !state.shown.iter().any(|shown| warning.ends_with(shown)) {
            say(paragraph(&format!("warning: {warning}")));
            state.shown.push(warning.into());
        }
    }

    pub(super) fn note_shown(&self, warnings: impl Iterator<Item = String>) {
        self.state.borrow_mut().shown.extend(warnings);
    }

    pub(super) fn shown(&self) -> Vec<String> {
        self.state.borrow().shown.clone()
    }

    pub(super) fn switch(&self) -> Switch<'_> {
        Switch { screen: self, lines: Lines::default() }
    }

    fn draw(&self, phase: Phase, rows: Vec<String>) {
        let mut state = self.state.borrow_mut();
        (state.phase, state.rows) = (phase, rows);
        if self.is_live && state.display.is_none() {
            let style = ProgressStyle::with_template("{spinner} {msg}")
                .expect("the template is well formed");
            let bar = Bar::show(ProgressBar::new_spinner().with_style(style));
            bar.enable_steady_tick(TICK_INTERVAL);
            state.display = Some((bar, NoEcho::new()));
        }
        self.redraw(&state);
    }

    fn redraw(&self, State { phase, display, replication, rows, .. }: &State) {
        let Some((bar, _)) = display else { return };
        let phase_row = phase.describe().to_owned();
        let all: Vec<&String> = match phase {
            // The report above needs the room.
            Phase::Following => [&phase_row].into_iter().chain(replication.first()).collect(),
            _ => [&self.title, &phase_row].into_iter().chain(replication).chain(rows).collect(),
        };
        // A terminal can only erase the rows that have not scrolled away.
        let (height, width) = console::Term::stderr().size();
        let width = usize::from(width).saturating_sub(3).max(1);
        let wrapped =
            all.into_iter().flat_map(|row| textwrap::wrap(row, width).into_iter().take(3));
        let wrapped = Vec::from_iter(wrapped.take(usize::from(height).saturating_sub(2).max(1)));
        bar.set_message(wrapped.join("\n  "));
    }
}

impl Display for Switch<'_> {
    fn on_ready(&mut self, state: &Value) {
        texts(&state["warnings"]).for_each(|warning| self.screen.warn(warning));
        if !self.screen.is_live {
            self.lines.on_ready(state);
        }
    }

    fn on_progress(&mut self, progress: &Value, awaited: Option<Awaited>) {
        if !self.screen.is_live {
            return self.lines.on_progress(progress, awaited);
        }
        let mut rows = Vec::new();
        let phase = match awaited {
            Some(Awaited::Command) => {
                self.screen.hide();
                return self.lines.on_progress(progress, awaited);
            }
            Some(Awaited::Enter) => {
                let estimate = serde_json::from_value(progress["estimate"].clone()).ok();
                rows.push(describe_downtime(estimate.as_ref()));
                Phase::Ready
            }
            None => {
                rows.push(show::progress(progress));
                if progress["ready"] == true { Phase::Switching } else { Phase::Rehearsing }
            }
        };
        let problem = progress["problem"].as_str();
        rows.extend(
            problem.map(|cause| format!("the switch cannot finish at the moment: {cause}")),
        );
        rows.extend(awaited.map(|awaited| awaited.prompt().into()));
        match progress["connections"].as_u64() {
            Some(count @ 1..) => {
                rows.push(format!("still connected, with {}:", counted(count, "connection")))
            }
            _ if phase == Phase::Ready => rows.push("no application is connected".into()),
            _ => {}
        }
        rows.extend(
            texts(&progress["connected"]).take(CLIENT_ROWS_MAX).map(|client| format!("- {client}")),
        );
        self.screen.draw(phase, rows);
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}
