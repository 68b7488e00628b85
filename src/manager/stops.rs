//! Why the last replicator of a topic stopped. The record is a topic property, so it survives the process.
//!
//! | property of the topic | value |
//! |---|---|
//! | `georepl.stopped@REMOTE` | milliseconds since 1970, a space, why |
//! | `georepl.stopped-reason@REMOTE` | the same milliseconds, a space, the reason's name |
//!
//! A replicator that drains the backlog removes the record.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use georepl_cursor::ManagedLedger;
use georepl_replicator::Reason;

/// Why a replicator stopped, and when.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stop {
    at: SystemTime,
    pub(crate) why: String,
    /// The [`Reason::name`], if a replicator was running.
    pub(crate) reason: Option<String>,
}

impl Stop {
    /// The record for a remote.
    pub(crate) async fn last(ledger: &ManagedLedger, remote: &str) -> Option<Self> {
        let properties = ledger.properties().await;
        let stop = Self::parse(properties.get(&property(remote))?)?;
        let name = properties.get(&reason_property(remote)).and_then(|text| Self::parse(text));
        // Version 0.1.0 replaces only the first property.
        Some(Self { reason: name.filter(|name| name.at == stop.at).map(|name| name.why), ..stop })
    }

    /// The remotes that have a record.
    pub(crate) async fn remotes(ledger: &ManagedLedger) -> Vec<String> {
        let properties = ledger.properties().await;
        let remotes = properties.keys().filter_map(|name| name.strip_prefix(PROPERTY));
        remotes.map(ToOwned::to_owned).collect()
    }

    /// The age of the record. Zero if the clock was set back.
    pub(crate) fn ago(&self) -> Duration {
        SystemTime::now().duration_since(self.at).unwrap_or_default()
    }

    fn parse(text: &str) -> Option<Self> {
        let (at, why) = text.split_once(' ')?;
        let at = UNIX_EPOCH.checked_add(Duration::from_millis(at.parse().ok()?))?;
        Some(Self { at, why: why.to_owned(), reason: None })
    }
}

/// Writes or removes the record. A failed write is only logged.
pub(crate) async fn record(ledger: &ManagedLedger, remote: &str, why: Option<&str>) {
    write(ledger, remote, why, None).await;
}

/// As [`record`], with a replicator's reason.
pub(super) async fn record_reason(ledger: &ManagedLedger, remote: &str, reason: Option<&Reason>) {
    write(ledger, remote, reason.map(Reason::to_string).as_deref(), reason.map(Reason::name)).await;
}

async fn write(ledger: &ManagedLedger, remote: &str, why: Option<&str>, name: Option<&str>) {
    // The common case needs no write.
    if why.is_none() && !ledger.properties().await.contains_key(&property(remote)) {
        return;
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let value = |text: Option<&str>| text.map(|text| format!("{now} {}", cut(text)));
    let changes = [(property(remote), value(why)), (reason_property(remote), value(name))];
    if let Err(error) = ledger.set_properties(changes).await {
        tracing::warn!(topic = ledger.name(), remote, "cannot record the stop reason: {error}");
    }
}

/// As [`record`], for a failure that recurs with every retry. An unchanged reason is written once a minute.
pub(crate) async fn record_retry(ledger: &ManagedLedger, remote: &str, why: &str) {
    let last = Stop::last(ledger, remote).await;
    if last.is_none_or(|last| last.why != cut(why) || last.ago() > Duration::from_secs(60)) {
        record(ledger, remote, Some(why)).await;
    }
}

/// A duration in its largest unit.
pub(crate) fn approximate(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [(86_400, "days"), (3_600, "h"), (60, "min")];
    let unit = units.into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "s"));
    format!("{} {name}", seconds / unit)
}

fn property(remote: &str) -> String {
    format!("{PROPERTY}{remote}")
}

fn reason_property(remote: &str) -> String {
    format!("georepl.stopped-reason@{remote}")
}

const PROPERTY: &str = "georepl.stopped@";

pub(super) fn cut(why: &str) -> &str {
    &why[..why.floor_char_boundary(WHY_BYTES_MAX)]
}

/// The reason includes text from the remote, and a topic's metadata must stay small.
const WHY_BYTES_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use crate::Region;
    use georepl_replicator::EmbeddedTopics;

    use super::*;

    #[tokio::test]
    async fn last_stop_is_recorded_for_each_remote_until_it_is_cleared() {
        let region = Region::builder().in_memory();
        let topic = region.topic("persistent://public/default/orders").await.unwrap();
        let ledger = topic.ledger();
        let last = async |remote| Stop::last(ledger, remote).await.map(|stop| stop.why);
        record(ledger, "east", Some("no answer")).await;
        record(ledger, "north", Some(&"é".repeat(WHY_BYTES_MAX))).await;
        assert_eq!(last("east").await.as_deref(), Some("no answer"));
        assert_eq!(last("north").await, Some("é".repeat(WHY_BYTES_MAX / 2)));
        assert_eq!(last("south").await, None);
        assert!(Stop::last(ledger, "east").await.unwrap().ago() < Duration::from_secs(3_600));
        record(ledger, "east", None).await;
        assert_eq!(last("east").await, None);
        assert!(last("north").await.is_some());
    }

    #[tokio::test]
    async fn stored_reason_name_counts_only_with_the_record_that_it_was_written_with() {
        let region = Region::builder().in_memory();
        let topic = region.topic("persistent://public/default/orders").await.unwrap();
        for (record, expected) in [("17 is corrupt", Some("unreadable")), ("18 is down", None)] {
            let stored = [
                ("georepl.stopped@east", record),
                ("georepl.stopped-reason@east", "17 unreadable"),
            ];
            let stored = stored.map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
            topic.ledger().set_properties(stored).await.unwrap();
            let stop = Stop::last(topic.ledger(), "east").await.unwrap();
            assert_eq!(stop.reason.as_deref(), expected);
        }
    }

    #[test]
    fn malformed_record_is_ignored() {
        for text in ["", "17", "x y", "-1 why", "99999999999999999999 why"] {
            assert_eq!(Stop::parse(text), None, "{text}");
        }
    }

    #[test]
    fn durations_are_shown_in_their_largest_unit() {
        for (seconds, text) in [
            (0, "0 s"),
            (119, "119 s"),
            (120, "2 min"),
            (7_199, "119 min"),
            (7_200, "2 h"),
            (172_800, "2 days"),
        ] {
            assert_eq!(approximate(Duration::from_secs(seconds)), text);
        }
    }
}
