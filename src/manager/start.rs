//! Where a new replication starts.

use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

use georepl_cursor::{ManagedLedger, StartAt};

use crate::error::Error;
use crate::source::region::search::{position_at, search};

/// Where a replication starts if the topic has no cursor for the remote yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// At the topic's first entry.
    #[default]
    Earliest,
    /// At the topic's end when the cursor is created. A topic that is created while the manager is
    /// waiting for it is replicated from its first entry. A [broker's logs](super::Manager::for_logs)
    /// need a fixed [`Time`](Self::Time) instead.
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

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
}
