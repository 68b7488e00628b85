//! Copies a topic's schemas, also those that no message uses.

use std::convert::Infallible;

use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use tokio::time::sleep;

use crate::error::{Error, ErrorKind};
use crate::manager::job::Job;
use crate::source::cut;
use crate::source::pulsar::Notes;

const SURVEYS_PER_COPY: u32 = 6;

pub(crate) struct Schemas<'a> {
    job: &'a Job,
    /// The source's latest version when they were last copied.
    pub(crate) copied: Option<u64>,
}

impl<'a> Schemas<'a> {
    pub(crate) const fn new(job: &'a Job) -> Self {
        Self { job, copied: None }
    }

    pub(crate) async fn copy(&mut self) -> Result<(), Error> {
        let Job { source, remote, .. } = self.job;
        let Some(destination) = remote.destination() else { return Ok(()) };
        let schemas = remote.names.schemas(source.schemas());
        destination.copy_schemas(&*schemas, &self.job.remote_topic(), &mut self.copied).await
    }

    /// Also records a rejection with the anchor, because no entry need ever run into it.
    pub(crate) async fn sync(&mut self, cursor: &PulsarCursor) -> Result<(), Error> {
        let result = Box::pin(self.copy()).await;
        let problem = match &result {
            Ok(()) => None,
            Err(error) if error.kind() == ErrorKind::Other => Some(cut(&error.to_string()).into()),
            Err(_) => return result,
        };
        Notes::update(cursor, |notes| notes.schema_problem = problem).await?;
        result
    }

    pub(super) async fn follow(
        &mut self,
        source: &PulsarSource,
        cursor: &PulsarCursor,
    ) -> Infallible {
        self.report(cursor, None).await;
        // A topic that enforces schemas takes older messages without one only while it has none.
        self.wait_until_caught_up(source, cursor).await;
        let mut logged = None;
        loop {
            let failure = Box::pin(self.sync(cursor)).await.err();
            if let Some(error) = &failure
                && failure != logged
            {
                self.job.warn(error);
            }
            self.report(cursor, failure.clone()).await;
            let surveys = if failure.is_some() { 1 } else { SURVEYS_PER_COPY };
            logged = failure;
            sleep(source.survey_interval() * surveys).await;
        }
    }

    async fn report(&self, cursor: &PulsarCursor, failure: Option<Error>) {
        let stored = Notes::of(cursor).await.schema_problem.map(Error::other);
        self.job.replication.update_pulsar(|it| it.schema_problem = stored.or(failure));
    }

    async fn wait_until_caught_up(&self, source: &PulsarSource, cursor: &PulsarCursor) {
        let mut end = None;
        loop {
            sleep(source.survey_interval()).await;
            if cursor.backlog() == 0 {
                return;
            }
            // A busy topic always has entries in flight.
            if end.is_none() {
                end = source.inspect(self.job.topic()).await.ok().map(|state| state.ledgers.end());
            }
            if end.is_some_and(|end| cursor.place() >= end) {
                return;
            }
        }
    }
}
