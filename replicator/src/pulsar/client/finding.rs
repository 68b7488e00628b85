//! The results of checking a source or a remote.

use serde::{Deserialize, Serialize};

/// The result of one check of a Pulsar remote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The topic, or `None` if it is about the cluster.
    pub topic: Option<String>,
    /// What was checked.
    pub aspect: Aspect,
    /// The result.
    pub grade: Grade,
    /// The explanation.
    pub detail: String,
}

/// What a [`Finding`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Aspect {
    /// Whether the host resolves and a broker responds.
    Connection,
    /// Certificates.
    Tls,
    /// Authentication by token or certificate.
    Login,
    /// The name of the cluster, the namespace or the topic.
    Name,
    /// Whether both sides have the same partitions.
    Partitions,
    /// Whether permissions, the quota and the topic's state allow a producer.
    Produce,
    /// Whether georepl can read the topic back to resolve sends without a receipt.
    ReadBack,
    /// The message size limits of the broker and the topic.
    MessageSize,
    /// Whether the remote accepts the source's schemas.
    Schema,
}

/// The severity of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Grade {
    /// The check passed.
    Ok,
    /// Replication works with a drawback, or the check could not be completed.
    Warning,
    /// Replication would fail.
    Failed,
}

/// The result of one check. It serializes like a [`Finding`], and has more aspects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Checked {
    /// `None` if it is about a cluster.
    pub topic: Option<String>,
    /// What was checked, such as `source-ttl`.
    pub aspect: String,
    /// The result.
    pub grade: Grade,
    /// The explanation, with the remedy.
    pub detail: String,
    /// What the role cannot see, if that is the only cause of a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unseen: Option<String>,
}

impl Checked {
    #[doc(hidden)]
    pub fn new(topic: Option<&str>, aspect: &str, (grade, detail): (Grade, String)) -> Self {
        Self { topic: topic.map(Into::into), aspect: aspect.into(), grade, detail, unseen: None }
    }
}

impl From<Finding> for Checked {
    fn from(Finding { topic, aspect, grade, detail }: Finding) -> Self {
        let aspect = serde_json::json!(aspect).as_str().unwrap_or_default().to_owned();
        Self { topic, aspect, grade, detail, unseen: None }
    }
}
