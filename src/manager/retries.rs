//! Repeats a one-off operation that an unload has interrupted.

use std::time::Duration;

use georepl_storage::Backoff;
use tokio::time::sleep;

use crate::error::{Error, ErrorKind};

const DELAYS: Backoff =
    Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(2) };
const RETRIES_MAX: u32 = 5;

/// A broker that unloads a topic closes its readers, rejects requests, or leaves them unanswered.
#[derive(Default)]
pub(crate) struct Retries {
    failures: u32,
}

impl Retries {
    /// Returns the first success, or the last failure.
    pub(crate) async fn run<T, E: Into<Error>, F: Future<Output = Result<T, E>>>(
        operation: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut retries = Self::default();
        loop {
            let error = match Box::pin(operation()).await {
                Ok(value) => return Ok(value),
                Err(error) => error.into(),
            };
            retries.wait_or_fail(error).await?;
        }
    }

    /// Waits for the next attempt, or returns the error if there is none.
    pub(crate) async fn wait_or_fail(&mut self, error: Error) -> Result<(), Error> {
        if self.follow(Some(&error)).await { Ok(()) } else { Err(error) }
    }

    /// Returns true, after a delay, if the operation should run again.
    pub(crate) async fn follow(&mut self, failure: Option<&Error>) -> bool {
        self.failures += 1;
        let retries = failure.is_some_and(|error| error.kind() == ErrorKind::Unreachable)
            && self.failures <= RETRIES_MAX;
        if retries {
            sleep(DELAYS.delay(self.failures)).await;
        }
        retries
    }
}
