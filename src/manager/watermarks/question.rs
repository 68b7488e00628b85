//! Reads cursors, and then the remote's watermarks for them. It changes neither side.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_cursor::Progress;
use georepl_replicator::__private::{
    Comparison, CursorState, Fallback, Received, Watermarks, read_watermarks,
};
use tokio::time::timeout;

use crate::error::{Error, ErrorKind};
use crate::manager::remote::Remote;
use crate::source::region::{lookup, stops};
use crate::source::{Mode, RunOptions, TopicSource};

pub(super) const PAGE_TOPICS: usize = 256;
pub(super) const CONCURRENT_TOPICS: usize = 32;
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A cursor, compared with what the remote has.
pub(crate) struct Checked {
    /// The cursor's progress before the request.
    pub(crate) before: Progress,
    pub(crate) received: Received,
    pub(crate) comparison: Comparison,
    /// An earlier question has left the stop record [`stops::UNCHECKED`].
    pub(super) was_unchecked: bool,
}

impl Checked {
    pub(crate) fn new(cursor: &CursorState, received: Received) -> Self {
        let (before, comparison) = (cursor.progress.clone(), cursor.compare(&received));
        Self { before, received, comparison, was_unchecked: false }
    }
}

/// `None` if the topic has no cursor for the remote. The error is `Unreachable` if the whole request
/// has failed, and `InvalidInput` if the remote cannot report watermarks.
pub(crate) type Answer = Result<Option<Checked>, Error>;

/// One answer for each topic. After a failed request it sends no further one.
pub(crate) async fn ask(
    source: &dyn TopicSource,
    remote: &Remote,
    topics: &[String],
    fallback: Fallback,
) -> Vec<Answer> {
    let mut answers = Vec::with_capacity(topics.len());
    for page in topics.chunks(PAGE_TOPICS) {
        match Box::pin(ask_page(source, remote, page, fallback)).await {
            Ok(page) => answers.extend(page),
            Err(error) => {
                answers.resize_with(topics.len(), || Err(error.clone()));
                break;
            }
        }
    }
    answers
}

async fn ask_page(
    source: &dyn TopicSource,
    remote: &Remote,
    topics: &[String],
    fallback: Fallback,
) -> Result<Vec<Answer>, Error> {
    let read = |index: usize| read_cursor(source, &topics[index], remote.name());
    let cursors: Vec<_> =
        stream::iter(0..topics.len()).map(read).buffered(CONCURRENT_TOPICS).collect().await;
    let mut names = Vec::new();
    for (topic, cursor) in topics.iter().zip(&cursors) {
        if let Ok(Some((cursor, _))) = cursor {
            let stored = RunOptions::of(&cursor.progress).topic;
            names.push(stored.unwrap_or_else(|| remote.topic_name(topic)).into());
        }
    }
    let mut listed = request(source.name(), remote, &names, fallback).await?.into_iter();
    let answer = |cursor: Result<Option<(CursorState, bool)>, Error>| {
        let Some((cursor, was_unchecked)) = cursor? else { return Ok(None) };
        let received = listed.next().expect("each name has a result").map_err(|cause| {
            Error::other(format!("{} cannot report what it has: {cause}", remote.name()))
        })?;
        Ok(Some(Checked { was_unchecked, ..Checked::new(&cursor, received) }))
    };
    Ok(cursors.into_iter().map(answer).collect())
}

/// One result for each of the remote's topic `names`.
pub(super) async fn request(
    cluster: &Arc<str>,
    remote: &Remote,
    names: &[Arc<str>],
    fallback: Fallback,
) -> Result<Watermarks, Error> {
    let (read, name) =
        (read_watermarks(&*remote.producer, (cluster, names), fallback), remote.name());
    let cause = match timeout(PAGE_TIMEOUT, read).await {
        Ok(Ok(Some(listed))) => return Ok(listed),
        Ok(Ok(None)) => {
            return Err(Error::invalid(format!(
                "{name} keeps no watermarks; find what it lacks with georepl verify, and send that \
                 with georepl seek"
            )));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("it has not responded in {PAGE_TIMEOUT:?}"),
    };
    Err(Error::new(ErrorKind::Unreachable, format!("cannot ask {name} what it has: {cause}")))
}

/// Also returns [`Checked::was_unchecked`].
async fn read_cursor(
    source: &dyn TopicSource,
    topic: &str,
    remote: &str,
) -> Result<Option<(CursorState, bool)>, Error> {
    if let Some(logs) = source.logs() {
        return Ok(logs.cursor_state((topic, remote)).await?.map(|state| (state, false)));
    }
    let Some(region) = source.region() else { return Ok(None) };
    let ledger = region.observe(topic).await.map_err(Error::other)?;
    if !lookup::has_cursor(&ledger, remote) {
        return Ok(None);
    }
    let cursor = lookup::cursor_for(&ledger, remote, Mode::DryRun).await?;
    let state = lookup::cursor_state(region, &cursor, remote).await?;
    Ok(Some((state, stops::is_unchecked(&ledger, remote).await)))
}
