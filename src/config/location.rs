//! A region's location: a directory or a BookKeeper cluster. A Pulsar source takes its place.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use georepl::cursor::ManagedLedgerConfig;
use georepl::storage::MetadataServiceUri;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::address::{Address, Malformed, has_scheme, scheme};
use super::cluster::{Cluster, ENTRY_BYTES_MAX};
use super::directory;
use super::pulsar::Pulsar;
use super::reading::Reading;

/// A directory path or a cluster address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "PathBuf", into = "PathBuf")]
pub(crate) enum Location {
    Directory(PathBuf),
    /// An address such as `zk://host:port/ledgers?login=env:LOGIN#west`.
    Cluster(Cluster),
    /// A Pulsar source. Its state is in the cluster, so it has no owner process.
    Pulsar(Box<Pulsar>),
}

impl Location {
    /// Parses what a user wrote, in a flag or in the configuration file.
    pub(crate) fn read(text: OsString) -> Result<Self, Malformed> {
        let path = PathBuf::from(text);
        if let Some(text) = path.to_str().filter(|text| is_other_store(text))
            && directory::is_unused(&path)
            && let Err(error) = Address::split(text).url.parse::<MetadataServiceUri>()
        {
            let scheme = scheme(text).map(|scheme| format!("unsupported scheme {scheme:?}; "));
            return Err(Malformed(format!("{}{error}", scheme.unwrap_or_default())));
        }
        let location = path.try_into()?;
        if let Self::Directory(path) = &location {
            directory::check(path)?;
        }
        Ok(location)
    }

    /// Fails unless the source is Pulsar, or `reading` is the default.
    pub(crate) fn with_reading(mut self, reading: Reading) -> Result<Self, &'static str> {
        match &mut self {
            Self::Pulsar(pulsar) => *pulsar.reading = reading,
            _ if reading == Reading::default() => {}
            _ => return Err("it needs a Pulsar cluster as the source"),
        }
        Ok(self)
    }

    /// The name that the region has or will get, if that shows without a connection.
    pub(crate) fn likely_name(&self) -> Option<String> {
        match self {
            Self::Directory(path) => georepl::Region::name_in(path).or_else(|| {
                Some(std::path::absolute(path).ok()?.file_name()?.to_string_lossy().into())
            }),
            Self::Cluster(cluster) => cluster.name().map(Into::into),
            Self::Pulsar(pulsar) => pulsar.name().map(Into::into),
        }
    }

    /// Topic settings for a directory. Its bookies have no frame size limit, so it can receive the
    /// large entries that Pulsar writes.
    pub(crate) fn directory_ledger_config() -> ManagedLedgerConfig {
        ManagedLedgerConfig { entry_bytes_max: ENTRY_BYTES_MAX, ..ManagedLedgerConfig::default() }
    }

    /// The directory of the owner process's lock file and control socket.
    pub(crate) fn socket_directory(&self) -> PathBuf {
        match self {
            Self::Directory(directory) => directory.clone(),
            // The same for all addresses of a cluster.
            Self::Cluster(cluster) => own_subdirectory(cluster.uri.to_string().as_bytes()),
            // No process listens there.
            Self::Pulsar(_) => own_directory().join("pulsar"),
        }
    }

    /// Makes file paths absolute, for a process with another working directory.
    pub(crate) fn absolute(self) -> Self {
        match self {
            Self::Directory(directory) => {
                Self::Directory(std::path::absolute(&directory).unwrap_or(directory))
            }
            Self::Cluster(cluster) => Self::Cluster(cluster.absolute()),
            Self::Pulsar(pulsar) => Self::Pulsar(Box::new(pulsar.absolute())),
        }
    }
}

/// The socket's directory of a daemon with a Pulsar source. Its configuration file identifies it.
pub(crate) fn daemon_directory(config: &Path) -> PathBuf {
    // The file itself may be a link that each deployment replaces.
    let path = std::path::absolute(config).unwrap_or_else(|_| config.into());
    let parent = path.parent().and_then(|it| it.canonicalize().ok());
    let path = parent
        .zip(path.file_name())
        .map_or_else(|| path.clone(), |(parent, name)| parent.join(name));
    own_subdirectory(path.as_os_str().as_encoded_bytes())
}

fn own_subdirectory(key: &[u8]) -> PathBuf {
    let name: String = Sha256::digest(key)[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    own_directory().join(name)
}

/// The runtime directory of this user's georepl processes.
pub(crate) fn own_directory() -> PathBuf {
    match std::env::var_os("XDG_RUNTIME_DIR").filter(|given| Path::new(given).is_absolute()) {
        Some(given) => PathBuf::from(given).join("georepl"),
        None => std::env::temp_dir()
            .join(user().map_or_else(|| "georepl".to_owned(), |user| format!("georepl-{user}"))),
    }
}

/// This process's user ID, if /proc is available.
pub(crate) fn user() -> Option<u32> {
    std::fs::metadata("/proc/self").ok().map(|own| own.uid())
}

impl TryFrom<PathBuf> for Location {
    type Error = Malformed;

    fn try_from(path: PathBuf) -> Result<Self, Malformed> {
        if let Some(text) = path.to_str().filter(|text| has_scheme(text, "pulsar")) {
            let pulsar: Pulsar = text.parse()?;
            if !pulsar.has_admin() || pulsar.name().is_none() {
                return Err(Malformed(
                    "a Pulsar cluster is not a region; as a source it needs its admin API and its \
                     name, as in pulsar://host:6650?admin=http://host:8080#west"
                        .into(),
                ));
            }
            return Ok(Self::Pulsar(Box::new(pulsar)));
        }
        let text = path.to_str().filter(|text| has_scheme(text, "zk"));
        let Some(text) = text else {
            return match scheme(&path.to_string_lossy()) {
                None => Ok(Self::Directory(path.clone())),
                Some(scheme) => Err(Malformed(format!(
                    "unknown scheme {scheme:?}; use a directory path, zk://host:2181/ledgers or \
                     pulsar://host:6650 (prefix ./ for a directory of this name)"
                ))),
            };
        };
        Cluster::read(text).map(Self::Cluster)
    }
}

/// Whether the text is one of the other metadata store URLs of Pulsar and BookKeeper, such as `etcd:http://host`.
fn is_other_store(text: &str) -> bool {
    let prefix = text.split_once(':').and_then(|(scheme, _)| scheme.split('+').next());
    let is = |name: &str| prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(name));
    ["metadata-store", "oxia", "etcd"].into_iter().any(is) || (is("zk") && scheme(text).is_none())
}

impl From<Location> for PathBuf {
    fn from(location: Location) -> Self {
        match location {
            Location::Directory(directory) => directory,
            cluster => cluster.to_string().into(),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => directory.display().fmt(f),
            Self::Cluster(cluster) => cluster.fmt(f),
            Self::Pulsar(pulsar) => pulsar.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Location {
        Location::read(text.into()).unwrap()
    }

    #[test]
    fn addresses_are_clusters_and_paths_are_directories() {
        for directory in ["data/west", "zk", "./zk://a/b", "./zk:a", "./data#1"] {
            assert_eq!(read(directory), Location::Directory(directory.into()));
        }
        let Location::Cluster(cluster) = read("zk://zk1:2181,zk2:2181/a/ledgers#west") else {
            panic!("it is an address");
        };
        assert_eq!(cluster.name(), Some("west"));
        assert_eq!(cluster.to_string(), "zk://zk1:2181,zk2:2181/a/ledgers#west");
        for bad in ["zk://", "zk://host:2181", "zk+other://host/ledgers", "zk://host:0/ledgers"] {
            let refused = Location::read(bad.into()).unwrap_err().to_string();
            assert!(refused.contains("invalid metadata service URI"), "{refused}");
        }
    }

    #[test]
    fn other_metadata_stores_are_refused_by_name() {
        for (text, why) in [
            ("oxia://host:6648/bookkeeper", "Oxia is not supported"),
            ("OXIA:host:6648", "Oxia is not supported"),
            ("metadata-store:oxia://host:6648/bookkeeper?token=s3cret", "Oxia is not supported"),
            ("etcd:http://host:2379", "etcd is not supported"),
            ("etcd+hierarchical://host:2379/ledgers", "etcd is not supported"),
            ("metadata-store:etcd:https://host:2379", "etcd is not supported"),
            ("metadata-store:rocksdb://data", "only ZooKeeper"),
            ("metadata-store:zk:host:2181", "Pulsar's form"),
            ("zk:host:2181", "Pulsar's form"),
        ] {
            let refused = Location::read(text.into()).unwrap_err().to_string();
            assert!(refused.contains(why) && !refused.contains("s3cret"), "{refused}");
        }
    }

    #[test]
    fn cluster_has_one_seat_whatever_its_region_is_called() {
        let socket_directory = |text: &str| read(text).socket_directory();
        assert_eq!(
            socket_directory("zk://a/ledgers#west"),
            socket_directory("zk://a:2181/ledgers")
        );
        assert_eq!(
            socket_directory("zk://a/ledgers?login=env:LOGIN"),
            socket_directory("zk://a/ledgers")
        );
        assert_ne!(socket_directory("zk://a/ledgers"), socket_directory("zk://b/ledgers"));
        assert_eq!(socket_directory("data/west"), Path::new("data/west"));
    }

    #[test]
    fn place_in_a_request_is_text() {
        for text in [
            "/data/west",
            "zk://a:2181/ledgers#west",
            "zk://a:2181/ledgers?login=file:/l&bookie-ca=env:CA#west",
        ] {
            let sent = serde_json::to_string(&read(text)).unwrap();
            assert_eq!(sent, format!("{text:?}"));
            assert_eq!(serde_json::from_str::<Location>(&sent).unwrap(), read(text));
        }
    }
}
