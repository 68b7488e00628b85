//! Entries that replication set aside because the remote rejected them or they are unreadable.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use georepl_cursor::{Kept, Position};
use georepl_replicator::Change;
use georepl_replicator::message::Frame;
use georepl_replicator::source::{Fetched, LogSource};
use serde::{Deserialize, Serialize};

use super::{Admin, text};
use crate::error::{Error, ErrorKind};
use crate::finding::quote;
use crate::manager::Cause;
use crate::manager::slots::Access;
use crate::source::Mode;

const CONCURRENT_READS: usize = 32;

/// A quarantined entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuarantinedEntry {
    /// Its position in the topic.
    #[serde(with = "text")]
    pub position: Position,
    /// Its state.
    pub state: QuarantineState,
    /// The entry's defect. `None` if it is readable now, for example if the remote rejected it.
    pub reason: Option<String>,
}

/// The state of a quarantined entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum QuarantineState {
    /// The remote does not have it.
    Quarantined,
    /// It will be sent before any other entry.
    Released,
    /// It awaits its receipt.
    Sending,
    /// A seek interrupted its send. If it is released, it may arrive twice.
    InDoubt,
}

/// The size of a quarantine that is not empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuarantineSummary {
    /// The number of entries.
    pub entries: usize,
    /// The first of them.
    #[serde(with = "text")]
    pub first: Position,
    /// The `georepl` command that lists them.
    pub list: String,
}

impl QuarantineSummary {
    pub(super) fn new(
        region: Option<&str>,
        topic: &str,
        remote: &str,
        entries: &BTreeMap<Position, Kept>,
    ) -> Option<Self> {
        let first = *entries.first_key_value()?.0;
        let region = region.map(|it| format!(" --region {}", quote(it))).unwrap_or_default();
        let list =
            format!("georepl quarantine list{region} {} --remote {}", quote(topic), quote(remote));
        Some(Self { entries: entries.len(), first, list })
    }
}

impl Admin {
    /// The topic's entries that are quarantined for a remote, in order.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if the topic or the cursor does not exist.
    pub async fn quarantined(
        &self,
        topic: &str,
        remote: &str,
    ) -> Result<Vec<QuarantinedEntry>, Error> {
        let cursor = self.cursor_for(topic, remote, Mode::DryRun).await?;
        let entries = cursor.progress().kept.into_iter().map(async |(position, state)| {
            let state = match state {
                Kept::Quarantined => QuarantineState::Quarantined,
                Kept::Released => QuarantineState::Released,
                Kept::Sending => QuarantineState::Sending,
                Kept::InDoubt => QuarantineState::InDoubt,
            };
            QuarantinedEntry { position, state, reason: defect(&*cursor, position).await }
        });
        Ok(stream::iter(entries).buffered(CONCURRENT_READS).collect().await)
    }

    /// Releases a quarantined entry. The replicator sends it before any other.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if the entry is not quarantined. An unreadable entry stays there.
    pub async fn release(
        &self,
        topic: &str,
        remote: &str,
        position: Position,
        mode: Mode,
    ) -> Result<(), Error> {
        let (access, cursor) = self.find_quarantined(topic, remote, position, mode).await?;
        if let Err(error) = read(&*cursor, position).await {
            return Err(Error::other(format!(
                "{position} of {topic} stays in quarantine because it is unreadable: {error}; \
                 restore its storage and release it again, or discard it"
            )));
        }
        if mode.applies() {
            self.source().record_release((topic, remote), position).await?;
            match access.replicator() {
                Some(it) => it.release(position).await.map_err(Error::other)?,
                None => store(&access, &*cursor, Change::Release(position)).await?,
            }
            tracing::warn!(topic, remote, %position, "an operator released a quarantined entry");
        }
        Ok(())
    }

    /// Discards a quarantined entry. It is never sent.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`], or [`ErrorKind::NotFound`] if the entry is not quarantined.
    pub async fn discard(
        &self,
        topic: &str,
        remote: &str,
        position: Position,
        mode: Mode,
    ) -> Result<(), Error> {
        let (access, cursor) = self.find_quarantined(topic, remote, position, mode).await?;
        mode.guard(format!("{position} would never be replicated to {remote}"))?;
        if mode.applies() {
            match access.replicator() {
                Some(it) => it.discard(position).await.map_err(Error::other)?,
                None => store(&access, &*cursor, Change::Discard(position)).await?,
            }
            tracing::warn!(topic, remote, %position, "an operator discarded a quarantined entry");
            self.manager.report_dropped((topic, remote), Cause::Discard, 1).await;
        }
        Ok(())
    }

    async fn find_quarantined(
        &self,
        topic: &str,
        remote: &str,
        position: Position,
        mode: Mode,
    ) -> Result<(Access, Arc<dyn LogSource>), Error> {
        // Taken first, so that the cursor is not one that a replication is closing.
        let access = self.manager.slots().access(topic, remote).await?;
        let cursor = self.cursor_for(topic, remote, mode).await?;
        if !cursor.progress().kept.contains_key(&position) {
            let message = format!(
                "{position} of {topic} is not in quarantine for {remote}; see georepl quarantine list"
            );
            return Err(Error::new(ErrorKind::NotFound, message));
        }
        Ok((access, cursor))
    }
}

async fn store(access: &Access, cursor: &dyn LogSource, change: Change) -> Result<(), Error> {
    access.announce_change();
    Ok(cursor.store(&|progress| change.apply(progress)).await?)
}

async fn read(cursor: &dyn LogSource, position: Position) -> Result<Bytes, Error> {
    match cursor.fetch(position).await? {
        Fetched::Entry(entry) => Ok(entry),
        Fetched::Lost(cause) => Err(Error::other(cause)),
        _ => Err(Error::other("the topic no longer has it")),
    }
}

async fn defect(cursor: &dyn LogSource, position: Position) -> Option<String> {
    match read(cursor, position).await {
        Err(error) => Some(format!("the entry is unreadable: {error}")),
        Ok(entry) => {
            let parsed = Frame::parse(entry).and_then(|frame| frame.facts().map(drop));
            parsed.err().map(|error| format!("the entry is not a valid message: {error}"))
        }
    }
}
