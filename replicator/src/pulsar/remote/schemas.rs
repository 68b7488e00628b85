//! Copies a topic's schemas. A broker compares each new schema with the latest one, so a history is
//! valid only in its order and without gaps.

use std::collections::BTreeMap;

use bytes::Bytes;
use georepl_cursor::Position;
use serde_json::Value;

use crate::callback;
use crate::pulsar::PulsarRemote;
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::config::PulsarConfig;
use crate::pulsar::client::connection::Connection;
use crate::pulsar::client::error::{PulsarError, Remedy};
use crate::pulsar::wire::{self, Packets, Schema, ServerError};
use crate::schema::{SchemaError, look_up};

impl PulsarRemote {
    /// Registers the source's schemas that the topic lacks, whether or not a message uses them.
    #[doc(hidden)]
    pub async fn copy_schemas(&self, topic: &str) -> Result<(), PulsarError> {
        self.register_missing(topic).await.map_err(|it| it.error)
    }

    async fn register_missing(&self, topic: &str) -> Result<(), RegisterError> {
        let Some(last) = source_version(&self.cluster.config, topic).await? else { return Ok(()) };
        let producer = format!("{}.georepl", self.cluster.options.replicator_prefix);
        let broker = self.broker(topic).await?;
        let _turn = self.cluster.preparing(topic).await;
        for (_, schema) in missing(&broker, topic, last).await? {
            register(&broker, (topic, &producer), schema).await?;
        }
        Ok(())
    }

    /// Copies a history of schemas. Returns whether the remote's compatibility strategy refuses one
    /// of them after another, although the source has accepted that.
    #[doc(hidden)]
    pub async fn refuses_history(&self, topic: &str) -> Result<bool, PulsarError> {
        let config = &self.cluster.config;
        let (Some(source), Some(last @ 1..)) =
            (&config.schemas, source_version(config, topic).await?)
        else {
            return Ok(false);
        };
        match self.register_missing(topic).await {
            Err(RegisterError { is_incompatible: true, .. }) => {}
            copied => return copied.map(|()| false).map_err(|it| it.error),
        }
        let theirs = schema_at(&*self.broker(topic).await?, topic, None).await?;
        let history = source.history(topic, last).await.map_err(PulsarError::of_schemas)?;
        Ok(theirs.is_some_and(|theirs| history.iter().any(|ours| is_same(ours, &theirs))))
    }

    /// The source's versions that [`copy_schemas`](Self::copy_schemas) would register.
    #[doc(hidden)]
    pub async fn missing_schemas(&self, topic: &str) -> Result<Vec<u64>, PulsarError> {
        let Some(last) = source_version(&self.cluster.config, topic).await? else {
            return Ok(Vec::new());
        };
        let broker = self.cluster.owner(&self.entrance().await?, topic).await?;
        Ok(missing(&broker, topic, last).await?.into_iter().map(|(version, _)| version).collect())
    }

    /// Whether the topic has a later version of the source, but not the first one.
    #[doc(hidden)]
    pub async fn lacks_first_schema(&self, topic: &str) -> Result<bool, PulsarError> {
        let Some(last @ 1..) = source_version(&self.cluster.config, topic).await? else {
            return Ok(false);
        };
        let broker = self.cluster.owner(&self.entrance().await?, topic).await?;
        let is_first = |it: &(u64, Schema)| it.0 == 0;
        Ok(!missing(&broker, topic, last).await?.iter().any(is_first)
            && !missing(&broker, topic, 0).await?.is_empty())
    }

    /// How the topic's schemas differ from the source's. Its copies name the versions in `used`.
    #[doc(hidden)]
    pub async fn schema_difference(
        &self,
        topic: &str,
        used: &BTreeMap<u64, Position>,
    ) -> Result<Option<String>, PulsarError> {
        self.compare_schemas(topic, used, false).await
    }

    /// If it `will_copy`, the versions that the remote lacks are no difference.
    pub(super) async fn compare_schemas(
        &self,
        topic: &str,
        used: &BTreeMap<u64, Position>,
        will_copy: bool,
    ) -> Result<Option<String>, PulsarError> {
        const REMEDY: &str =
            "run georepl remote remove for it, and migrate it to a new topic with --map";
        let config = &self.cluster.config;
        let Some((source, last)) =
            config.schemas.as_ref().zip(source_version(config, topic).await?)
        else {
            return Ok(None);
        };
        let missing = self.missing_schemas(topic).await?;
        if !missing.is_empty() && !will_copy {
            return Ok(Some(format!("the remote lacks the source's schema versions {missing:?}")));
        }
        let broker = self.cluster.owner(&self.entrance().await?, topic).await?;
        for (version, entry) in used {
            let ours =
                source.schema_of_entry(topic, *entry).await.map_err(PulsarError::of_schemas)?;
            let Some(ours) = ours else { continue };
            let fault = match schema_at(&broker, topic, Some(version.to_be_bytes().to_vec().into()))
                .await?
            {
                Some(theirs) if is_same(&ours, &theirs) => continue,
                Some(_) => "is not the schema of the original",
                None => "was deleted at the remote",
            };
            return Ok(Some(format!(
                "the copy of {entry} names the schema version {version}, which {fault}; {REMEDY}"
            )));
        }
        let latest = schema_at(&broker, topic, None).await?;
        let Some(theirs) = latest.filter(|_| missing.is_empty()) else { return Ok(None) };
        let history = source.history(topic, last).await.map_err(PulsarError::of_schemas)?;
        let which = match history.iter().rev().position(|ours| is_same(ours, &theirs)) {
            Some(0) => return Ok(None),
            Some(age) => format!(
                "the source's older version {}, because it had the newer one first",
                last - age as u64
            ),
            None if used.keys().next_back().copied() == latest_version(&broker, topic).await? => {
                "one that the source has deleted".to_owned()
            }
            // An application at the remote has registered it.
            None => return Ok(None),
        };
        Ok(Some(format!("the remote's latest schema is {which}; {REMEDY}")))
    }
}

/// Registers the schema of a message after the versions before it, and returns the remote's version.
/// `None` if the source has deleted it.
///
/// # Errors
/// [`PulsarError::Unfit`] if messages with it are not for the remote as things are.
pub(crate) async fn prepare(
    cluster: &Cluster,
    broker: &Connection,
    (topic, producer): (&str, &str),
    version: &[u8],
) -> Result<Option<Bytes>, PulsarError> {
    let schema = match source_schema(&cluster.config, topic, version).await {
        Err(PulsarError::Unfit(_))
            if !version.is_empty()
                && cluster.config.schemas.as_ref().is_some_and(|it| it.deletes_versions()) =>
        {
            return Ok(None);
        }
        schema => schema?,
    };
    let _turn = cluster.preparing(topic).await;
    if let Ok(number) = version.try_into().map(u64::from_be_bytes)
        && number > 0
        && source_version(&cluster.config, topic).await?.is_some()
    {
        let earlier = missing(broker, topic, number).await?.into_iter().filter(|it| it.0 < number);
        for (_, schema) in earlier {
            // The message needs only its own schema.
            match register(broker, (topic, producer), schema).await.map_err(|it| it.error) {
                Ok(_) | Err(PulsarError::Unfit(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    register(broker, (topic, producer), schema).await.map(Some).map_err(|it| it.error)
}

/// The source's versions up to `last` that follow the newest one that the remote has. An older one
/// would become the remote's latest schema.
async fn missing(
    broker: &Connection,
    topic: &str,
    last: u64,
) -> Result<Vec<(u64, Schema)>, PulsarError> {
    let Some(source) = &broker.config().schemas else { return Ok(Vec::new()) };
    let (mut theirs, mut missing) = (Vec::new(), Vec::new());
    let mut unread = latest_version(broker, topic).await?;
    for version in (0..=last).rev() {
        let ours = look_up(&**source, topic, &version.to_be_bytes())
            .await
            .map_err(PulsarError::of_schemas)?;
        let Some(ours) = ours else { break };
        // A broker accepts the types `NONE` and `BYTES`, and stores nothing.
        if ours.kind <= 0 {
            continue;
        }
        while !theirs.iter().any(|known| is_same(known, &ours))
            && let Some(next) = unread
        {
            let known = schema_at(broker, topic, Some(next.to_be_bytes().to_vec().into())).await?;
            unread = next.checked_sub(1).filter(|_| known.is_some());
            theirs.extend(known);
        }
        if theirs.iter().any(|known| is_same(known, &ours)) {
            break;
        }
        missing.push((version, ours));
    }
    missing.reverse();
    Ok(missing)
}

/// A broker ignores the formatting of a definition in JSON, Avro's `doc` and `aliases`, whether
/// a name includes its namespace, and whether a type is written as a name or as an object.
pub(crate) fn is_same(a: &Schema, b: &Schema) -> bool {
    const BUILT_IN: &str =
        "null boolean int long float double bytes string record enum fixed array map";
    fn qualified(name: &str, namespace: &str) -> String {
        let is_full = name.contains('.') || BUILT_IN.split(' ').any(|it| it == name);
        if is_full || namespace.is_empty() { name.into() } else { format!("{namespace}.{name}") }
    }
    fn normalize(value: &mut Value, mut namespace: String) {
        if let Some(fields) = value.as_object().filter(|it| it.len() == 1)
            && let Some(name) = fields.get("type").filter(|it| it.is_string())
        {
            *value = name.clone();
        }
        match value {
            Value::String(name) => *name = qualified(name, &namespace),
            Value::Array(items) => items.iter_mut().for_each(|it| normalize(it, namespace.clone())),
            Value::Object(fields) => {
                // A JSON Schema may have a property of such a name, whose value is an object.
                fields.retain(|name, it| it.is_object() || (name != "doc" && name != "aliases"));
                let kind = fields.get("type").and_then(Value::as_str);
                if matches!(kind, Some("record" | "enum" | "fixed")) {
                    let own = fields.remove("namespace");
                    let own = own.as_ref().and_then(Value::as_str).unwrap_or(&namespace);
                    let name = fields.get("name").and_then(Value::as_str).unwrap_or_default();
                    let name = qualified(name, own);
                    namespace = name.rsplit_once('.').map_or("", |it| it.0).into();
                    fields.insert("name".into(), name.into());
                }
                for (key, it) in fields.iter_mut().filter(|it| it.0 != "default") {
                    let is_type = ["type", "fields", "items", "values"].contains(&&**key);
                    normalize(it, if is_type { namespace.clone() } else { String::new() });
                }
            }
            _ => {}
        }
    }
    let json = |schema: &Schema| {
        let mut value = serde_json::from_slice(&schema.data).ok()?;
        normalize(&mut value, String::new());
        Some(value)
    };
    a.kind == b.kind && (a.data == b.data || json(a).is_some_and(|a| Some(a) == json(b)))
}

struct RegisterError {
    error: PulsarError,
    /// The remote's compatibility strategy refuses the schema.
    is_incompatible: bool,
}

impl From<PulsarError> for RegisterError {
    fn from(error: PulsarError) -> Self {
        Self { error, is_incompatible: false }
    }
}

/// By the producer's name, Pulsar 5 lets a replicator register schemas where applications may not.
async fn register(
    broker: &Connection,
    (topic, producer): (&str, &str),
    schema: Schema,
) -> Result<Bytes, RegisterError> {
    let request = |request_id| {
        let request = wire::GetOrCreateSchema { request_id, topic: topic.into(), schema };
        Packets::get_or_create_schema(&request, producer)
    };
    match broker.request(request).await {
        Ok((wire::GetOrCreateSchemaResponse { schema_version, .. }, _)) => {
            Ok(schema_version.unwrap_or_default())
        }
        Err(error) if error.says(Phrase::InvalidSchema) => Err(PulsarError::Unfit(format!(
            "the remote's release cannot parse its schema: {error}; leave the topic out, or use a \
             remote on an earlier release"
        ))
        .into()),
        Err(error) if error.remedy() == Remedy::RetryEntry => {
            let is_incompatible = !error.says(Phrase::AutoUpdateDisabled);
            let remedy = match is_incompatible {
                true => {
                    "after a breaking change, set the remote's schemaCompatibilityStrategy to ALWAYS_COMPATIBLE"
                }
                false => "set the remote's isAllowAutoUpdateSchema to true",
            };
            let message = format!("the remote rejected its schema: {error}; {remedy} for the copy");
            Err(RegisterError { error: PulsarError::Unfit(message), is_incompatible })
        }
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn source_version(
    config: &PulsarConfig,
    topic: &str,
) -> Result<Option<u64>, PulsarError> {
    let Some(source) = &config.schemas else { return Ok(None) };
    let found =
        callback::run("SchemaSource::latest_version", || source.latest_version(topic)).await;
    let found =
        found.unwrap_or_else(|it| Err(SchemaError { topic: topic.into(), reason: it.to_string() }));
    found.map_err(PulsarError::of_schemas)
}

/// The schema that the remote has to know for messages of this version.
pub(crate) async fn source_schema(
    config: &PulsarConfig,
    topic: &str,
    version: &[u8],
) -> Result<Schema, PulsarError> {
    if version.is_empty() {
        let words = "a message has no schema, and the topic enforces schema validation";
        return Err(PulsarError::Unfit(words.into()));
    }
    let schema = match &config.schemas {
        Some(source) => look_up(&**source, topic, version).await,
        None => Ok(None),
    };
    schema.map_err(PulsarError::of_schemas)?.ok_or_else(|| {
        let version: String = version.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        PulsarError::Unfit(format!(
            "the source has no schema version {version}; register it at the source"
        ))
    })
}

/// A schema of the topic; without a version the newest.
pub(crate) async fn schema_at(
    broker: &Connection,
    topic: &str,
    version: Option<Bytes>,
) -> Result<Option<Schema>, PulsarError> {
    Ok(get(broker, topic, version).await?.and_then(|found| found.schema))
}

pub(crate) async fn latest_version(
    broker: &Connection,
    topic: &str,
) -> Result<Option<u64>, PulsarError> {
    let version = get(broker, topic, None).await?.and_then(|found| found.schema_version);
    Ok(version.and_then(|bytes| bytes[..].try_into().ok()).map(u64::from_be_bytes))
}

async fn get(
    broker: &Connection,
    topic: &str,
    schema_version: Option<Bytes>,
) -> Result<Option<wire::GetSchemaResponse>, PulsarError> {
    let topic = topic.into();
    match broker.ask(|request_id| wire::GetSchema { request_id, topic, schema_version }).await {
        Err(error) if error.is(ServerError::TopicNotFound) => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avro_names_are_compared_with_their_namespaces() {
        let record = |name: &str, reference: &str| {
            let fields = format!(r#"[{{"name":"next","type":["null","{reference}"]}}]"#);
            let data = format!(r#"{{"type":"record",{name},"fields":{fields}}}"#).into();
            Schema { data, ..Schema::default() }
        };
        let short = record(r#""name":"R","namespace":"shop""#, "R");
        assert!(is_same(&short, &record(r#""name":"shop.R","doc":"d""#, "shop.R")));
        let long = String::from_utf8_lossy(&short.data).replace(r#""null""#, r#"{"type":"null"}"#);
        assert!(is_same(&short, &Schema { data: long.into(), ..Schema::default() }));
        assert!(!is_same(&short, &record(r#""name":"bank.R""#, "R")));
        assert!(!is_same(&short, &record(r#""name":"shop.R""#, "bank.R")));
    }
}
