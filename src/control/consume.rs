//! The `consume` command. It reads a topic without a durable cursor.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use georepl::TopicReader;
use georepl::admin::resolve_position;
use georepl::cursor::{Entry, Position, ReadLimits};
use tokio::sync::OwnedSemaphorePermit;

use super::failure::Failure;
use super::framing::{Frame, FramingError, Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{ConsumeRequest, Consumed, Reply, Start, Until, position};
use super::read_budget::ReadBudget;

/// The content of a data frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConsumedEntry {
    pub(crate) position: Position,
    pub(crate) payload: Bytes,
}

/// Streams entries until the end, the requested count, or a cancellation.
pub(super) async fn run(
    owner: &Owner,
    request: ConsumeRequest,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Consumed, Failure> {
    let (region, topic) = (owner.region()?, &request.topic);
    let is_resumed = matches!(request.from, Start::After { .. });
    let mut waits = request.until == Until::Stopped;
    let ledger = match region.readable_topic(topic).await {
        // The earlier owner may have crashed, and its ownership lease has not expired yet.
        Err(error) if is_resumed && region.other_owner(topic).await.is_some() => {
            // The view ends at the LAC, which may be before the rest of the range.
            waits |= request.count.is_some();
            region.follow_topic(topic).await.ok().flatten().ok_or(error)?
        }
        ledger => ledger?,
    };
    // A resume position may have been deleted, but one that the user named must exist.
    if let Start::Position { ledger: id, entry } = request.from {
        resolve_position(&ledger, position(id, entry))?;
    }
    let from = match request.from {
        Start::Latest => ledger.last_confirmed().map_or(Start::Earliest, Start::after),
        from => from,
    };
    let reader = TopicReader::new(region, ledger, from.at())?.limited();
    let mut reader = if waits { reader.following() } else { reader };
    let mut consumed = Consumed { topic: request.topic, entries: 0, last: None, left: 0 };
    let count = request.count.unwrap_or(u64::MAX);
    // The client needs the range to resume with another owner.
    let available = |reader: &TopicReader<'_>| if waits { u64::MAX } else { reader.backlog() };
    let wanted = (request.until == Until::End).then(|| available(&reader).min(count));
    let mut start = serde_json::json!({ "from": from, "wanted": wanted });
    outbox.send(&Reply::Progress(start.clone())).await?;
    loop {
        let wanted = (count - consumed.entries).min(available(&reader));
        if reader.take_missed() {
            start["trimmed"] = true.into();
            outbox.send(&Reply::Progress(start.clone())).await?;
        }
        if wanted == 0 || (request.until == Until::End && start["trimmed"] == true && waits) {
            return Ok(consumed);
        }
        let entries = u32::try_from(wanted).unwrap_or(u32::MAX).min(READ_ENTRIES);
        let read = tokio::select! {
            biased;
            // The client resumes after the last entry that it received.
            () = owner.closing() => return Err(owner.shut_down("run the command again")),
            () = inbox.end() => {
                // With `--follow`, an interruption is the normal end.
                consumed.left = if request.until == Until::End { wanted } else { 0 };
                return Ok(consumed);
            }
            read = read_within(&owner.read_budget, &mut reader, entries) => read,
        };
        let read = read.map_err(|error| match reader.after_lost() {
            Some(next) => Failure::failed(format!("{error}; continue after it with --from {next}")),
            None => Failure::failed(error),
        });
        let Some((entries, _reservation)) = read? else { return Ok(consumed) };
        for entry in entries {
            consumed.entries += 1;
            consumed.last = Some(entry.position.to_string());
            outbox.feed(Frame::Data(encode_at(entry.position, &entry.payload))).await?;
        }
        outbox.flush().await?;
    }
}

/// The next entries, with their share of the budget. It holds no entry while it waits for that.
async fn read_within(
    budget: &ReadBudget,
    reader: &mut TopicReader<'_>,
    entries: u32,
) -> Result<Option<(Vec<Entry>, OwnedSemaphorePermit)>, georepl::Error> {
    let limits = ReadLimits { entries, bytes: budget.read_size(READ_BYTES) };
    let Some(read) = reader.next(limits).await? else { return Ok(None) };
    // The connection's buffer gets a copy.
    let size = |entry: &Entry| 2 * entry.payload.len();
    if let Some(reservation) = budget.try_reserve(read.iter().map(size).sum()) {
        return Ok(Some((read, reservation)));
    }
    reader.rewind_to(&read[0])?;
    let bytes = size(&read[0]);
    drop(read);
    let reservation = budget.reserve(bytes).await;
    Ok(reader.next(ReadLimits { entries: 1, ..limits }).await?.map(|read| (read, reservation)))
}

/// Position, then payload.
pub(super) fn encode_at(position: Position, payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(16 + payload.len());
    bytes.put_u64(position.ledger.get());
    bytes.put_u64(position.entry.get());
    bytes.put_slice(payload);
    bytes.freeze()
}

pub(crate) fn decode(mut data: Bytes) -> Result<ConsumedEntry, FramingError> {
    if data.len() < 16 {
        return Err(FramingError::Invalid("an entry without a position".into()));
    }
    let (ledger, entry) = (data.get_u64(), data.get_u64());
    Ok(ConsumedEntry { position: position(ledger, entry), payload: data })
}

/// Entries read at once.
const READ_ENTRIES: u32 = 500;
/// Bytes read at once.
const READ_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use georepl::{Region, StartAt};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_read_waits_for_the_budget_and_then_skips_nothing() {
        let (region, topic) = (Region::builder().in_memory(), "persistent://a/b/c");
        let first = region.publish(topic, georepl::Message::now(vec![0; 100_000])).await.unwrap();
        let mut reader = TopicReader::open(&region, topic, StartAt::Earliest).await.unwrap();
        let budget = ReadBudget::default();
        let others = budget.try_reserve(usize::MAX).unwrap();
        let mut read = Box::pin(read_within(&budget, &mut reader, 10));
        assert!(tokio::time::timeout(Duration::from_secs(60), &mut read).await.is_err());
        drop(others);
        assert_eq!(read.await.unwrap().unwrap().0[0].position, first);
    }
}
