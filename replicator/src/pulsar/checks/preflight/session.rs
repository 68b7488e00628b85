//! What would fail, said before anything is sent. A check creates no topic and registers no schema.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;
use serde_json::{Map, Value, json};

use super::{ATTEMPTS_MAX, RETRY_DELAY};
use crate::partition::root;
use crate::pulsar::PulsarRemote;
use crate::pulsar::client::address::topic_parts;
use crate::pulsar::client::admin::topic_path;
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::cluster::{Cluster, shape};
use crate::pulsar::client::connection::Connection;
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::client::finding::{Aspect, Finding, Grade};
use crate::pulsar::read::subscription::Subscriber;
use crate::pulsar::remote::name::Name;
use crate::pulsar::remote::producer::{Schemas, require_positions, try_replicator};
use crate::pulsar::remote::read_back;
use crate::pulsar::remote::schemas::{is_same, schema_at, source_schema};
use crate::pulsar::wire::{Schema, ServerError};

/// What is to be sent to a topic, as far as that is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// The topic's full name.
    pub topic: String,
    /// The partitions at the source, if it is one of them.
    pub partitions: Option<u32>,
    /// The largest frame as it is sent.
    pub frame_bytes: usize,
    /// The largest payload.
    pub payload_bytes: usize,
    /// The source's versions of the schemas; an empty one for messages without a schema.
    pub schema_versions: BTreeSet<Bytes>,
}

type Outcome = Result<(Grade, String), PulsarError>;

impl PulsarRemote {
    /// What would fail if these topics were replicated. It sends no message, and creates no topic and no schema.
    #[doc(hidden)]
    pub async fn check(&self, topics: &[Needs]) -> Vec<Finding> {
        run(&self.cluster, topics).await
    }
}

async fn run(cluster: &Cluster, topics: &[Needs]) -> Vec<Finding> {
    let mut check = Check { cluster, topic: None, findings: Vec::new(), is_interrupted: false };
    match cluster.entrance(&cluster.service).await {
        Err(error) => check.fail(Aspect::Connection, error),
        Ok(entrance) => {
            check.entrance(&entrance);
            for needs in topics {
                check.topic = Some(&needs.topic);
                let earlier = check.findings.len();
                for attempt in 1.. {
                    check.is_interrupted = false;
                    if let Err((aspect, error)) = Box::pin(check.topic(&entrance, needs)).await {
                        check.fail(aspect, error);
                    }
                    if !check.is_interrupted || !entrance.is_open() || attempt == ATTEMPTS_MAX {
                        break;
                    }
                    check.findings.truncate(earlier);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
    check.findings
}

struct Check<'a> {
    cluster: &'a Cluster,
    topic: Option<&'a str>,
    findings: Vec<Finding>,
    /// Whether a step has failed as it does during an unload.
    is_interrupted: bool,
}

impl Check<'_> {
    fn entrance(&mut self, entrance: &Connection) {
        let (address, version) = (&entrance.route().address, &entrance.server_version);
        let fits = require_positions(entrance).and_then(|()| ok(format!("{version} at {address}")));
        self.note(Aspect::Connection, fits);
        let tls = match self.cluster.config.has_token() {
            _ if address.tls => ok("the certificate is trusted and matches the host name"),
            true => warning("not used: the token is sent in plain text"),
            false => ok("not used"),
        };
        self.note(Aspect::Tls, tls);
        self.note(Aspect::Login, ok("accepted"));
    }

    /// Ends with what leaves nothing more to look at.
    async fn topic(
        &mut self,
        entrance: &Arc<Connection>,
        needs: &Needs,
    ) -> Result<(), (Aspect, PulsarError)> {
        let topic = &needs.topic;
        topic_parts(topic).map_err(|error| (Aspect::Name, error))?;
        let there = shape(entrance, topic).await;
        // The replication may create a partitioned topic.
        if there.is_err()
            && crate::pulsar::client::cluster::partitions(entrance, root(topic)).await == Ok(None)
        {
            for version in &needs.schema_versions {
                let Ok(broker) = self.cluster.owner(entrance, topic).await else { break };
                let outcome = self.schema(&broker, topic, version, Schemas::Optional).await;
                self.note(Aspect::Schema, outcome);
            }
        }
        let there = there.map_err(|error| (Aspect::Partitions, error))?;
        let broker =
            self.cluster.owner(entrance, topic).await.map_err(|error| (Aspect::Name, error))?;
        self.note(Aspect::Partitions, partitions(needs.partitions, there));
        let mut schemas = Schemas::Optional;
        if there.is_some() {
            let prefix = &self.cluster.options.replicator_prefix;
            schemas = try_replicator(&broker, prefix, topic)
                .await
                .map_err(|error| (Aspect::Produce, error))?;
            self.cluster.verify_admin(topic).await.map_err(|error| (Aspect::Name, error))?;
            self.note(Aspect::Name, self.name(&broker, topic).await);
            self.note(Aspect::Produce, self.prefix(&broker, topic).await);
            let read_back = match read_back::rehearse(self.cluster, &broker, topic).await {
                Ok(()) => ok("the topic's latest entries are readable"),
                Err(error) => warning(format!(
                    "repeats are possible after a lost connection or a crash: {error}"
                )),
            };
            self.note(Aspect::ReadBack, read_back);
        } else {
            self.note(
                Aspect::Produce,
                warning(
                    "skipped, with the cluster name and read-back checks, because it would create the topic",
                ),
            );
        }
        self.note(Aspect::MessageSize, self.size(&broker, needs, there).await);
        for version in &needs.schema_versions {
            self.note(Aspect::Schema, self.schema(&broker, topic, version, schemas).await);
        }
        Ok(())
    }

    async fn name(&self, broker: &Arc<Connection>, topic: &str) -> Outcome {
        match Name::verify(self.cluster, broker, topic).await? {
            Name::Known(name) if self.cluster.own_name.get().is_none() => {
                ok(format!("{name} is trusted without verification"))
            }
            Name::Known(name) => ok(format!("the cluster name is {name}")),
            Name::Unverified(why) => warning(why),
        }
    }

    async fn prefix(&self, broker: &Arc<Connection>, topic: &str) -> Outcome {
        let prefix = &self.cluster.options.replicator_prefix;
        match Subscriber::new(self.cluster, broker, topic).await?.probe_reserved(prefix).await {
            Ok(true) => ok("a replicator is accepted"),
            Ok(false) => Err(PulsarError::Unfit(format!(
                "the brokers' replicatorPrefix is not {prefix}; set replicator-prefix to theirs"
            ))),
            Err(_) => ok(
                "a producer is accepted; only the first receipt can verify replicatorPrefix here",
            ),
        }
    }

    async fn size(&self, broker: &Connection, needs: &Needs, there: Option<u32>) -> Outcome {
        let fits = |whose: &str, bytes: usize, limit: usize| {
            let words = format!("the {whose} accepts up to {limit} bytes");
            if bytes > limit {
                return Err(PulsarError::Unfit(format!("{words}, but a message has {bytes}")));
            }
            ok(words)
        };
        let (_, words) = fits("broker", needs.payload_bytes, broker.message_bytes_max)?;
        let admin = self.cluster.admin();
        if there.is_none() || !admin.is_configured() {
            return ok(format!("{words}; the topic's own limit was not checked"));
        }
        let path = format!("persistent/{}/maxMessageSize", topic_path(root(&needs.topic))?);
        match admin.get(&path).await.map(|limit| limit.as_u64()) {
            Ok(Some(limit @ 1..)) => fits("topic", needs.frame_bytes, limit as usize),
            Ok(_) => ok(words),
            Err(error) => warning(format!("{words}; cannot get the topic's own limit: {error}")),
        }
    }

    async fn schema(
        &self,
        broker: &Connection,
        topic: &str,
        version: &[u8],
        schemas: Schemas,
    ) -> Outcome {
        if version.is_empty() && schemas == Schemas::Optional {
            return ok("messages without a schema are accepted");
        }
        let schema = source_schema(&self.cluster.config, topic, version).await?;
        for theirs in 0..VERSIONS_MAX {
            let asked = Bytes::copy_from_slice(&theirs.to_be_bytes());
            let Ok(Some(known)) = schema_at(broker, topic, Some(asked)).await else { break };
            if is_same(&known, &schema) {
                return ok(format!("the topic has this schema as version {theirs}"));
            }
        }
        match self.takes(broker, topic, &schema).await {
            Ok(None) => ok("a new schema would be accepted"),
            Ok(Some(why)) => {
                Err(PulsarError::Unfit(format!("a new schema would be rejected: {why}")))
            }
            Err(error) => {
                warning(format!("cannot check whether a new schema would be accepted: {error}"))
            }
        }
    }

    /// Why the policies of the topic refuse a schema, if they do.
    async fn takes(
        &self,
        broker: &Connection,
        topic: &str,
        schema: &Schema,
    ) -> Result<Option<String>, PulsarError> {
        let admin = self.cluster.admin();
        let [tenant, namespace, _] = topic_parts(topic)?;
        let updates =
            admin.get(&format!("namespaces/{tenant}/{namespace}/isAllowAutoUpdateSchema")).await?;
        if updates == false && !admin.lets_replicators_add_schemas().await? {
            return Ok(Some(
                "the namespace disables schema auto-update (isAllowAutoUpdateSchema)".into(),
            ));
        }
        if schema_at(broker, topic, None).await?.is_none() {
            return Ok(None);
        }
        let kind = KINDS.iter().find(|(kind, _)| *kind == schema.kind).map(|(_, name)| name);
        let kind = kind.ok_or_else(|| {
            PulsarError::Unfit("the admin API cannot check this schema type".into())
        })?;
        let properties: Map<_, _> =
            schema.properties.iter().map(|p| (p.key.clone(), Value::from(&*p.value))).collect();
        let definition = String::from_utf8_lossy(&schema.data);
        let body = json!({"type": kind, "schema": definition, "properties": properties});
        let path = format!("schemas/{}/compatibility", topic_path(root(topic))?);
        match admin.call(Method::POST, &path, &body).await {
            Ok(said) => Ok((said["compatibility"] == false).then(|| "it is not compatible".into())),
            // A broker says no by failing.
            Err(error) if error.says(Phrase::IncompatibleSchema) && !error.is_transient() => {
                Ok(Some(error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn note(&mut self, aspect: Aspect, outcome: Outcome) {
        self.is_interrupted |= outcome.as_ref().is_err_and(PulsarError::is_transient);
        let (grade, detail) = outcome.unwrap_or_else(|error| (Grade::Failed, error.to_string()));
        self.findings.push(Finding { topic: self.topic.map(str::to_owned), aspect, grade, detail });
    }

    /// Some errors say what they are about, whichever step has met them.
    fn fail(&mut self, step: Aspect, error: PulsarError) {
        let aspect = match &error {
            PulsarError::Link { .. } => Aspect::Connection,
            PulsarError::Tls { .. } => Aspect::Tls,
            PulsarError::Server { code: ServerError::AuthenticationError, .. } => Aspect::Login,
            PulsarError::Server { code: ServerError::AuthorizationError, .. } => Aspect::Produce,
            _ => step,
        };
        self.note(aspect, Err(error));
    }
}

fn partitions(here: Option<u32>, there: Option<u32>) -> Outcome {
    match (here, there) {
        (_, None) => warning(
            "the topic does not exist; if the broker auto-creates it, it is non-partitioned regardless of the namespace's default",
        ),
        (_, Some(0)) => ok("none"),
        (Some(here), Some(there)) if here != there => warning(format!(
            "{here} at the source and {there} at the remote: a key maps to a different partition"
        )),
        (_, Some(there)) => ok(there.to_string()),
    }
}

fn ok(words: impl Into<String>) -> Outcome {
    Ok((Grade::Ok, words.into()))
}

fn warning(words: impl Into<String>) -> Outcome {
    Ok((Grade::Warning, words.into()))
}

/// Versions of a topic's schema that are compared with the source's.
const VERSIONS_MAX: u64 = 1_000;
/// The types whose definition is text, by their numbers in the protocol and their names in the admin API.
const KINDS: [(i32, &str); 5] =
    [(1, "STRING"), (2, "JSON"), (3, "PROTOBUF"), (4, "AVRO"), (20, "PROTOBUF_NATIVE")];
