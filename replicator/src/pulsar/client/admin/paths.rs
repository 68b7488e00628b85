//! The paths of the admin API's resources.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::pulsar::client::address::topic_parts;
use crate::pulsar::client::error::PulsarError;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
/// The only resource that is below `/admin/v3/`.
pub(super) const TRANSACTIONS: &str = "transactions";

/// `tenant/namespace/topic`, as paths have it.
pub(crate) fn topic_path(topic: &str) -> Result<String, PulsarError> {
    let [tenant, namespace, own] = topic_parts(topic)?;
    Ok(format!("{tenant}/{namespace}/{}", escaped(own)))
}

/// A name as one segment of a path, or as the value of a query parameter.
pub(crate) fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

pub(crate) fn topic_resource(topic: &str, resource: &str) -> Result<String, PulsarError> {
    Ok(format!("persistent/{}/{resource}", topic_path(topic)?))
}

/// The path of a topic's namespace.
pub(crate) fn namespace_path(topic: &str) -> String {
    format!("namespaces/{}", topic.split('/').skip(2).take(2).collect::<Vec<_>>().join("/"))
}
