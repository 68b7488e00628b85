//! Finds entries by time and by position.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use georepl_cursor::{ManagedLedger, Offset, Position, ReadError, StartAt};
use georepl_replicator::message::Frame;

use crate::error::Error;
pub use crate::region::resolve_position;

/// A position that means `offset` however the topic grows.
pub(crate) fn position_at(topic: &ManagedLedger, offset: Offset) -> StartAt {
    let previous =
        offset.get().checked_sub(1).and_then(|last| topic.position_of(Offset::new(last)));
    previous.map_or(StartAt::Earliest, |at| {
        StartAt::Position(Position::new(at.ledger, at.entry.next()))
    })
}

/// The offset after the last entry that is older than `time`, by binary search. Entries without a
/// timestamp go with the next entry that has one, so they are never skipped on a guess.
pub(crate) async fn search(topic: &ManagedLedger, time: SystemTime) -> Result<Offset, Error> {
    let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    // Timestamps are truncated to milliseconds.
    let time = Duration::from_millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let (mut low, mut high) = (topic.start(), topic.end());
    while low < high {
        let middle = low.plus(high.since(low) / 2);
        match first_timestamp(topic, middle, high).await? {
            Some((at, timestamp)) if timestamp < time => low = at.plus(1),
            _ => high = middle,
        }
    }
    Ok(low)
}

async fn first_timestamp(
    topic: &ManagedLedger,
    mut at: Offset,
    end: Offset,
) -> Result<Option<(Offset, Duration)>, Error> {
    while at < end {
        let entry = match topic.read(at, at.plus(1), u64::MAX).await {
            Ok(mut entries) => entries.pop(),
            // Retention has deleted it during the search.
            Err(ReadError::Trimmed { .. }) => return Ok(Some((at, Duration::ZERO))),
            Err(error) if error.lost().is_some() => None,
            Err(error) => return Err(Error::other(format!("cannot search by time: {error}"))),
        };
        if let Some(ms) = entry.and_then(|entry| Frame::parse(entry.payload).ok()?.timestamp_ms()) {
            return Ok(Some((at, Duration::from_millis(ms))));
        }
        at = at.plus(1);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use georepl_replicator::EmbeddedTopics;
    use georepl_replicator::message::{MessageMetadata, compose};

    use super::*;
    use crate::region::Region;

    #[tokio::test]
    async fn search_skips_only_up_to_the_last_older_entry() {
        let region = Region::builder().in_memory();
        let topic = region.topic("persistent://public/default/orders").await.unwrap();
        // Zero stands for an entry that is not a message.
        let times = [0, 10, 20, 20, 20, 0, 0, 0, 30, 40, 0];
        for length in 0..=times.len() {
            for ms in 0..45 {
                let older = times[..length].iter().rposition(|time| (1..ms).contains(time));
                let found = search(topic.ledger(), UNIX_EPOCH + Duration::from_millis(ms)).await;
                assert_eq!(found.unwrap().get(), older.map_or(0, |at| at as u64 + 1), "{ms} ms");
            }
            let entry = match times.get(length) {
                None | Some(0) => "garbage".into(),
                Some(&publish_time) => {
                    compose(&MessageMetadata { publish_time, ..Default::default() }, b"order")
                }
            };
            topic.ledger().append(entry).await.unwrap();
        }
    }
}
