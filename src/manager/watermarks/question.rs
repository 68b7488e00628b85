//! Reads cursors, and then the remote's watermarks for them. It changes neither side.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_cursor::Position;
use georepl_replicator::__private::{
    Comparison, CursorState, Fallback, Received, Standing, Watermarks, fetch_entry, has_conflict,
    read_watermarks,
};
use georepl_replicator::source::{Fetched, LogSource};
use georepl_replicator::{EmbeddedTopic, OpenError};
use tokio::time::timeout;

use crate::error::{Error, ErrorKind};
use crate::manager::remote::Remote;
use crate::source::region::{lookup, stops};
use crate::source::{Link, Mode, RunOptions, TopicSource};

pub(super) const PAGE_TOPICS: usize = 256;
pub(super) const CONCURRENT_TOPICS: usize = 32;
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A cursor, compared with what the remote has.
pub(crate) struct Checked {
    /// As it was before the request.
    pub(crate) cursor: CursorState,
    /// The topic's name at the remote.
    pub(crate) remote_topic: Arc<str>,
    pub(crate) received: Received,
    pub(crate) comparison: Comparison,
    /// An earlier question has left the stop record [`stops::UNCHECKED`].
    pub(super) was_unchecked: bool,
}

impl Checked {
    /// Like a handshake, it reads the source's entry at a watermark that the cursor has not recorded.
    pub(crate) async fn new(
        source: &dyn TopicSource,
        (topic, remote_topic): (&str, Arc<str>),
        cursor: CursorState,
        received: Received,
    ) -> Result<Self, Error> {
        let own = match cursor.entry_to_check(&received) {
            Some(position) => fetch(source, (topic, &cursor.remote), position).await?,
            None => None,
        };
        let comparison = match own {
            Some((own, instance)) => cursor.compare_entry(&received, &own, instance),
            None => cursor.compare(&received),
        };
        Ok(Self { cursor, remote_topic, received, comparison, was_unchecked: false })
    }

    /// Compares with the cursor that a region would create at the topic's start. `None` unless that has a conflict.
    pub(crate) async fn without_cursor(
        source: &dyn TopicSource,
        (topic, remote): Link<'_>,
        remote_topic: Arc<str>,
        received: Received,
    ) -> Answer {
        let Some(region) = source.region() else { return Ok(None) };
        let ledger = region.observe(topic).await?;
        let cursor = CursorState {
            local: region.name().clone(),
            remote: remote.into(),
            log: EmbeddedTopic::stored_log_id(&ledger).await?,
            next: ledger.position_of(ledger.start()),
            ..CursorState::default()
        };
        let checked = Self::new(source, (topic, remote_topic), cursor, received).await?;
        Ok((checked.comparison.standing == Standing::Ahead).then_some(checked))
    }

    /// Whether it shows a loss on either side that the cursor has not stored.
    pub(super) fn is_new_loss(&self) -> bool {
        match self.comparison.standing {
            Standing::Lost => self.cursor.progress.loss.is_none(),
            Standing::Ahead => !has_conflict(&self.cursor.progress),
            Standing::Intact | Standing::New | Standing::Restored => false,
        }
    }
}

/// The source's entry, with the ID of its region or 0. `None` if another process owns the topic. A view may lack that
/// one's last entries, and its own handshake compares them.
async fn fetch(
    source: &dyn TopicSource,
    link @ (topic, _): Link<'_>,
    position: Position,
) -> Result<Option<(Fetched, u64)>, Error> {
    if let Some(logs) = source.logs() {
        let Ok(cursor) = logs.cursor(link, Mode::DryRun).await else { return Ok(None) };
        return Ok(Some((cursor.fetch(position).await?, 0)));
    }
    let Some(region) = source.region() else { return Ok(None) };
    if region.other_owner(topic).await.is_some() {
        return Ok(None);
    }
    let ledger = lookup::topic_for(region, topic, Mode::DryRun).await?;
    let instance = region.instance().await.map_err(Error::other)?;
    Ok(Some((fetch_entry(&ledger, position).await?, instance)))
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
    let listed = request(source.name(), remote, &names, fallback).await?;
    let mut listed = names.into_iter().zip(listed);
    let answer = |(index, cursor): (usize, Result<Option<(CursorState, bool)>, Error>)| {
        let found = cursor.map(|cursor| cursor.and_then(|cursor| Some((cursor, listed.next()?))));
        Box::pin(async move {
            let Some(((cursor, was_unchecked), (name, received))) = found? else { return Ok(None) };
            let received = received.map_err(|cause| {
                Error::other(format!("{} cannot report what it has: {cause}", remote.name()))
            })?;
            // The other kinds stand for a failure of the whole request.
            let checked = Checked::new(source, (&topics[index], name), cursor, received).await;
            Ok(Some(Checked { was_unchecked, ..checked.map_err(Error::other)? }))
        })
    };
    let answers = Vec::from_iter(cursors.into_iter().enumerate().map(answer));
    Ok(stream::iter(answers).buffered(CONCURRENT_TOPICS).collect().await)
}

/// One result for each of the remote's topic `names`.
pub(super) async fn request(
    cluster: &Arc<str>,
    remote: &Remote,
    names: &[Arc<str>],
    fallback: Fallback,
) -> Result<Watermarks, Error> {
    let read = read_watermarks(&*remote.producer, (cluster, names), fallback);
    in_time(remote, read).await?.ok_or_else(|| {
        Error::invalid(format!(
            "{} keeps no watermarks; find what it lacks with georepl verify, and send that with georepl seek",
            remote.name()
        ))
    })
}

/// Limits one request to the remote.
pub(super) async fn in_time<T>(
    remote: &Remote,
    request: impl Future<Output = Result<T, OpenError>>,
) -> Result<T, Error> {
    let name = remote.name();
    let cause = match timeout(PAGE_TIMEOUT, request).await {
        Ok(Ok(response)) => return Ok(response),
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
