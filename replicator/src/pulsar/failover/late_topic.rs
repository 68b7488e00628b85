//! Gives a topic the failover of its namespace, if the remote lacked it on that day.
//!
//! The namespace only names one partition that has failed over. That one's records say whether this still holds.
//!
//! Without a record, the old primary's replication would keep syncing a topic that was created in the new one. It would
//! undo a reset there, by acknowledging again what the old primary's subscription has.

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::arrival::Move;
use super::custody::{Custody, Subject, Usages, after_late_topic};
use super::place_text::End;
use super::records::Records;
use super::remote_view::RemoteView;
use super::subscriptions::Positions;
use super::topic::Topic;
use super::usage::Sample;
use crate::pulsar::PulsarError;
use crate::pulsar::client::address::topic_parts;
use crate::pulsar::client::admin::{found, offered};
use crate::pulsar::source::listing::is_system_topic;

/// The source's name follows it.
const PROPERTY: &str = "georepl.failed-over-with.";
/// So many other partitions are asked if the named one has no record, because it may have been deleted.
const SUBSTITUTES_MAX: usize = 8;

/// A partition's names at the source and at the remote.
#[derive(Serialize, Deserialize)]
struct Sibling {
    topic: String,
    remote_topic: String,
}

fn namespace_of(topic: &Topic) -> Result<String, PulsarError> {
    Ok(topic_parts(&topic.name)?[..2].join("/"))
}

/// `original` is the partition's name at the source.
pub(super) async fn name_in_namespace(
    remote: &Topic,
    sender: &str,
    original: &str,
) -> Result<(), PulsarError> {
    let sibling = json!(Sibling { topic: original.into(), remote_topic: remote.name.clone() });
    let body = json!({ format!("{PROPERTY}{sender}"): sibling.to_string() });
    let path = format!("namespaces/{}/properties", namespace_of(remote)?);
    remote.admin().call(Method::PUT, &path, &body).await?;
    Ok(())
}

impl Records {
    /// Call it before the first copy, once the remote has the subscriptions of these `positions`.
    pub async fn join_failover(
        &self,
        positions: &Positions,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<(), PulsarError> {
        let Some(failover) = self.find_failover(false, is_selected).await? else { return Ok(()) };
        if self.remote.arrival(&self.sender).await?.is_some() {
            return Ok(());
        }
        let stats = self.remote.internal_stats().await?;
        let cursors = stats.cursors.iter().filter(|it| positions.acked.contains_key(it.0));
        // Whatever the remote's topic has, it has got since the failover.
        let mut usages = Usages::of(
            &stats.ledgers,
            cursors.map(|(name, it)| (name, &it.acked)),
            failover.usage.time_ms(),
            |_| Some(Sample::default()),
        );
        usages.producers.end = End::at(stats.ledgers.start());
        let record = after_late_topic(&self.source.name, &usages, positions.skipped.is_some());
        self.replace(None, &record).await?;
        Ok(())
    }

    /// Whether the topic belongs to a failover, although the remote may lack the topic. `is_copy` says that the source has
    /// got the topic from the remote.
    pub async fn is_in_failover(
        &self,
        is_copy: bool,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<bool, PulsarError> {
        // A namespace loses its last record with its last topic.
        let asks_tenant = is_copy || self.sibling(&namespace_of(&self.remote)?).await?.is_some();
        Ok(self.find_failover(asks_tenant, is_selected).await?.is_some())
    }

    /// The failover of the topic's namespace. If that has no record, the tenant's other namespaces can count. They do for a
    /// topic that the remote replicates back, because its namespace may have been created there since.
    async fn find_failover(
        &self,
        asks_tenant: bool,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<Option<Move>, PulsarError> {
        let failover_of = |custody: Custody| {
            custody.moved(Subject::Producers).filter(|moved| moved.is_failover())
        };
        let own = namespace_of(&self.remote)?;
        match self.custody_of(&own, &is_selected).await? {
            Some(custody) if custody.forth.is_some() => return Ok(failover_of(custody)),
            _ if !asks_tenant && !self.is_replicated_back().await? => return Ok(None),
            _ => {}
        }
        let tenant = format!("namespaces/{}", topic_parts(&self.remote.name)?[0]);
        let namespaces = offered(self.remote.admin().names(&tenant).await)?.unwrap_or_default();
        for other in namespaces.iter().filter(|other| **other != own) {
            if let Some(failover) =
                self.custody_of(other, &is_selected).await?.and_then(failover_of)
            {
                return Ok(Some(failover));
            }
        }
        Ok(None)
    }

    /// `None` if the remote's namespace names no failover of this replication's topics.
    async fn custody_of(
        &self,
        namespace: &str,
        is_selected: &impl Fn(&str) -> bool,
    ) -> Result<Option<Custody>, PulsarError> {
        let Some(sibling) = self.sibling(namespace).await? else { return Ok(None) };
        // Another team may map its own namespace of the same cluster there.
        if namespace_of(&self.source)? != namespace_of(&sibling.source)?
            && !is_selected(&sibling.source.name)
        {
            return Ok(None);
        }
        sibling.read_or_substitute().await.map(Some)
    }

    async fn is_replicated_back(&self) -> Result<bool, PulsarError> {
        let read = found(RemoteView::read(&self.remote, &self.sender).await)?;
        Ok(read.is_some_and(|(view, _)| view.sent_back.is_some()))
    }

    /// A role that may not read the namespace could not write a record either.
    async fn sibling(&self, namespace: &str) -> Result<Option<Self>, PulsarError> {
        let path = format!("namespaces/{namespace}/properties");
        let properties = offered(self.remote.admin().get(&path).await)?.unwrap_or_default();
        let stored = properties[format!("{PROPERTY}{}", self.sender)].as_str();
        let sibling = stored.and_then(|text| serde_json::from_str(text).ok());
        Ok(sibling.map(|Sibling { topic, remote_topic }| self.other(topic, remote_topic)))
    }

    async fn read_or_substitute(&self) -> Result<Custody, PulsarError> {
        let custody = self.read().await?;
        if custody.forth.is_some() {
            return Ok(custody);
        }
        let listing = format!("persistent/{}", namespace_of(&self.remote)?);
        let names = offered(self.remote.admin().names(&listing).await)?.unwrap_or_default();
        for name in names.into_iter().filter(|name| !is_system_topic(name)).take(SUBSTITUTES_MAX) {
            if let Some(record) = self.remote.other(name.clone()).arrival(&self.sender).await? {
                return self.other(record.topic, name).read().await;
            }
        }
        Ok(custody)
    }

    fn other(&self, topic: String, remote_topic: String) -> Self {
        Self {
            source: self.source.other(topic),
            remote: self.remote.other(remote_topic),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_of_releases_are_read() {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/released");
        for release in ["0.1.4", "0.1.5"] {
            let stored =
                std::fs::read_to_string(format!("{fixtures}/{release}/failover.json")).unwrap();
            let stored: serde_json::Value = stored.parse().unwrap();
            let property = stored["namespace"][format!("{PROPERTY}west")].as_str().unwrap();
            let Sibling { topic, remote_topic } = serde_json::from_str(property).unwrap();
            assert_eq!([topic, remote_topic], ["persistent://public/standby/orders"; 2]);
        }
    }
}
