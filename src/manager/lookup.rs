//! Finds topics and their replication cursors.

use std::sync::Arc;

use georepl_cursor::{ManagedCursor, ManagedLedger, StartAt};
use georepl_replicator::EmbeddedTopic;

use crate::error::{Error, ErrorKind};
use crate::region::Region;

/// Replication cursors have Pulsar's names.
const CURSOR_PREFIX: &str = "pulsar.repl.";

pub(crate) fn cursor_name(remote: &str) -> String {
    format!("{CURSOR_PREFIX}{remote}")
}

/// The remote of a replication cursor. `None` for other cursors.
pub(crate) fn remote_of(cursor: &str) -> Option<&str> {
    cursor.strip_prefix(CURSOR_PREFIX)
}

/// Opens an existing topic and takes ownership of it, again if ownership was lost.
pub(crate) async fn open_topic(region: &Region, name: &str) -> Result<EmbeddedTopic, Error> {
    let topic = region.existing_topic(name).await.map_err(Error::other)?;
    topic.ok_or_else(|| no_such_topic(region, name))
}

pub(crate) fn no_such_topic(region: &Region, name: &str) -> Error {
    let region = region.name();
    let message = format!("there is no topic {name} in region {region}; see georepl topic list");
    Error::new(ErrorKind::NotFound, message)
}

/// Opens the remote's cursor. A new one starts at the first entry.
pub(crate) async fn open_cursor(
    ledger: &ManagedLedger,
    remote: &str,
) -> Result<Arc<ManagedCursor>, Error> {
    ManagedCursor::open(ledger, &cursor_name(remote), StartAt::Earliest).await.map_err(Error::other)
}

/// The remote's cursor, for reading only.
pub(crate) async fn inspect_cursor(
    ledger: &ManagedLedger,
    remote: &str,
) -> Result<Arc<ManagedCursor>, Error> {
    ManagedCursor::inspect(ledger, &cursor_name(remote)).await.map_err(Error::other)
}
