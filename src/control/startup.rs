//! Results of the steps that run before the first replicator starts.

use futures::{StreamExt, stream};

use super::failure::{Exit, Failure};

/// Why replication cannot start.
pub(super) enum NotReady {
    /// The command exits.
    Fatal(Failure),
    /// With `--follow` the command tries again.
    Retry(Failure),
}

impl From<Failure> for NotReady {
    fn from(failure: Failure) -> Self {
        if failure.exit == Exit::Usage { Self::Fatal(failure) } else { Self::Retry(failure) }
    }
}

/// The result for whichever topic succeeds first, so that a slow or failing topic delays no other.
pub(super) async fn first_success<T, F: Future<Output = Result<T, Failure>>>(
    topics: &[String],
    attempt: impl Fn(String) -> F,
) -> Result<T, Failure> {
    let mut attempts =
        stream::iter(topics.to_vec()).map(attempt).buffer_unordered(CONCURRENT_TOPICS);
    let (mut exit, mut messages) = (None, Vec::new());
    while let Some(result) = attempts.next().await {
        let Err(failure) = result else { return result };
        let agrees = exit.is_none_or(|exit| exit == failure.exit);
        exit = Some(if agrees { failure.exit } else { Exit::Failed });
        messages.push(failure.message);
    }
    messages.sort();
    messages.dedup();
    Err(Failure::new(exit.unwrap_or(Exit::Usage), messages.join("; ")))
}

/// Topics that are opened or looked up at a time.
pub(super) const CONCURRENT_TOPICS: usize = 32;
