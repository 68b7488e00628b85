//! Reads a scan as a stream of messages.

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use georepl_cursor::Position;
use georepl_replicator::message::{Facts, Frame};
use georepl_replicator::verify::{Item, Scan, Stored};

use crate::error::Error;

/// The messages for which `describe` returns a value, with that.
pub(crate) fn select<T: Send + 'static>(
    scan: Scan<Stored>,
    describe: impl Fn(Position, &Facts<'_>) -> Option<T> + Send + 'static,
) -> BoxStream<'static, Result<(Position, T), Error>> {
    let value = move |item| {
        let Item::Entry((position, entry)) = item else { return None };
        let frame = Frame::parse(entry).ok()?;
        Some(Ok((position, describe(position, &frame.facts().ok()?)?)))
    };
    let batches = scan.map_ok(move |batch| Vec::from_iter(batch.into_iter().filter_map(&value)));
    batches.map_ok(stream::iter).map_err(Error::from).try_flatten().boxed()
}
