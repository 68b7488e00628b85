//! Reads all topic policies of a namespace from its topic `__change_events`. The admin API needs
//! about 60 requests per topic, and shows only the policies that it is asked for.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use apache_avro::reader::datum::GenericDatumReader;
use serde_json::Value;

use super::Settings;
use super::table::of_topic;
use crate::message::Frame;
use crate::pulsar::PulsarError;
use crate::pulsar::client::cluster::{Cluster, partitions};
use crate::pulsar::read::reader::Reader;
use crate::pulsar::read::subscription::Subscriber;
use crate::pulsar::remote::schemas::schema_at;
use crate::pulsar::wire::MessageId;

/// How the key of a global policy starts.
const GLOBAL: &str = "__G__";

/// The state of a namespace's topic policies.
#[derive(Default)]
pub(super) struct Events {
    /// The last entry of each partition.
    ends: Vec<MessageId>,
    /// By topic, and by whether they are global.
    policies: BTreeMap<(String, bool), Settings>,
}

impl Events {
    /// `None` if the namespace has no such topic.
    pub(super) async fn read(
        cluster: &Cluster,
        namespace: &str,
        previous: Option<Arc<Self>>,
    ) -> Result<Option<Arc<Self>>, PulsarError> {
        let (root, entrance) = (
            format!("persistent://{namespace}/__change_events"),
            cluster.entrance(&cluster.service).await?,
        );
        let topics = match partitions(&entrance, &root).await? {
            None => return Ok(None),
            Some(0) => vec![root],
            Some(count) => (0..count).map(|index| format!("{root}-partition-{index}")).collect(),
        };
        let mut readers = Vec::new();
        for topic in topics {
            let broker = cluster.owner(&entrance, &topic).await?;
            let mut subscriber = Subscriber::new(cluster, &broker, &topic).await?;
            subscriber.read_compacted = true;
            let reader = Reader::open(&mut subscriber, MessageId::NONE).await?;
            readers.push((reader, broker, topic));
        }
        let ends = Vec::from_iter(readers.iter().map(|it| it.0.end()));
        let unchanged = previous.filter(|it| it.ends == ends);
        let (mut events, mut schemas) = (Self { ends, ..Self::default() }, HashMap::new());
        for (mut reader, broker, topic) in readers {
            let invalid = |why: &dyn ToString| {
                PulsarError::Unfit(format!("{topic} has an unreadable entry: {}", why.to_string()))
            };
            while unchanged.is_none()
                && let entries = reader.read().await?
                && !entries.is_empty()
            {
                for (_, entry) in entries {
                    let frame = Frame::parse(entry).map_err(|it| invalid(&it))?;
                    let metadata = frame.metadata().map_err(|it| invalid(&it))?;
                    if frame.payload().is_empty() {
                        events.remove(&metadata.partition_key.unwrap_or_default());
                        continue;
                    }
                    let schema = match schemas.entry(metadata.schema_version) {
                        Entry::Occupied(known) => known.into_mut(),
                        Entry::Vacant(new) => {
                            let found = schema_at(&broker, &topic, new.key().clone()).await?;
                            let text = found.map(|it| it.data).unwrap_or_default();
                            let parsed = apache_avro::Schema::parse_reader(&mut &text[..]);
                            new.insert(parsed.map_err(|it| invalid(&it))?)
                        }
                    };
                    events.apply(&decode(schema, &frame.payload()).map_err(|it| invalid(&it))?);
                }
            }
            reader.close().await?;
        }
        Ok(Some(unchanged.unwrap_or_else(|| events.into())))
    }

    /// A local policy overrides a global one.
    pub(super) fn of(&self, topic: &str) -> Settings {
        let levels = [true, false].map(|is_global| self.policies.get(&(topic.into(), is_global)));
        levels.into_iter().flatten().flat_map(Settings::clone).collect()
    }

    fn remove(&mut self, key: &str) {
        let global = key.strip_prefix(GLOBAL);
        self.policies.remove(&(global.unwrap_or(key).into(), global.is_some()));
    }

    fn apply(&mut self, event: &Value) {
        let change = &event["topicPoliciesEvent"];
        let [domain, tenant, namespace, topic] = ["domain", "tenant", "namespace", "topic"]
            .map(|it| change[it].as_str().unwrap_or_default());
        let (topic, policies) =
            (format!("{domain}://{tenant}/{namespace}/{topic}"), &change["policies"]);
        let key = (topic, policies["isGlobal"] == true);
        match event["actionType"].as_str() {
            Some("INSERT") => drop(self.policies.entry(key).or_insert_with(|| of_topic(policies))),
            Some("UPDATE") => drop(self.policies.insert(key, of_topic(policies))),
            Some("DELETE") => drop(self.policies.remove(&key)),
            _ => {}
        }
    }
}

fn decode(schema: &apache_avro::Schema, mut payload: &[u8]) -> Result<Value, apache_avro::Error> {
    GenericDatumReader::builder(schema).build()?.read_value(&mut payload)?.try_into()
}
