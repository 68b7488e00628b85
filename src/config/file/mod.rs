//! The configuration file of `georepl run`. docs/reference/configuration.md describes each key.

mod document;
mod plans;
mod salvage;
mod values;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use georepl::Error;
use georepl::manager::{Shard, Start};
use serde::Deserialize;

use self::document::Document;
pub(crate) use self::plans::is_name;
pub(crate) use self::salvage::{Damage, Salvaged};
pub(crate) use self::values::{ByteRate, FromText, Limit, List, Size, Text};
use super::{BookieAddress, Location, Reading, Reference, Remote};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    #[serde(alias = "source")]
    pub(crate) region: Text<Location>,
    pub(crate) from_bookies: Option<Text<BookieAddress>>,
    pub(crate) bookie_bytes_per_second: Option<Text<ByteRate>>,
    pub(crate) shard: Option<Text<Shard>>,
    pub(crate) shutdown_timeout: Option<Text<Duration>>,
    #[serde(default)]
    pub(crate) log: LogTable,
    pub(crate) http: Option<HttpTable>,
    pub(crate) listener: Option<ListenerTable>,
    #[serde(default, rename = "remote")]
    pub(crate) remotes: BTreeMap<String, RemoteTable>,
    #[serde(default, rename = "rule")]
    pub(crate) rules: Vec<RuleTable>,
    #[serde(default)]
    pub(crate) limits: LimitsTable,
    pub(crate) autorecovery: Option<RecoveryTable>,
    pub(crate) retention: Option<RetentionTable>,
    #[serde(skip)]
    document: Document,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogTable {
    pub(crate) level: Option<String>,
    #[serde(default)]
    pub(crate) format: LogFormat,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    #[default]
    Text,
    Json,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HttpTable {
    pub(crate) listen: Text<SocketAddr>,
    pub(crate) advertise: Option<String>,
    pub(crate) cert: Option<Text<Reference>>,
    pub(crate) key: Option<Text<Reference>>,
    #[serde(default)]
    pub(crate) allow_plaintext: bool,
    pub(crate) token: Option<Text<Reference>>,
    pub(crate) message_token: Option<Text<Reference>>,
    pub(crate) monitor_token: Option<Text<Reference>>,
    pub(crate) max_body_size: Option<Text<Size>>,
    pub(crate) request_timeout: Option<Text<Duration>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListenerTable {
    pub(crate) listen: Text<SocketAddr>,
    pub(crate) ca: Option<Text<Reference>>,
    pub(crate) cert: Option<Text<Reference>>,
    pub(crate) key: Option<Text<Reference>>,
    #[serde(default)]
    pub(crate) allow_plaintext: bool,
    /// Topic patterns by peer.
    pub(crate) allow: Option<BTreeMap<String, List>>,
    pub(crate) max_connections: Option<NonZeroU32>,
    pub(crate) max_topics: Option<NonZeroU32>,
    pub(crate) max_frame_size: Option<Text<Size>>,
    pub(crate) buffer_size: Option<Text<Size>>,
    pub(crate) handshake_timeout: Option<Text<Duration>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoteTable {
    pub(crate) url: Text<Remote>,
    #[serde(default)]
    pub(crate) create_topics: bool,
    #[serde(default)]
    pub(crate) map: List,
    #[serde(default)]
    pub(crate) subscriptions: List,
    #[serde(default)]
    pub(crate) policies: bool,
    #[serde(default)]
    pub(crate) permissions: bool,
    #[serde(default)]
    pub(crate) shared_namespaces: List,
    pub(crate) messages_per_second: Option<NonZeroU64>,
    pub(crate) bytes_per_second: Option<Text<ByteRate>>,
    pub(crate) window_entries: Option<NonZeroU32>,
    pub(crate) window_size: Option<Text<Size>>,
    pub(crate) receipt_timeout: Option<Text<Duration>>,
    pub(crate) max_retry_delay: Option<Text<Duration>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RuleTable {
    #[serde(rename = "match")]
    pub(crate) patterns: List,
    #[serde(default)]
    pub(crate) except: List,
    pub(crate) to: List,
    #[serde(default)]
    pub(crate) forward: bool,
    pub(crate) start: Option<Text<Start>>,
    pub(crate) ttl: Option<Text<Duration>>,
    pub(crate) quarantine_after: Option<NonZeroU32>,
    pub(crate) messages_per_second: Option<NonZeroU64>,
    pub(crate) bytes_per_second: Option<Text<ByteRate>>,
    pub(crate) idle_timeout: Option<Text<Duration>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LimitsTable {
    pub(crate) memory: Option<Text<Size>>,
    pub(crate) metric_topics: Option<usize>,
    pub(crate) entry_cache: Option<Text<Size>>,
    pub(crate) bookie_cache: Option<Text<Size>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoveryTable {
    pub(crate) enabled: Option<bool>,
    pub(crate) bytes_per_second: Option<Text<ByteRate>>,
    pub(crate) concurrency: Option<NonZeroUsize>,
    pub(crate) open_ledger_grace: Option<Text<Duration>>,
    pub(crate) check_interval: Option<Text<Duration>>,
    pub(crate) check_every_entry: Option<bool>,
    pub(crate) repair_placement: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RetentionTable {
    pub(crate) time: Option<Text<Limit<Duration>>>,
    pub(crate) size: Option<Text<Limit<Size>>>,
    #[serde(default, rename = "rule")]
    pub(crate) rules: Vec<RetentionRuleTable>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RetentionRuleTable {
    #[serde(rename = "match")]
    pub(crate) patterns: List,
    pub(crate) time: Option<Text<Limit<Duration>>>,
    pub(crate) size: Option<Text<Limit<Size>>>,
}

impl Config {
    /// Reads a file, and checks its keys and the type of each value.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let unreadable = |error| Error::invalid(format!("cannot read {}: {error}", path.display()));
        Self::parse(path, &std::fs::read(path).map_err(unreadable)?)
    }

    pub(crate) fn parse(path: &Path, bytes: &[u8]) -> Result<Self, Error> {
        let (config, document) = Document::parse(path, bytes).map_err(|unparsed| unparsed.error)?;
        let config = Self { document, ..config };
        let reading = Reading {
            bookies: config.from_bookies.clone().map(|it| it.0),
            bookie_bytes_per_second: config.bookie_bytes_per_second.map(|it| it.bytes().get()),
            shard: config.shard.map(|it| it.0),
        };
        if reading.bookies.is_none() && reading.bookie_bytes_per_second.is_some() {
            return Err(config.error("bookie_bytes_per_second", "it needs from_bookies"));
        }
        let key = if reading.bookies.is_some() { "from_bookies" } else { "shard" };
        let region = config.region.0.clone().with_reading(reading);
        Ok(Self { region: Text(region.map_err(|why| config.error(key, why))?), ..config })
    }

    /// Adds the shard of the command line, if that has one.
    pub(crate) fn with_shard(mut self, shard: Option<Shard>) -> Result<Self, Error> {
        let Some(shard) = shard else { return Ok(self) };
        if self.shard.is_some() {
            return Err(self.error("shard", "--ordinal chooses the shard; remove this key"));
        }
        let Location::Pulsar(source) = &mut self.region.0 else {
            return Err(self.error("region", "--ordinal needs a Pulsar cluster as the source"));
        };
        source.reading.shard = Some(shard);
        Ok(self)
    }

    /// The remotes and then the region, each with its name in metrics and errors.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (String, Remote)> {
        let source = match &self.region.0 {
            Location::Pulsar(pulsar) => ("source".to_owned(), Remote::Pulsar((**pulsar).clone())),
            region => ("region".to_owned(), Remote::Region(region.clone())),
        };
        let remotes =
            self.remotes.iter().map(|(name, it)| (format!("remote.{name}"), it.url.0.clone()));
        remotes.chain([source])
    }

    /// The secret files whose replacement takes effect without a restart.
    pub(crate) fn replaceable_secrets(&self) -> impl Iterator<Item = PathBuf> {
        let http = self.http.iter();
        let http = http
            .flat_map(|it| [&it.cert, &it.key, &it.token, &it.message_token, &it.monitor_token]);
        let listener = self.listener.iter().flat_map(|it| [&it.ca, &it.cert, &it.key]);
        let own = http.chain(listener).flatten().map(|it| it.0.clone());
        let of_addresses = self.addresses().flat_map(|(_, address)| address.rotating_secrets());
        own.chain(of_addresses).filter_map(|reference| match reference {
            Reference::File(path, _) => Some(path),
            Reference::Environment(_) => None,
        })
    }

    /// The secret that each connection reads again, by its key, such as `http.cert` or `remote.east.token`.
    pub(crate) fn rotating_secret_mut(&mut self, key: &str) -> Option<&mut Reference> {
        let (table, option) = key.rsplit_once('.')?;
        let own = match (table, option) {
            ("http", "cert") => &mut self.http.as_mut()?.cert,
            ("http", "key") => &mut self.http.as_mut()?.key,
            ("listener", "ca") => &mut self.listener.as_mut()?.ca,
            ("listener", "cert") => &mut self.listener.as_mut()?.cert,
            ("listener", "key") => &mut self.listener.as_mut()?.key,
            ("source", _) => {
                let Location::Pulsar(source) = &mut self.region.0 else { return None };
                return source.secrets.get_mut(option);
            }
            _ => {
                return match &mut self.remotes.get_mut(table.strip_prefix("remote.")?)?.url.0 {
                    Remote::Pulsar(to) => to.secrets.get_mut(option),
                    Remote::Peer(to) => to.secrets.get_mut(option),
                    Remote::Region(_) => None,
                };
            }
        };
        own.as_mut().map(|reference| &mut reference.0)
    }

    /// An error that names the file, the key and its line.
    pub(crate) fn error(&self, key: &str, message: impl std::fmt::Display) -> Error {
        self.document.error(key, message)
    }
}
