//! Notices that the remote's topic was deleted with its copies. Pulsar keeps no watermark, so the
//! cursor stores the topic's creation time.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl_cursor::Progress;
use hyper::StatusCode;
use serde_json::Value;
use tokio::task::JoinSet;

use super::admin::Admin;
use super::cluster::Cluster;
use super::{PulsarError, PulsarRemote};
use crate::message::unix_time_ms;
use crate::producer::{OpenedSession, Opening, RemoteProducer, SessionEvents};
use crate::session::OpenError;
use crate::source::LogSource;

const KEYS: [&str; 4] =
    ["remote.incarnation", "remote.created", "remote.active", "remote.subscribed"];
/// Each refresh of [`Known::active_ms`] is a metadata write at the source.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3_600);

/// The remote topic that has received the copies of one incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    incarnation: u64,
    /// 0 on brokers that do not report it.
    created_ms: u64,
    /// It still had our producer at this time.
    active_ms: u64,
    has_subscriptions: bool,
}

struct Guard {
    cluster: Arc<Cluster>,
    producer: Arc<dyn RemoteProducer>,
    cursor: Arc<dyn LogSource>,
    refresher: parking_lot::Mutex<JoinSet<()>>,
}

impl PulsarRemote {
    /// Wraps a producer to this cluster for one cursor. It opens no session to a topic that has
    /// replaced the one with the cursor's copies, until a seek. It needs the admin API.
    #[doc(hidden)]
    pub fn guard(
        &self,
        producer: Arc<dyn RemoteProducer>,
        cursor: Arc<dyn LogSource>,
    ) -> Arc<dyn RemoteProducer> {
        if self.cluster.config.admin_url.is_none() {
            return producer;
        }
        let (cluster, refresher) = (self.cluster.clone(), Default::default());
        Arc::new(Guard { cluster, producer, cursor, refresher })
    }
}

#[async_trait]
impl RemoteProducer for Guard {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        self.refresher.lock().abort_all();
        let (topic, incarnation) = (opening.source.topic.clone(), opening.incarnation.0);
        let progress = self.cursor.progress();
        let known = Known::read(&progress).filter(|it| it.incarnation == incarnation);
        if let Some(known) = known.filter(|_| progress.last_published.is_some()) {
            Box::pin(self.check(&topic, known)).await?;
        }
        let opened = self.producer.open(opening, events).await?;
        let (cluster, cursor) = (self.cluster.clone(), Arc::downgrade(&self.cursor));
        Box::pin(note(&cluster, &*self.cursor, &topic, incarnation)).await?;
        let mut refresher = JoinSet::new();
        refresher.spawn(async move {
            loop {
                tokio::time::sleep(REFRESH_INTERVAL).await;
                let Some(cursor) = cursor.upgrade() else { return };
                // A failure also ends the replicator, which reports it.
                let _ = cursor.store(&|progress| Known::refresh(progress, unix_time_ms())).await;
            }
        });
        *self.refresher.lock() = refresher;
        Ok(opened)
    }

    fn keeps_watermark(&self) -> bool {
        self.producer.keeps_watermark()
    }
}

impl Guard {
    async fn check(&self, topic: &str, known: Known) -> Result<(), PulsarError> {
        let found = identify(&self.cluster, topic, known.incarnation).await?;
        if found.is_some_and(|it| it.created_ms == known.created_ms || known.created_ms == 0) {
            return Ok(());
        }
        let admin = Admin::of(&self.cluster.config)?;
        let policy = async |name| match admin.policy(topic, name).await {
            Err(error @ PulsarError::Link { .. }) => Err(error),
            policy => Ok(policy.ok()),
        };
        let policies = policy("inactiveTopicPolicies").await?.zip(policy("retention").await?);
        if policies.is_some_and(|(it, retention)| known.expires(&it, &retention, unix_time_ms())) {
            return Ok(());
        }
        Err(PulsarError::Unfit(format!(
            "{topic} was deleted at the remote, with the entries that it had confirmed; resend \
             those that the source still has with georepl seek --to earliest"
        )))
    }
}

/// Stores which topic the session publishes to.
async fn note(
    cluster: &Cluster,
    cursor: &dyn LogSource,
    topic: &str,
    incarnation: u64,
) -> Result<(), OpenError> {
    let found = match identify(cluster, topic, incarnation).await {
        Ok(Some(found)) => found,
        Ok(None) => return Ok(()),
        Err(error) => {
            tracing::warn!(topic, "a deletion of the remote topic may go unnoticed: {error}");
            return Ok(());
        }
    };
    let is_current = Known::read(&cursor.progress()).is_some_and(|known| {
        let age = Duration::from_millis(found.active_ms.saturating_sub(known.active_ms));
        age < REFRESH_INTERVAL && known == Known { active_ms: known.active_ms, ..found }
    });
    if !is_current {
        let stored = cursor.store(&|progress| found.write(progress)).await;
        stored.map_err(|error| OpenError::Unreachable(error.to_string().into()))?;
    }
    Ok(())
}

/// `None` if the topic does not exist.
async fn identify(
    cluster: &Cluster,
    topic: &str,
    incarnation: u64,
) -> Result<Option<Known>, PulsarError> {
    let _turn = cluster.openings.acquire().await;
    let reply = Admin::of(&cluster.config)?.stats(topic).await?;
    if reply.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let stats = reply.ok()?;
    let mut subscriptions = stats["subscriptions"].as_object().into_iter().flatten();
    Ok(Some(Known {
        incarnation,
        created_ms: stats["topicCreationTimeStamp"].as_u64().unwrap_or(0),
        active_ms: unix_time_ms(),
        has_subscriptions: subscriptions
            .any(|(_, it)| it["isDurable"] == true || it["durable"] == true),
    }))
}

impl Known {
    fn read(progress: &Progress) -> Option<Self> {
        let [incarnation, created_ms, active_ms, subscribed] =
            KEYS.map(|key| progress.others.get(key).map(|it| it.cast_unsigned()));
        Some(Self {
            incarnation: incarnation?,
            created_ms: created_ms?,
            active_ms: active_ms?,
            has_subscriptions: subscribed? != 0,
        })
    }

    fn write(self, progress: &mut Progress) {
        let values =
            [self.incarnation, self.created_ms, self.active_ms, self.has_subscriptions.into()];
        progress
            .others
            .extend(KEYS.map(String::from).into_iter().zip(values.map(u64::cast_signed)));
    }

    fn refresh(progress: &mut Progress, active_ms: u64) {
        Self::read(progress).into_iter().for_each(|it| Self { active_ms, ..it }.write(progress));
    }

    /// Whether the broker may have deleted the topic by itself, because nothing retained its copies.
    /// A policy that is null has Pulsar's default.
    fn expires(self, inactivity: &Value, retention: &Value, now_ms: u64) -> bool {
        let needs_no_subscriptions =
            inactivity["inactiveTopicDeleteMode"] != "delete_when_subscriptions_caught_up";
        let minutes = retention["retentionTimeInMinutes"].as_i64().unwrap_or(0);
        let idle_minutes = now_ms.saturating_sub(self.active_ms) / 60_000;
        inactivity["deleteWhileInactive"] != false
            && !(self.has_subscriptions && needs_no_subscriptions)
            && u64::try_from(minutes).is_ok_and(|minutes| minutes <= idle_minutes)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_topic_that_nothing_retains_can_be_deleted_by_its_broker() {
        let caught_up = json!({"inactiveTopicDeleteMode": "delete_when_subscriptions_caught_up"});
        for (has_subscriptions, inactivity, minutes, expected) in [
            (false, Value::Null, 0, true),
            (false, Value::Null, 10, true),
            (false, Value::Null, 11, false),
            (false, Value::Null, -1, false),
            (false, json!({"deleteWhileInactive": false}), 0, false),
            (true, Value::Null, 0, false),
            (true, caught_up, 0, true),
        ] {
            let known = Known { incarnation: 1, created_ms: 7, active_ms: 0, has_subscriptions };
            let retention = json!({"retentionTimeInMinutes": minutes});
            assert_eq!(known.expires(&inactivity, &retention, 600_000), expected, "{known:?}");
        }
    }

    #[test]
    fn stored_properties_are_read() {
        let stored = r#"{"remote.active":9,"remote.created":7,"remote.incarnation":2,"remote.subscribed":1}"#;
        let mut progress =
            Progress::from_properties(serde_json::from_str(stored).unwrap()).unwrap();
        Known::refresh(&mut progress, 11);
        let known = Known { incarnation: 2, created_ms: 7, active_ms: 11, has_subscriptions: true };
        assert_eq!(Known::read(&progress), Some(known));
    }
}
