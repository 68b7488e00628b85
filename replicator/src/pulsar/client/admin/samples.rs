//! Responses for unit tests. They have only the fields of Pulsar 2.10.

use serde_json::{Value, json};

use super::TopicStats;

pub(crate) fn stats() -> Value {
    json!({"storageSize": 900, "backlogSize": 900, "publishers": [], "replication": {}, "subscriptions": {}})
}

/// The topic has 900 bytes. The subscription's backlog has 500, and begins at second 1.
pub(crate) fn stats_with_backlog(subscription: &str) -> TopicStats {
    let mut stats = stats();
    stats["subscriptions"][subscription] = json!({
        "durable": true, "type": "None", "consumers": [], "lastConsumedFlowTimestamp": 0,
        "msgBacklog": 5, "backlogSize": 500, "earliestMsgPublishTimeInBacklog": 1_000,
        "lastMarkDeleteAdvancedTimestamp": 0, "msgOutCounter": 0,
        "totalMsgExpired": 0, "blockedSubscriptionOnUnackedMsgs": false,
    });
    serde_json::from_value(stats).expect("it has every field")
}

/// Ledger 3 has ten entries, and the subscription `app` has read them.
pub(crate) fn internal_stats(mark_delete: &str, individual_acks: &str) -> Value {
    json!({
        "lastConfirmedEntry": "3:9", "totalSize": 900, "entriesAddedCounter": 10, "state": "LedgerOpened",
        "ledgers": [{"ledgerId": 3, "entries": 0, "size": 0, "offloaded": false}],
        "compactedLedger": {"ledgerId": -1, "entries": -1},
        "cursors": {"app": {
            "markDeletePosition": mark_delete, "readPosition": "3:10", "individuallyDeletedMessages": individual_acks,
        }},
    })
}
