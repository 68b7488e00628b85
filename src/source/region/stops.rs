//! Why the last replicator of a topic stopped. The record is a topic property, so it survives the process.
//!
//! | property of the topic | value |
//! |---|---|
//! | `georepl.stopped@REMOTE` | milliseconds since 1970, a space, why |
//! | `georepl.stopped-reason@REMOTE` | the same milliseconds, a space, the reason's name |
//!
//! A replicator that drains the backlog removes the record.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_cursor::ManagedLedger;
use georepl_replicator::Reason;

use crate::source::{Stop, age, cut, now_ms};

/// The record for a remote, among a topic's properties.
pub(crate) fn last(properties: &BTreeMap<String, String>, remote: &str) -> Option<Stop> {
    let (at, why) = parse(properties.get(&property(remote))?)?;
    let name = properties.get(&reason_property(remote)).and_then(|text| parse(text));
    // A reason with another time belongs to an earlier stop.
    let reason = name.filter(|name| name.0 == at).map(|name| name.1.to_owned());
    Some(Stop { ago: age(at), reason, why: why.to_owned() })
}

/// The remote whose record a property is.
pub(super) fn remote_of(property: &str) -> Option<&str> {
    property.strip_prefix(PROPERTY)
}

fn parse(text: &str) -> Option<(&str, &str)> {
    text.split_once(' ').filter(|(at, _)| at.parse::<u64>().is_ok())
}

/// Writes or removes the record. A failed write is only logged.
pub(crate) async fn record(ledger: &ManagedLedger, remote: &str, why: Option<&str>) {
    write(ledger, remote, why, None).await;
}

/// As [`record`], with a replicator's reason.
pub(crate) async fn record_reason(ledger: &ManagedLedger, remote: &str, reason: Option<&Reason>) {
    write(ledger, remote, reason.map(Reason::to_string).as_deref(), reason.map(Reason::name)).await;
}

/// The reason of a topic without a replicator that a question to the remote has left in doubt.
pub(crate) const UNCHECKED: &str = "unchecked";

/// Records [`UNCHECKED`], unless the topic has a record.
pub(crate) async fn record_unchecked(ledger: &ManagedLedger, remote: &str, why: &str) {
    if last(&ledger.properties().await, remote).is_none() {
        write(ledger, remote, Some(why), Some(UNCHECKED)).await;
    }
}

pub(crate) async fn is_unchecked(ledger: &ManagedLedger, remote: &str) -> bool {
    let stop = last(&ledger.properties().await, remote);
    stop.is_some_and(|stop| stop.reason.as_deref() == Some(UNCHECKED))
}

async fn write(ledger: &ManagedLedger, remote: &str, why: Option<&str>, name: Option<&str>) {
    // The common case needs no write.
    if why.is_none() && !ledger.properties().await.contains_key(&property(remote)) {
        return;
    }
    let now = now_ms();
    let value = |text: Option<&str>| text.map(|text| format!("{now} {}", cut(text)));
    let changes = [(property(remote), value(why)), (reason_property(remote), value(name))];
    if let Err(error) = ledger.set_properties(changes).await {
        tracing::warn!(topic = ledger.name(), remote, "cannot record the stop reason: {error}");
    }
}

/// As [`record`], for a failure that recurs with every retry. An unchanged reason is written once a minute.
pub(crate) async fn record_retry(ledger: &ManagedLedger, remote: &str, why: &str) {
    let last = last(&ledger.properties().await, remote);
    if last.is_none_or(|last| last.why != cut(why) || last.ago > Duration::from_secs(60)) {
        record(ledger, remote, Some(why)).await;
    }
}

fn property(remote: &str) -> String {
    format!("{PROPERTY}{remote}")
}

fn reason_property(remote: &str) -> String {
    format!("georepl.stopped-reason@{remote}")
}

const PROPERTY: &str = "georepl.stopped@";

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
        let stop = async |remote| super::last(&ledger.properties().await, remote);
        let last = async |remote| stop(remote).await.map(|stop| stop.why);
        record(ledger, "east", Some("no answer")).await;
        record(ledger, "north", Some(&"é".repeat(1_000))).await;
        assert_eq!(last("east").await.as_deref(), Some("no answer"));
        assert_eq!(last("north").await, Some("é".repeat(500)));
        assert_eq!(last("south").await, None);
        assert!(stop("east").await.unwrap().ago < Duration::from_secs(3_600));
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
            let stop = last(&topic.ledger().properties().await, "east").unwrap();
            assert_eq!(stop.reason.as_deref(), expected);
        }
    }

    #[test]
    fn malformed_record_is_ignored() {
        for text in ["", "17", "x y", "-1 why", "99999999999999999999 why"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
