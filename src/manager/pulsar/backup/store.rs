//! How a backup takes what a topic has beside its messages.

use async_trait::async_trait;
use georepl_cursor::key_name;
use georepl_replicator::pulsar::Schema;
use georepl_storage::Expected;
use serde::{Deserialize, Serialize};

use super::policy_record::PolicyRecord;
use super::positions::{Records, SubscriptionPositions, folder, unreadable};
use super::runs::{RunUpdate, Step};
use super::{overlap, retention};
use crate::error::Error;
use crate::error::StoreFailure::{NameTaken, Repeats};
use crate::region::Region;

/// `replicate` prints the warnings of this log target, also without `--follow`.
const NOTICES: &str = "georepl::manager::notices::backup";

/// Fails if `topic` gets the copies of another topic of the cluster than `source_topic`.
async fn require_own(
    region: &Region,
    (topic, cluster): (&str, &str),
    source_topic: &str,
) -> Result<(), Error> {
    let Records { positions, runs, .. } = Records::load(region, topic).await?;
    let positions = positions.iter().map(|it| (&it.cluster, it.source_topic.as_deref()));
    let names = positions.chain(runs.iter().map(|it| (&it.cluster, it.source_topic())));
    match names.filter(|it| it.0 == cluster).filter_map(|it| it.1).find(|it| *it != source_topic) {
        Some(other) => {
            Err(NameTaken.error(format!("{topic} gets the copies of {other}, {NameTaken}")))
        }
        None => Ok(()),
    }
}

/// A backup that stores subscription positions beside its messages. A [`Region`] is one.
#[async_trait]
pub trait SubscriptionStore: Send + Sync {
    /// Durably replaces the positions that the topic has from the same cluster.
    async fn store_subscriptions(
        &self,
        topic: &str,
        positions: SubscriptionPositions,
    ) -> Result<(), Error>;

    /// Stores the schemas that the topic lacks, in order.
    async fn store_schemas(&self, topic: &str, history: SchemaHistory) -> Result<(), Error>;

    /// Replaces the policies of one namespace, topic or partition.
    async fn store_policies(&self, record: PolicyRecord) -> Result<(), Error>;

    /// Records how far a run has got, so that a restore notices an interruption.
    async fn update_runs(&self, update: RunUpdate) -> Result<(), Error>;

    /// Whether the topic is known never to have had an entry.
    async fn is_unused(&self, topic: &str) -> Result<bool, Error>;
}

/// A topic's schemas in Pulsar's encoding, oldest first.
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SchemaHistory(pub(crate) Vec<Vec<u8>>);

#[async_trait]
impl SubscriptionStore for Region {
    async fn store_subscriptions(
        &self,
        topic: &str,
        mut positions: SubscriptionPositions,
    ) -> Result<(), Error> {
        let cluster = key_name(&positions.cluster).map_err(Error::invalid)?;
        let (begins, is_direct) = (positions.upcoming.is_some(), !positions.indirect);
        let (key, store) = (format!("{}/{cluster}", folder(topic)?), self.store());
        let stored = store.get(&key).await.map_err(Error::other)?;
        let before = stored.as_ref().map(|it| SubscriptionPositions::decode(&it.value)).transpose();
        let before = before.map_err(|why| unreadable(topic, &why))?;
        if let Some(name) = positions.source_topic.as_ref().filter(|_| !positions.indirect) {
            require_own(self, (topic, &positions.cluster), name).await?;
        }
        if let Some(upcoming) = positions.upcoming.take() {
            if before.as_ref().is_some_and(|it| it.entries > Some(0)) {
                return Err(Repeats.error(format!("this is a copy of a backup, and {Repeats}")));
            }
            if !upcoming.is_empty()
                && let Some(backup) = self.inspect(topic).await?
                && overlap::has_any(&backup, &positions.cluster, &upcoming).await?
            {
                return Err(Repeats.error(format!(
                    "the backup has this topic from another cluster or from before a restore, and {Repeats}"
                )));
            }
        }
        match before {
            Some(before) if positions.is_unread() => {
                let was_whole = before.lacks.is_none() || before.failed_in.is_some();
                let failed_in =
                    positions.failed_in.filter(|it| was_whole && it.is_later_than(&before.topic));
                if failed_in.is_some() && positions.is_empty {
                    return Ok(());
                }
                positions = SubscriptionPositions { lacks: positions.lacks, failed_in, ..before }
            }
            // A cluster's ledger IDs only grow.
            Some(before)
                if positions.indirect
                    && !before.indirect
                    && positions.replicated <= before.replicated =>
            {
                return Ok(());
            }
            _ if positions.indirect => {}
            before => positions.succeed(before),
        }
        let value = serde_json::to_vec(&positions).map_err(Error::other)?;
        if stored.as_ref().is_none_or(|stored| stored.value != value) {
            let expected = stored.map_or(Expected::Absent, |it| Expected::Version(it.version));
            store.put(&key, value.into(), expected).await.map_err(Error::other)?;
        }
        // These positions await whatever an earlier run has left.
        let topics = Vec::from_iter(begins.then(|| topic.to_owned()));
        let cluster = positions.cluster.clone();
        RunUpdate { cluster, topics, step: Step::Replaced }.apply(self).await?;
        let Some(backup) = self.inspect(topic).await?.filter(|_| is_direct) else { return Ok(()) };
        let stored = [positions];
        if begins && retention::may_lack_keys(&backup, &stored).await {
            tracing::warn!(target: NOTICES, topic, "{}", retention::LACKS_KEYS);
        }
        retention::check_current(&backup, &stored).await
    }

    async fn store_policies(&self, record: PolicyRecord) -> Result<(), Error> {
        record.store(self).await
    }

    async fn update_runs(&self, update: RunUpdate) -> Result<(), Error> {
        if let Step::Checked(name) | Step::Reading { source_topic: name, .. } = &update.step {
            for topic in &update.topics {
                require_own(self, (topic, &update.cluster), name).await?;
            }
        }
        update.apply(self).await
    }

    async fn store_schemas(&self, topic: &str, history: SchemaHistory) -> Result<(), Error> {
        for encoded in history.0 {
            let schema =
                Schema::from_bytes(&encoded).ok_or_else(|| Error::invalid("invalid schema"))?;
            self.schema_store().register(topic, &schema).await.map_err(Error::other)?;
        }
        Ok(())
    }

    async fn is_unused(&self, topic: &str) -> Result<bool, Error> {
        let Some(ledger) = self.inspect(topic).await? else { return Ok(true) };
        Ok(ledger.end() == ledger.start() && ledger.trimmed_entries().await == 0)
    }
}
