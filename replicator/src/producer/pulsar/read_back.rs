//! Looks in the remote's topic for entries that are in doubt.
//!
//! Whatever is not found is sent again. So a search that is cut short or not allowed, or whose entries the remote has deleted,
//! costs repeats and loses nothing.

use std::sync::Arc;

use bytes::Bytes;
use georepl_cursor::Position;
use tokio::time::timeout;

use super::cluster::Cluster;
use super::connection::Connection;
use super::error::{PulsarError, Remedy};
use super::machine::{Found, Search};
use super::reader::Reader;
use super::wire::MessageId;
use crate::message::{Frame, SOURCE_POSITION_PROPERTY};
use crate::session::Source;

/// What there is of `source` where `search` says.
///
/// # Errors
/// Only what a new session mends: the doubt stays until then.
pub(super) async fn run(
    cluster: &Cluster,
    connection: &Arc<Connection>,
    source: &Source,
    search: Search,
) -> Result<Found, PulsarError> {
    let _turn = cluster.read_backs.acquire().await;
    let mut look = Look { connection, source, found: Found::default(), entries: 0 };
    let patience = connection.config().read_back_timeout;
    let why = match timeout(patience, look.search(search)).await {
        Ok(Ok(())) if look.entries < ENTRIES_MAX => {
            return Ok(Found { is_whole: true, ..look.found });
        }
        Ok(Ok(())) => format!("it takes more than {ENTRIES_MAX} entries"),
        Ok(Err(error)) if error.remedy() == Remedy::Reconnect => return Err(error),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("it takes more than {:.1} s", patience.as_secs_f64()),
    };
    let topic = &*source.topic;
    tracing::warn!(topic, "the remote was not read back, so entries may arrive twice: {why}");
    Ok(look.found)
}

struct Look<'a> {
    connection: &'a Arc<Connection>,
    source: &'a Source,
    found: Found,
    /// Those that were read, of whichever origin.
    entries: usize,
}

impl Look<'_> {
    async fn search(&mut self, search: Search) -> Result<(), PulsarError> {
        let anchor = match search {
            Search::Behind { anchor, .. } => anchor,
            Search::Nowhere => None,
        };
        let reader = self.reader(anchor.unwrap_or(MessageId::LATEST)).await?;
        let end = reader.end();
        self.found.end = Some(end);
        let Search::Behind { confirmed, .. } = search else { return Ok(()) };
        // Others may have written much, before what is in doubt or behind it. So both ends have their share.
        if anchor.is_some() {
            let share = self.connection.config().read_back_timeout / 2;
            let is_whole = timeout(share, self.read(reader, end)).await.ok().transpose()?.is_some();
            if std::mem::take(&mut self.entries) < ENTRIES_MAX && is_whole {
                return Ok(());
            }
        }
        self.backwards(end, confirmed).await
    }

    /// A topic is read forwards only, and does not tell its ledgers. So ever longer stretches are read, each before the last.
    async fn backwards(
        &mut self,
        end: MessageId,
        confirmed: Option<Position>,
    ) -> Result<(), PulsarError> {
        let mut through = end;
        for after in starts(end) {
            self.read(self.reader(after).await?, through).await?;
            let mut copies = self.found.copies.range(after..).map(|(_, (at, _))| Some(*at));
            // A repaired entry lies behind its successors, so to have met the confirmed one is not enough.
            let begins_before = copies.next().is_some_and(|oldest| oldest < confirmed);
            if self.entries >= ENTRIES_MAX || begins_before && copies.any(|at| at == confirmed) {
                break;
            }
            through = after;
        }
        Ok(())
    }

    async fn reader(&self, after: MessageId) -> Result<Reader, PulsarError> {
        Reader::open(self.connection, &self.source.topic, after).await
    }

    async fn read(&mut self, mut reader: Reader, through: MessageId) -> Result<(), PulsarError> {
        while self.entries < ENTRIES_MAX {
            let entries = reader.read().await?;
            let is_through = entries.last().is_none_or(|(id, _)| *id >= through);
            self.entries += entries.len();
            let copy = |(id, entry)| Some((id, copy_from(&self.source.cluster, entry)?));
            self.found.copies.extend(entries.into_iter().filter_map(copy));
            if is_through {
                break;
            }
        }
        Ok(())
    }
}

/// Places ever further before `end`, down to the beginning of the topic.
fn starts(end: MessageId) -> impl Iterator<Item = MessageId> {
    let MessageId { ledger_id, entry_id } = end;
    let before = |id: i64, factor| {
        let steps = std::iter::successors(Some(1_i64), move |step| step.checked_mul(factor));
        steps.take_while(move |step| *step <= id).map(move |step| id - step)
    };
    let entries =
        before(entry_id, 16).skip(1).map(move |entry_id| MessageId { ledger_id, entry_id });
    let ledgers = [ledger_id].into_iter().chain(before(ledger_id, 4));
    let ledgers = ledgers.map(|ledger_id| MessageId { ledger_id, entry_id: -1 });
    entries.chain(ledgers).chain([MessageId::NONE]).filter(move |_| end.is_entry())
}

/// The source position and the checksum of an entry that came from `cluster` and is whole.
fn copy_from(cluster: &str, entry: Bytes) -> Option<(Position, u32)> {
    let frame = Frame::parse(entry).ok()?;
    frame.facts().ok()?.replicated_from().filter(|from| *from == cluster)?;
    frame.verify().ok()?;
    let properties = frame.metadata().ok()?.properties;
    let position = properties.iter().find(|property| property.key == SOURCE_POSITION_PROPERTY)?;
    Some((position.value.parse().ok()?, frame.checksum()?))
}

/// From either end: four times the default window.
const ENTRIES_MAX: usize = 1 << 19;
