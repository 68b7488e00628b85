//! Logs one cause once, however many topics and retries it affects.
//!
//! A full disk or an unreachable server fails the same operation in every topic, and again at every retry. This layer
//! passes the first warning of each cause, and replaces the others with a periodic summary.

mod cause;
mod machine;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use self::cause::{Occurrence, is_record};
use self::machine::{Causes, QUIET_TIME, Summary};

/// The filter directive that shows the summaries.
pub(crate) const DIRECTIVE: &str = "georepl::log_repeats=info";
const TICK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Repeats(Arc<Mutex<Causes>>);

impl Repeats {
    /// Also starts the task that logs the summaries.
    pub(crate) fn start() -> Self {
        let causes = Arc::<Mutex<Causes>>::default();
        tokio::spawn(log_summaries(causes.clone()));
        Self(causes)
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let is_debugging = LevelFilter::current() >= LevelFilter::DEBUG;
        if *event.metadata().level() > Level::WARN
            || is_debugging
            || is_record(event.metadata().target())
        {
            return true;
        }
        let occurrence = Occurrence::of(event);
        self.0.lock().admit(occurrence, Instant::now())
    }
}

async fn log_summaries(causes: Arc<Mutex<Causes>>) {
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
        let summaries = causes.lock().due(Instant::now());
        summaries.into_iter().for_each(log);
    }
}

/// The text of the cause is a field, because it can quote a remote and fields are escaped.
fn log(summary: Summary) {
    match summary {
        Summary::Repeated { last, is_error, times, topics, examples } => {
            let (topics, examples) = ((topics > 0).then_some(topics), examples.join(", "));
            let examples = topics.map(|_| examples);
            match is_error {
                true => tracing::error!(times, topics, examples, last, "an error has repeated"),
                false => tracing::warn!(times, topics, examples, last, "a warning has repeated"),
            }
        }
        Summary::Ended { last, times } => {
            let quiet = humantime::format_duration(QUIET_TIME);
            tracing::info!(times, last, "a repeated line has not occurred for {quiet}");
        }
    }
}

#[cfg(test)]
mod tests;
