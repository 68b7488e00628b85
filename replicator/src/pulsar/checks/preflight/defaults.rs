//! What changes for the applications although every policy is copied.

use super::judge::{DEFAULTS, checked, ok, unknown, unseen, warning};
use crate::pulsar::client::admin::{AdminError, BATCH_INDEX_ACKS, BrokerSettings, found};
use crate::pulsar::client::error::one_line;
use crate::pulsar::client::finding::Checked;
use crate::pulsar::{PulsarRemote, PulsarSource};

/// The broker settings that applications notice. The retention is copied as a policy.
const NOTICED: [&str; 21] = [
    BATCH_INDEX_ACKS,
    "allowAutoSubscriptionCreation",
    "allowAutoTopicCreation",
    "allowAutoTopicCreationType",
    "backlogQuotaDefaultLimitBytes",
    "backlogQuotaDefaultLimitGB",
    "backlogQuotaDefaultLimitSecond",
    "backlogQuotaDefaultRetentionPolicy",
    "brokerDeduplicationEnabled",
    "brokerDeleteInactiveTopicsEnabled",
    "brokerDeleteInactiveTopicsMode",
    "brokerServiceCompactionThresholdInBytes",
    "delayedDeliveryEnabled",
    "isSchemaValidationEnforced",
    "managedLedgerOffloadDriver",
    "maxUnackedMessagesPerConsumer",
    "schemaCompatibilityStrategy",
    "subscriptionExpirationTimeMinutes",
    "topicCompactionRetainNullKey",
    "transactionCoordinatorEnabled",
    "ttlDurationDefaultInSeconds",
];

impl PulsarRemote {
    /// Why a running consumer must not switch to a remote with lower message IDs.
    #[doc(hidden)]
    pub const LOWER_IDS: &str = "the remote's ledger IDs are lower, so a consumer with cumulative \
        acknowledgements that switches clusters without a restart discards its messages; restart it";

    /// Compares the settings of both clusters' brokers.
    #[doc(hidden)]
    pub async fn check_defaults(&self, source: &PulsarSource) -> Checked {
        let settings = tokio::try_join!(
            source.admin().broker_settings(),
            self.cluster.admin().broker_settings()
        );
        let outcome = match settings.map(|(ours, theirs)| differences(&ours, &theirs)) {
            Err(error) => unknown(error),
            Ok(None) => unseen(
                DEFAULTS,
                "the brokers' defaults, such as deduplication, the TTL, the quota and batch-index \
                 acknowledgements, were not compared, because only a superuser may read them",
            ),
            Ok(Some(found)) if found.is_empty() => ok("the brokers have the same defaults"),
            Ok(Some(found)) => warning(format!(
                "the brokers' defaults differ, and are not copied: {}",
                found.join("; ")
            )),
        };
        checked(None, "broker-defaults", outcome)
    }

    /// Compares the next message IDs of a topic, and of its original `source_topic`.
    #[doc(hidden)]
    pub async fn check_message_ids(
        &self,
        topic: &str,
        source: &PulsarSource,
        source_topic: &str,
    ) -> Checked {
        let outcome = match self.has_lower_ids(topic, source, source_topic).await {
            Ok(Some(true)) => warning(Self::LOWER_IDS),
            Ok(Some(false)) => ok("the remote's ledger IDs are higher for now"),
            Ok(None) => warning(
                "the ledger IDs cannot be compared before the copy; if the remote's are lower, a \
                 consumer with cumulative acknowledgements needs a restart to switch clusters",
            ),
            Err(error) => warning(format!("cannot compare the ledger IDs: {error}")),
        };
        checked(Some(topic), "message-ids", outcome)
    }

    async fn has_lower_ids(
        &self,
        topic: &str,
        source: &PulsarSource,
        source_topic: &str,
    ) -> Result<Option<bool>, AdminError> {
        let Some(theirs) = found(self.cluster.admin().internal_stats(topic).await)? else {
            return Ok(None);
        };
        let ours = found(source.admin().internal_stats(source_topic).await)?;
        Ok(Some(ours.is_some_and(|ours| theirs.ledgers.end() < ours.ledgers.end())))
    }
}

/// `None` if a role may not read the settings. A setting that one release lacks is left out.
fn differences(source: &BrokerSettings, remote: &BrokerSettings) -> Option<Vec<String>> {
    source.text("clusterName").and_then(|_| remote.text("clusterName"))?;
    let mut found = Vec::new();
    for name in NOTICED {
        let [ours, theirs] = [source, remote].map(|settings| match settings.text(name) {
            Some("") => Some("not set".into()),
            None if name == "managedLedgerOffloadDriver" => Some("not set".into()),
            value => value.map(one_line),
        });
        if let Some((ours, theirs)) = ours.zip(theirs)
            && ours != theirs
        {
            let blocks = name == BATCH_INDEX_ACKS && ours == "true";
            let effect = if blocks { ", which blocks the cut-over of batched topics" } else { "" };
            found
                .push(format!("{name} is {ours} at the source and {theirs} at the remote{effect}"));
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_that_a_role_cannot_read_are_not_equal() {
        let brokers = |name: &str, value: &str| {
            BrokerSettings(json!({"clusterName": name, "brokerDeduplicationEnabled": value}))
        };
        let west = brokers("west", "true");
        assert_eq!(differences(&west, &brokers("east", "true")), Some(Vec::new()));
        assert_eq!(
            differences(&west, &brokers("east", "false")).unwrap(),
            ["brokerDeduplicationEnabled is true at the source and false at the remote"]
        );
        assert_eq!(differences(&west, &BrokerSettings(json!(null))), None);
    }
}
