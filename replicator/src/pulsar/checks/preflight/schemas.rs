//! Finds the source's schemas whose definitions the remote cannot parse.

use hyper::Method;
use serde_json::{Value, json};

use crate::partition::root;
use crate::pulsar::client::admin::{AdminError, namespace_path};
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::finding::{Checked, Grade};
use crate::pulsar::remote::schemas::{source_schema, source_version};
use crate::pulsar::{PulsarError, PulsarRemote};

/// The types whose definition is an Avro schema, by their numbers in the protocol and their names in the admin API.
const AVRO_KINDS: [(i32, &str); 3] = [(2, "JSON"), (3, "PROTOBUF"), (4, "AVRO")];
/// The latest versions of a topic that are checked.
const VERSIONS_MAX: usize = 100;
const REMEDY: &str = "no message of the topic can be copied until the remote's brokers accept it; leave the \
    topic out with --except, or have their schema validation relaxed";

/// `None` unless the remote refuses, or may refuse, a version of the topic's schema. `topic` is the remote's name.
pub async fn check_schema_definitions(remote: &PulsarRemote, topic: &str) -> Option<Checked> {
    let outcome = match Box::pin(judge_versions(remote, topic)).await {
        Ok(outcome) => outcome?,
        Err(error) => (Grade::Warning, format!("cannot check the schema's definitions: {error}")),
    };
    Some(Checked::new(Some(topic), "schema", outcome))
}

async fn judge_versions(
    remote: &PulsarRemote,
    topic: &str,
) -> Result<Option<(Grade, String)>, PulsarError> {
    let config = &remote.cluster.config;
    let Some(last) = source_version(config, topic).await? else { return Ok(None) };
    for version in (0..=last).rev().take(VERSIONS_MAX) {
        // The versions before a deletion are gone.
        let schema = match source_schema(config, topic, &version.to_be_bytes()).await {
            Err(PulsarError::Unfit(_)) => break,
            schema => schema?,
        };
        let Some((_, kind)) = AVRO_KINDS.iter().find(|(number, _)| *number == schema.kind) else {
            continue;
        };
        let text = String::from_utf8_lossy(&schema.data);
        let defect = serde_json::from_str(&text).ok().as_ref().and_then(known_defect);
        if defect.is_none() && apache_avro::Schema::parse_str(&text).is_ok() {
            continue;
        }
        let (grade, verb) = match ask(remote, topic, kind, &text).await? {
            Some(true) => continue,
            Some(false) => (Grade::Failed, "refuses"),
            None if defect.is_none() => continue,
            None if remote.cluster.admin().parses_schemas_strictly().await? => {
                (Grade::Failed, "by default refuses")
            }
            None => (Grade::Warning, "may refuse"),
        };
        let defect = defect.unwrap_or("is no valid Avro schema");
        return Ok(Some((
            grade,
            format!("the remote {verb} schema version {version}, which {defect}; {REMEDY}"),
        )));
    }
    Ok(None)
}

/// Whether the remote parses a definition. `None` if it lacks the namespace, or does not let the role ask.
async fn ask(
    remote: &PulsarRemote,
    topic: &str,
    kind: &str,
    definition: &str,
) -> Result<Option<bool>, AdminError> {
    // Under a name without a schema, no earlier version can be incompatible. The request stores nothing.
    let namespace = namespace_path(root(topic)).replacen("namespaces/", "schemas/", 1);
    let body = json!({ "type": kind, "schema": definition, "properties": {} });
    let path = format!("{namespace}/georepl-check/compatibility");
    match remote.cluster.admin().call(Method::POST, &path, &body).await {
        Ok(_) => Ok(Some(true)),
        Err(error) if error.says(Phrase::InvalidSchema) => Ok(Some(false)),
        Err(error @ AdminError::Rejected(_)) if !error.is_transient() => Ok(None),
        Err(error) => Err(error),
    }
}

/// What older brokers have accepted, and Pulsar 5 does not.
fn known_defect(definition: &Value) -> Option<&'static str> {
    let is_valid = |character: char| character.is_alphanumeric() || "_.$".contains(character);
    if definition["type"] == "object" {
        return Some("has the JSON Schema format");
    }
    if definition["namespace"].as_str().is_some_and(|name| !name.chars().all(is_valid)) {
        return Some("has an Avro namespace with a character such as a hyphen");
    }
    match definition {
        Value::Array(items) => items.iter().find_map(known_defect),
        Value::Object(fields) => ["type", "fields", "items", "values"]
            .iter()
            .find_map(|key| known_defect(fields.get(*key)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defects_are_found_in_nested_types_and_not_in_defaults() {
        let record = |namespace: &str, field: Value| json!({ "type": "record", "name": "R", "namespace": namespace, "fields": [field] });
        let plain = json!({ "name": "id", "type": "string", "default": { "type": "object" } });
        let nested = json!({ "name": "row", "type": ["null", record("db-1.shop", plain.clone())] });
        assert_eq!(known_defect(&record("shop.Order$", plain)), None);
        assert!(
            known_defect(&record("shop", nested)).is_some_and(|defect| defect.contains("hyphen"))
        );
        assert!(known_defect(&json!({ "type": "object" })).is_some());
    }
}
