//! The requests about one topic.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::error::AdminError;
use super::internal_stats::{InternalStats, cursor_name};
use super::paths::{escaped, topic_path, topic_resource};
use super::reading::BACKLOG_STATS;
use super::stats::TopicStats;
use super::{Admin, Reply};
use crate::pulsar::client::error::{PulsarError, one_line};

/// The partitions of a topic share a response for so long. A broker takes longer to restart.
pub(super) const SHARED_TIME: Duration = Duration::from_secs(2);

const STATS: &str = "stats?subscriptionBacklogSize=false";
/// A cursor has no position while a broker creates it.
const INCOMPLETE_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];
const COMPACTION_POLL: Duration = Duration::from_millis(200);

/// A topic's `internal-info`, which a broker reads from the metadata store.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoredTopic {
    pub(super) creation_date: String,
    cursors: BTreeMap<String, StoredCursor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredCursor {
    creation_date: Option<String>,
    modification_date: Option<String>,
}

impl Admin<'_> {
    /// Creates a topic with so many partitions, or without any for 0.
    pub(crate) async fn create(self, topic: &str, partitions: u32) -> Result<(), AdminError> {
        let (path, body) = match partitions {
            0 => (format!("persistent/{}", topic_path(topic)?), Value::Null),
            count => (topic_resource(topic, "partitions")?, count.into()),
        };
        self.call(Method::PUT, &path, &body).await.map(drop)
    }

    pub(crate) async fn grow(self, topic: &str, partitions: u32) -> Result<(), AdminError> {
        let path = topic_resource(topic, "partitions")?;
        self.call(Method::POST, &path, &partitions.into()).await.map(drop)
    }

    pub(crate) async fn terminate(self, topic: &str) -> Result<(), AdminError> {
        self.call(Method::POST, &topic_resource(topic, "terminate")?, &Value::Null).await.map(drop)
    }

    /// Stores the cursors, closes the ledger and disconnects the clients.
    pub(crate) async fn unload(self, topic: &str) -> Result<(), AdminError> {
        self.call(Method::PUT, &topic_resource(topic, "unload")?, &Value::Null).await.map(drop)
    }

    /// It keeps the other properties.
    pub(crate) async fn set_property(
        self,
        topic: &str,
        key: &str,
        value: &str,
    ) -> Result<(), AdminError> {
        let path = topic_resource(topic, "properties")?;
        self.call(Method::PUT, &path, &json!({ key: value })).await.map(drop)
    }

    pub(crate) async fn remove_property(self, topic: &str, key: &str) -> Result<(), AdminError> {
        let path = topic_resource(topic, &format!("properties?key={}", escaped(key)))?;
        self.call(Method::DELETE, &path, &Value::Null).await.map(drop)
    }

    /// Compacts the topic up to its end, and waits for that.
    pub(crate) async fn compact(self, topic: &str) -> Result<(), AdminError> {
        let path = topic_resource(topic, "compaction")?;
        // A compaction that is running may end at an earlier entry.
        self.compaction_result(&path).await?;
        self.call(Method::PUT, &path, &Value::Null).await?;
        let result = self.compaction_result(&path).await?;
        if result["status"] == "ERROR" {
            let cause = one_line(result["lastError"].as_str().unwrap_or_default());
            return Err(PulsarError::Unfit(format!("cannot compact {topic}: {cause}")).into());
        }
        Ok(())
    }

    async fn compaction_result(self, path: &str) -> Result<Value, AdminError> {
        loop {
            let state = self.get(path).await?;
            if state["status"] != "RUNNING" {
                return Ok(state);
            }
            tokio::time::sleep(COMPACTION_POLL).await;
        }
    }

    /// 0 if the topic is not partitioned, and `None` if it does not exist.
    pub(crate) async fn partitions(self, topic: &str) -> Result<Option<u32>, AdminError> {
        let path = topic_resource(topic, "partitions")?;
        let Some(metadata) = self.find(&path).await? else { return Ok(None) };
        match metadata["partitions"].as_u64().map(u32::try_from) {
            Some(Ok(count)) => Ok(Some(count)),
            _ => Err(AdminError::unexpected("count", &path)),
        }
    }

    /// The stats without the size and the age of each backlog.
    pub(crate) async fn stats(self, topic: &str) -> Result<TopicStats, AdminError> {
        let path = topic_resource(topic, STATS)?;
        parse_stats(self.reading(&path).await?)
    }

    /// The stats with them. The broker reads an entry per subscription for that.
    pub(crate) async fn backlog_stats(self, topic: &str) -> Result<TopicStats, AdminError> {
        let path = topic_resource(topic, BACKLOG_STATS)?;
        let reply = self.reading(&path).await?;
        if let Some(reading) = self.reading {
            reading.put(&topic_resource(topic, STATS)?, &reply);
        }
        parse_stats(reply)
    }

    pub(super) async fn reading(self, path: &str) -> Result<Reply, AdminError> {
        if let Some(reply) = self.reading.and_then(|it| it.get(path)) {
            return Ok(reply);
        }
        let reply = self.request(Method::GET, path, &Value::Null).await?;
        if let Some(reading) = self.reading {
            reading.put(path, &reply);
        }
        Ok(reply)
    }

    pub(crate) async fn internal_stats(self, topic: &str) -> Result<InternalStats, AdminError> {
        let path = topic_resource(topic, "internalStats")?;
        let (mut admin, mut delays) = (self, INCOMPLETE_DELAYS.into_iter());
        loop {
            let body = admin.reading(&path).await?.bytes()?;
            match (serde_json::from_slice(&body), delays.next()) {
                (Ok(stats), _) => return Ok(InternalStats { response_bytes: body.len(), ..stats }),
                (Err(_), Some(delay)) => tokio::time::sleep(delay).await,
                (Err(error), None) => {
                    let cause = one_line(&error.to_string());
                    return Err(AdminError::Incomplete { topic: topic.into(), cause });
                }
            }
            admin.reading = None;
        }
    }

    /// The cursors in the metadata store, which are the durable ones.
    pub(crate) async fn stored_cursors(self, topic: &str) -> Result<Vec<String>, AdminError> {
        let path = topic_resource(topic, "internal-info")?;
        let stored: StoredTopic = self.read(&path).await?;
        Ok(stored.cursors.keys().map(|name| cursor_name(name)).collect())
    }

    /// The cursors that are known to have been created after a time.
    pub(crate) async fn cursors_created_after(
        self,
        topic: &str,
        unix_ms: u64,
    ) -> Result<Vec<String>, AdminError> {
        let stored: StoredTopic = self.read(&topic_resource(topic, "internal-info")?).await?;
        let is_later = |cursor: &StoredCursor| {
            cursor.creation_date.as_deref().and_then(parse_date) > Some(unix_ms)
        };
        let later = stored.cursors.iter().filter(|(_, cursor)| is_later(cursor));
        Ok(later.map(|(name, _)| cursor_name(name)).collect())
    }

    /// Whether a cursor is known to be as it was before a time. Its first change after a load opens a ledger, and
    /// so changes its metadata.
    pub(crate) async fn is_cursor_older(
        self,
        topic: &str,
        name: &str,
        unix_ms: u64,
    ) -> Result<bool, AdminError> {
        let internals = self.internal_stats(topic).await?;
        if !internals.cursors.get(name).is_some_and(|cursor| cursor.is_as_loaded) {
            return Ok(false);
        }
        let stored: StoredTopic = self.read(&topic_resource(topic, "internal-info")?).await?;
        let cursor = stored.cursors.iter().find(|(encoded, _)| cursor_name(encoded) == name);
        let date = cursor.and_then(|(_, cursor)| cursor.modification_date.as_deref());
        Ok(date.and_then(parse_date).is_some_and(|modified_ms| (1..unix_ms).contains(&modified_ms)))
    }
}

/// A broker prints a time in its own zone.
pub(super) fn parse_date(text: &str) -> Option<u64> {
    (OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos() / 1_000_000).try_into().ok()
}

fn parse_stats(mut reply: Reply) -> Result<TopicStats, AdminError> {
    let owner_address = reply.redirected_to.take();
    Ok(TopicStats { owner_address, ..reply.parse()? })
}
