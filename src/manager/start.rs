//! Where a new replication starts, and the search for an entry by time.

use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use georepl_cursor::{ManagedLedger, Offset, Position, ReadError, StartAt};
use georepl_replicator::message::Frame;

use crate::error::Error;

/// Where a replication starts if the topic has no cursor for the remote yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// At the topic's first entry.
    #[default]
    Earliest,
    /// At the topic's end when the cursor is created. A topic that is created while the manager is
    /// waiting for it is replicated from its first entry.
    Latest,
    /// At the first entry that was published at or after this time.
    Time(SystemTime),
    /// Where Pulsar's own replicator to the remote is, to take over from it. Only for a Pulsar source.
    Replicator,
}

impl Start {
    pub(super) const NEEDS_PULSAR: &str =
        "the start `replicator` needs a Pulsar cluster as the source";

    pub(crate) async fn resolve(self, topic: &ManagedLedger) -> Result<StartAt, Error> {
        Ok(match self {
            Self::Earliest => StartAt::Earliest,
            Self::Latest => StartAt::Latest,
            Self::Time(time) => position_at(topic, search(topic, time).await?),
            Self::Replicator => return Err(Error::invalid(Self::NEEDS_PULSAR)),
        })
    }
}

/// Parses `earliest`, `latest`, `replicator`, an RFC 3339 time, or a duration before now such as `2h ago` or `2h`.
impl FromStr for Start {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let ago = || humantime::parse_duration(text.strip_suffix(" ago").unwrap_or(text)).ok();
        let before_now = |ago| SystemTime::now().checked_sub(ago).unwrap_or(UNIX_EPOCH);
        match text {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            "replicator" => Ok(Self::Replicator),
            _ => rfc3339(text).or_else(|| ago().map(before_now)).map(Self::Time).ok_or_else(|| {
                Error::invalid(format!(
                    "invalid start {text:?}; use earliest, latest, a time such as \
                     2026-03-01T12:00:00Z, or a duration such as \"2h ago\""
                ))
            }),
        }
    }
}

/// `humantime` parses only times in UTC, so the offset is applied here.
fn rfc3339(text: &str) -> Option<SystemTime> {
    let text = text.to_ascii_uppercase();
    if text.ends_with('Z') {
        return humantime::parse_rfc3339(&text).ok();
    }
    let (local, offset) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let local = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
    let (sign, offset) = offset.split_at_checked(1)?;
    let offset = humantime::parse_rfc3339(&format!("1970-01-01T{offset}:00Z")).ok()?;
    let offset = offset.duration_since(UNIX_EPOCH).ok()?;
    match sign {
        "+" => local.checked_sub(offset),
        "-" => local.checked_add(offset),
        _ => None,
    }
}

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
async fn search(topic: &ManagedLedger, time: SystemTime) -> Result<Offset, Error> {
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

    #[test]
    fn times_are_parsed_with_their_offset_and_durations_count_back_from_now() {
        let noon = Ok(Start::Time(UNIX_EPOCH + Duration::from_secs(1_772_366_400)));
        for text in
            ["2026-03-01T12:00:00Z", "2026-03-01t13:30:00+01:30", "2026-03-01T04:00:00.000-08:00"]
        {
            assert_eq!(text.parse(), noon, "{text}");
        }
        for text in ["2h", "2h ago", "1h 60m ago"] {
            let (before, parsed) = (SystemTime::now(), text.parse());
            let Ok(Start::Time(time)) = parsed else { panic!("{parsed:?}") };
            let now = time + Duration::from_secs(7_200);
            assert!(before <= now && now <= SystemTime::now(), "{text}");
        }
        let no_zone = "2026-03-01T12:00:00";
        for text in
            ["", "ago", "7", "-2h", "2026-03-01", no_zone, "2026-03-01T12:00:00+1:000", "ééé"]
        {
            let error = text.parse::<Start>().unwrap_err().to_string();
            assert!(error.contains("2h ago"), "{text}: {error}");
        }
    }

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
