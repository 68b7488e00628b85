//! Names of servers and of topics.

use super::error::PulsarError;
pub(super) use crate::endpoint::Address;
use crate::endpoint::{InvalidAddress, Schemes};

pub(super) const BROKER: Schemes = Schemes([("pulsar", 6650), ("pulsar+ssl", 6651)]);
pub(super) const ADMIN: Schemes = Schemes([("http", 80), ("https", 443)]);

impl From<InvalidAddress> for PulsarError {
    fn from(error: InvalidAddress) -> Self {
        Self::Config(error.to_string())
    }
}

/// The tenant, the namespace and the own name of a topic.
pub(super) fn topic_parts(topic: &str) -> Result<[&str; 3], PulsarError> {
    let is_name = |part: &str| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-=:._".contains(c);
        !part.is_empty() && part.chars().all(allowed)
    };
    let path = topic.strip_prefix("persistent://").unwrap_or_default();
    match path.split('/').collect::<Vec<_>>()[..] {
        [tenant, namespace, own] if is_name(tenant) && is_name(namespace) && !own.is_empty() => {
            Ok([tenant, namespace, own])
        }
        _ => Err(PulsarError::Config(format!(
            "invalid Pulsar topic name {topic}; use persistent://tenant/namespace/topic"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_usual_ports_and_no_password_is_repeated() {
        let read = BROKER.read("pulsar+ssl://a,b:7,[::1]:8/").unwrap();
        assert!(read.iter().all(|address| address.tls));
        let shown: Vec<_> = read.iter().map(Address::to_string).collect();
        assert_eq!(shown, ["a:6651", "b:7", "[::1]:8"]);
        let hosts =
            ["", "a:0", "a:x", "a:70000", "a,", "a/b", ":1", "a:s3cret@a", "a&token=s3cret"];
        for bad in hosts.map(|hosts| format!("pulsar://{hosts}")).into_iter().chain(["a:1".into()])
        {
            let refused = BROKER.read(&bad).unwrap_err().to_string();
            assert!(refused.contains("use pulsar://") && !refused.contains("s3cret"), "{refused}");
        }
    }
}
