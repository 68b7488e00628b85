//! The address of a cluster's metadata, as BookKeeper's own settings write it.

use std::fmt;
use std::str::FromStr;

use super::layout::LedgerLayout;

/// The address of a BookKeeper cluster's metadata: `zk://host:port,host:port/chroot/ledgers`.
///
/// The path is the ledgers root. BookKeeper's own form is also accepted: `;` may separate the
/// servers, and the scheme may name the layout, as in `zk+hierarchical://`. `zk+null://` accepts
/// any layout.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MetadataServiceUri {
    servers: Vec<String>,
    root: String,
    layout: Option<LedgerLayout>,
}

/// Text that is no address of metadata, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid metadata service URI {uri:?}: {why}; use zk://host:port,host:port/ledgers")]
pub struct InvalidMetadataServiceUri {
    uri: String,
    why: &'static str,
}

impl MetadataServiceUri {
    /// The servers, each `host:port`.
    #[must_use]
    pub fn servers(&self) -> &[String] {
        &self.servers
    }

    /// The path of the ledgers root, with a leading slash and no trailing one.
    #[must_use]
    pub fn root(&self) -> &str {
        &self.root
    }

    /// The layout that the cluster must have, or `None` for any.
    #[must_use]
    pub const fn layout(&self) -> Option<LedgerLayout> {
        self.layout
    }
}

impl FromStr for MetadataServiceUri {
    type Err = InvalidMetadataServiceUri;

    fn from_str(uri: &str) -> Result<Self, Self::Err> {
        let invalid = |why| InvalidMetadataServiceUri { uri: uri.to_owned(), why };
        if let Some(why) = other_store(uri) {
            return Err(invalid(why));
        }
        let (scheme, rest) = uri.split_once("://").ok_or_else(|| invalid("it has no scheme"))?;
        let layout = match scheme.split_once('+') {
            None if scheme == "zk" => None,
            Some(("zk", "null")) => None,
            Some(("zk", name)) => Some(
                LedgerLayout::named(name).ok_or_else(|| invalid("its ledger layout is unknown"))?,
            ),
            _ => return Err(invalid("its scheme is not zk")),
        };
        let (servers, path) = rest.split_once('/').ok_or_else(|| invalid("it has no path"))?;
        let servers = servers.split([',', ';']).map(server).collect::<Option<_>>();
        let names: Vec<_> = path.trim_end_matches('/').split('/').collect();
        let is_name =
            |name: &&str| !matches!(*name, "" | "." | "..") && !name.contains(char::is_control);
        if !names.iter().all(is_name) {
            return Err(invalid("its path is not a valid znode path"));
        }
        Ok(Self {
            servers: servers.ok_or_else(|| invalid("a server is not host:port"))?,
            root: format!("/{}", names.join("/")),
            layout,
        })
    }
}

impl fmt::Display for MetadataServiceUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plus = self.layout.map_or("", |_| "+");
        let layout = self.layout.map_or("", LedgerLayout::name);
        write!(f, "zk{plus}{layout}://{}{}", self.servers.join(","), self.root)
    }
}

/// Why a URL for another metadata store, or in the form of Pulsar's settings, cannot be used.
fn other_store(uri: &str) -> Option<&'static str> {
    let uri = uri.to_ascii_lowercase();
    let of_pulsar = uri.strip_prefix("metadata-store:");
    let (scheme, rest) = of_pulsar.unwrap_or(&uri).split_once(':')?;
    match scheme.split('+').next()? {
        "oxia" => Some("Oxia is not supported, only ZooKeeper"),
        "etcd" => Some("etcd is not supported, only ZooKeeper"),
        "rocksdb" | "memory" => Some("that metadata store is not supported, only ZooKeeper"),
        _ if of_pulsar.is_some() || (scheme == "zk" && !rest.starts_with("//")) => {
            Some("it has Pulsar's form, which leaves out /ledgers after the hosts or the chroot")
        }
        _ => None,
    }
}

/// `host:port`; the port is ZooKeeper's own if there is none.
fn server(text: &str) -> Option<String> {
    let (host, port) = match text.rsplit_once(':') {
        // An IPv6 address stands in brackets.
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (text, CLIENT_PORT),
    };
    let fits = |host: &str| {
        let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"-._[]:".contains(&byte);
        !host.is_empty() && host.bytes().all(is_part)
    };
    (port != 0 && fits(host)).then(|| format!("{host}:{port}"))
}

/// The port on which ZooKeeper serves clients unless it is told otherwise.
const CLIENT_PORT: u16 = 2181;

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(uri: &str) -> MetadataServiceUri {
        uri.parse().expect(uri)
    }

    #[test]
    fn servers_root_and_layout_are_read_in_our_form_and_in_bookkeepers() {
        let ours = parsed("zk://a.example:2181,10.0.0.2:2182/chroot/ledgers");
        assert_eq!(ours.servers(), ["a.example:2181", "10.0.0.2:2182"]);
        assert_eq!((ours.root(), ours.layout()), ("/chroot/ledgers", None));
        let theirs = parsed("zk+hierarchical://a.example;10.0.0.2:2182/ledgers/");
        assert_eq!(theirs.servers(), ["a.example:2181", "10.0.0.2:2182"]);
        assert_eq!(theirs.root(), "/ledgers");
        assert_eq!(theirs.layout(), Some(LedgerLayout::Hierarchical));
        assert_eq!(parsed("zk+null://a/ledgers").layout(), None);
        assert_eq!(parsed("zk://[::1]/l").servers(), ["[::1]:2181"]);
        assert_eq!(parsed("zk://[::1]:99/l").servers(), ["[::1]:99"]);
    }

    #[test]
    fn an_address_is_shown_as_it_is_read() {
        for uri in ["zk://a:2181,b:2182/ledgers", "zk+longhierarchical://a:1/x/ledgers"] {
            assert_eq!(parsed(uri).to_string(), uri);
        }
    }

    #[test]
    fn what_is_no_address_is_refused_with_the_reason() {
        for (uri, why) in [
            ("127.0.0.1:2181/ledgers", "no scheme"),
            ("http://a/ledgers", "scheme is not zk"),
            ("etcd://a/ledgers", "etcd is not supported"),
            ("zk+round://a/ledgers", "layout is unknown"),
            ("zk://a:2181", "no path"),
            ("zk://a:2181/", "path is not a valid znode path"),
            ("zk://a:2181//ledgers", "path is not a valid znode path"),
            ("zk://a:2181/../ledgers", "path is not a valid znode path"),
            ("zk:///ledgers", "not host:port"),
            ("zk://a:b/ledgers", "not host:port"),
            ("zk://a,,b/ledgers", "not host:port"),
            ("zk://user@a/ledgers", "not host:port"),
        ] {
            let refused = uri.parse::<MetadataServiceUri>().expect_err(uri).to_string();
            assert!(refused.contains(why) && refused.contains(uri), "{refused}");
        }
    }
}
