//! Names of servers and of topics.

use super::error::PulsarError;
pub(crate) use crate::endpoint::Address;
use crate::endpoint::{InvalidAddress, Schemes};

pub(crate) const BROKER: Schemes = Schemes([("pulsar", 6650), ("pulsar+ssl", 6651)]);
pub(crate) const ADMIN: Schemes = Schemes([("http", 80), ("https", 443)]);

/// The hosts of an admin URL, and the path below which an ingress serves the API.
pub(crate) fn admin_hosts(url: &str) -> Result<(Vec<Address>, &str), InvalidAddress> {
    let hosts = url.find("://").map_or(0, |at| at + "://".len());
    let (origin, path) = url.split_at(url[hosts..].find('/').map_or(url.len(), |at| hosts + at));
    let is_path = path.chars().all(|c| c.is_ascii_alphanumeric() || "/-._~%".contains(c));
    Ok((ADMIN.read(if is_path { origin } else { url })?, path.trim_end_matches('/')))
}

impl From<InvalidAddress> for PulsarError {
    fn from(error: InvalidAddress) -> Self {
        Self::Config(error.to_string())
    }
}

/// The tenant, the namespace and the own name of a topic.
pub(crate) fn topic_parts(topic: &str) -> Result<[&str; 3], PulsarError> {
    let is_name = |part: &str| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-=:._".contains(c);
        !part.is_empty() && part.chars().all(allowed)
    };
    let path = topic.strip_prefix("persistent://").unwrap_or_default();
    match path.split('/').collect::<Vec<_>>()[..] {
        [tenant, namespace, own] if is_name(tenant) && is_name(namespace) && !own.is_empty() => {
            Ok([tenant, namespace, own])
        }
        [_, _, _, _] => Err(PulsarError::Config(format!(
            "invalid Pulsar topic name {topic}; georepl supports only persistent://tenant/namespace/topic, \
             and not the old form with a cluster, so select only the other topics"
        ))),
        _ => Err(PulsarError::Config(format!(
            "invalid Pulsar topic name {topic}; use persistent://tenant/namespace/topic"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_url_has_several_hosts_and_a_path() {
        let (hosts, path) = admin_hosts("https://a,b:7/pulsar/west/").unwrap();
        assert_eq!((hosts.len(), hosts[1].port, path), (2, 7, "/pulsar/west"));
        assert_eq!(admin_hosts("http://a/").unwrap().1, "");
        for bad in ["a/b", "http:///b", "http://a/b c", "http://u:p/w@a"] {
            assert!(admin_hosts(bad).is_err(), "{bad}");
        }
    }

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
