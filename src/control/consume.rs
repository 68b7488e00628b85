//! The `consume` command. It reads a topic without a durable cursor.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use georepl::admin::resolve_position;
use georepl::cursor::{
    Entry, ManagedCursor, Offset, Position, ReadEntriesError, ReadFailed, ReadLimits, ReadRefused,
};
use georepl::replicator::message::Frame as Message;

use super::failure::Failure;
use super::framing::{Frame, FramingError, Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{ConsumeRequest, Consumed, Reply, Start, Until, position};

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
    let region = owner.region()?;
    let mut ledger = owner.admin.inspect_topic(&request.topic).await?;
    let mut end = ledger.end();
    // A resume position may have been deleted, but one that the user named must exist.
    if let Start::Position { ledger: id, entry } = request.from {
        resolve_position(&ledger, position(id, entry))?;
    }
    let mut from = match request.from {
        Start::Latest => ledger.last_confirmed().map_or(Start::Earliest, Start::after),
        from => from,
    };
    let mut cursor = ManagedCursor::reader(&ledger, from.at()).map_err(Failure::failed)?;
    let mut consumed = Consumed { topic: request.topic, entries: 0, last: None, left: 0 };
    // The client needs the range to resume with another owner.
    let wanted = (request.until == Until::End)
        .then(|| end.since(cursor.read_position()).min(request.count.unwrap_or(u64::MAX)));
    let mut start = serde_json::json!({ "from": from, "wanted": wanted });
    if request.stored {
        start["stored"] = true.into();
    }
    outbox.send(&Reply::Progress(start)).await?;
    let ending = || owner.shut_down("run the command again");
    let (mut outdated, mut retried_at) = (false, None);
    loop {
        let left = request.count.map_or(u64::MAX, |count| count - consumed.entries);
        let backlog = end.since(cursor.read_position());
        let wanted = match request.until {
            Until::End => left.min(backlog),
            Until::Stopped => left,
        };
        if wanted == 0 {
            return Ok(consumed);
        }
        let entries = u32::try_from(wanted).unwrap_or(u32::MAX).min(READ_ENTRIES);
        let limits = ReadLimits { entries, bytes: READ_BYTES };
        let exhausted = backlog == 0 && ledger.is_read_only() && !ledger.is_terminated();
        let read = tokio::select! {
            biased;
            // The client resumes after the last entry that it received.
            () = owner.closing() => return Err(ending()),
            () = inbox.end() => {
                // With `--follow`, an interruption is the normal end.
                consumed.left = if request.until == Until::End { wanted } else { 0 };
                return Ok(consumed);
            }
            newer = region.follow_topic(&consumed.topic), if exhausted || outdated => {
                let last = ledger.position_of(Offset::new(end.get().saturating_sub(1)));
                let newer = newer.map_err(Failure::failed)?;
                let deleted = || Failure::failed(format!("topic {} was deleted", consumed.topic));
                ledger = newer.ok_or_else(deleted)?;
                cursor = ManagedCursor::reader(&ledger, from.at()).map_err(Failure::failed)?;
                end = match request.until {
                    Until::End => last.and_then(|at| ledger.offset_of(at)).map_or(Offset::ZERO, |at| at.plus(1)),
                    Until::Stopped => ledger.end(),
                };
                outdated = false;
                continue;
            }
            read = cursor.read_entries_or_wait(limits), if !outdated => read,
        };
        let entries = match read {
            Ok(entries) => entries,
            Err(
                ReadEntriesError::Terminated
                | ReadEntriesError::Refused(ReadRefused::Terminated { .. }),
            ) => return Ok(consumed),
            // An owner may have trimmed the topic since the view was opened.
            Err(ReadEntriesError::Failed(ReadFailed { lost: Some(at), .. }))
                if ledger.is_read_only() && retried_at != Some(at) =>
            {
                (outdated, retried_at) = (true, Some(at));
                continue;
            }
            Err(ReadEntriesError::Failed(ReadFailed { message, lost: Some(at) })) => {
                // If the whole ledger is lost, skip all of it.
                let lost = ledger.read_at(at).await.err().and_then(|error| error.lost());
                let last = lost.map_or(at.entry, |lost| lost.last);
                let next = Position::new(at.ledger, last.next());
                let message = format!("{message}; continue after it with --from {next}");
                return Err(Failure::failed(message));
            }
            Err(error) => return Err(Failure::failed(error)),
        };
        for entry in entries {
            consumed.entries += 1;
            from = Start::after(entry.position);
            consumed.last = Some(entry.position.to_string());
            let data = if request.stored {
                encode_at(entry.position, &entry.payload)
            } else {
                encode(&entry)
            };
            outbox.feed(Frame::Data(data)).await?;
        }
        outbox.flush().await?;
    }
}

/// Position, then payload. An entry that is not a valid message is sent as stored.
pub(super) fn encode(entry: &Entry) -> Bytes {
    let message = Message::parse(entry.payload.clone());
    let payload = message.map_or_else(|_| entry.payload.clone(), |message| message.payload());
    encode_at(entry.position, &payload)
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
