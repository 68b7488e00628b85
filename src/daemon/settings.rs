//! Validates a configuration and reads its secrets, without touching the region or the network.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use georepl::cursor::EntryCache;
use georepl::manager::Shard;
use georepl::peer::{Access, ListenerConfig, PeerTls};
use georepl::replicator::MemoryBudget;
use georepl::storage::DurableConfig;
use georepl::storage::net::is_loopback_ip;
use georepl::{Error, Region, RegionBuilder};

use super::credentials::Credentials;
use super::{logging, retention, rules};
use crate::config::file::{Config, HttpTable, ListenerTable};
use crate::config::{Location, normalized};
use crate::http::{self, Scope};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

const ENTRY_CACHE_BYTES: u64 = 32 << 20;

const HTTP_PLAINTEXT_REMEDY: &str =
    "set http.cert and http.key, or http.allow_plaintext = true on a trusted network";

/// A configuration file, with what the command line adds to it.
#[derive(Clone, Copy)]
pub(crate) struct SettingsFile<'a> {
    pub(crate) path: &'a Path,
    pub(crate) shard: Option<Shard>,
}

/// A valid configuration.
pub(super) struct Settings {
    pub(super) config: Config,
    pub(super) credentials: Credentials,
    pub(super) http: Option<(SocketAddr, http::Settings)>,
    pub(super) listener: Option<ListenerConfig>,
    pub(super) retention: retention::Rules,
}

impl Settings {
    pub(super) fn load(SettingsFile { path, shard }: SettingsFile<'_>) -> Result<Self, Error> {
        Self::new(Config::read(path)?.with_shard(shard)?)
    }

    pub(super) fn new(mut config: Config) -> Result<Self, Error> {
        let credentials = Credentials::attach_to(&mut config);
        logging::filter(&config)?;
        if let Location::Pulsar(address) = &config.region.0 {
            if let Some(bookies) = &config.from_bookies {
                bookies.0.0.check_secrets().map_err(|error| config.error("from_bookies", error))?;
            }
            address.source().map_err(|error| config.error("source", error))?;
            let tables = [
                ("listener", config.listener.is_some()),
                ("autorecovery", config.autorecovery.is_some()),
                ("retention", config.retention.is_some()),
            ];
            if let Some((key, _)) = tables.into_iter().find(|(_, is_set)| *is_set) {
                return Err(
                    config.error(key, "it needs a region, and the source is a Pulsar cluster")
                );
            }
        }
        rules::check(&config)?;
        let http = config.http.as_ref().map(|table| http(&config, table)).transpose()?;
        let listener =
            config.listener.as_ref().map(|table| listener(&config, table)).transpose()?;
        if let (Some((address, _)), Some(listener)) = (&http, &listener)
            && overlap(*address, listener.address)
        {
            return Err(config.error("listener.listen", "http.listen has the same address"));
        }
        Ok(Self { retention: retention::rules(&config)?, config, credentials, http, listener })
    }

    pub(super) fn region(&self) -> &Location {
        &self.config.region.0
    }

    pub(super) fn builder(&self) -> RegionBuilder {
        let disk = DurableConfig { cache_bytes: self.bookie_cache(), ..DurableConfig::default() };
        // The daemon runs AutoRecovery itself, so that a reload can change it.
        let builder = Region::builder().disk(disk).auto_recovery(None);
        builder.entry_cache(EntryCache::new(self.entry_cache()))
    }

    fn bookie_cache(&self) -> usize {
        let size = self.config.limits.bookie_cache.and_then(|it| it.bytes().get().try_into().ok());
        size.unwrap_or_else(|| DurableConfig::default().cache_bytes)
    }

    fn entry_cache(&self) -> u64 {
        self.config.limits.entry_cache.map_or(ENTRY_CACHE_BYTES, |it| it.bytes().get())
    }

    pub(super) fn shutdown_timeout(&self) -> Duration {
        self.config.shutdown_timeout.map_or(SHUTDOWN_TIMEOUT, |it| it.0)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.config.limits.memory.map_or(MemoryBudget::DEFAULT_BYTES, |it| it.bytes().get())
    }

    /// Refuses a change to a key that only a restart can apply.
    pub(super) fn check_reload_of(&self, running: &Self) -> Result<(), Error> {
        let http = |it: &Self| it.http.as_ref().map(|(address, _)| *address);
        let has_tls = |it: &Self| it.http.as_ref().is_some_and(|http| http.1.tls.is_some());
        let advertise = |it: &Self| it.config.http.as_ref().and_then(|http| http.advertise.clone());
        let address = |it: &Self| it.listener.as_ref().map(|listener| listener.address);
        let limits = |it: &Self| it.listener.as_ref().map(|listener| listener.limits.clone());
        let region = |it: &Self| it.region().clone().absolute();
        let (new, old) = (&self.config, &running.config);
        let source_key =
            if matches!(self.region(), Location::Pulsar(_)) { "source" } else { "region" };
        let changes = [
            ("from_bookies", "it", new.from_bookies != old.from_bookies),
            (
                "bookie_bytes_per_second",
                "it",
                new.bookie_bytes_per_second != old.bookie_bytes_per_second,
            ),
            ("shard", "it", new.shard != old.shard),
            (source_key, "it", region(self) != region(running)),
            ("log.format", "it", self.config.log.format != running.config.log.format),
            ("limits.bookie_cache", "it", self.bookie_cache() != running.bookie_cache()),
            ("limits.entry_cache", "it", self.entry_cache() != running.entry_cache()),
            ("http.listen", "it", http(self) != http(running)),
            ("http.cert", "whether HTTP uses TLS", has_tls(self) != has_tls(running)),
            ("http.advertise", "it", advertise(self) != advertise(running)),
            ("listener.listen", "it", address(self) != address(running)),
            ("listener", "its limits", limits(self) != limits(running)),
        ];
        changes.into_iter().find(|(.., changed)| *changed).map_or(Ok(()), |(key, what, _)| {
            Err(self.config.error(key, format!("a reload cannot change {what}; restart georepl")))
        })
    }
}

/// Whether two listeners cannot both be bound.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let covers =
        |a: SocketAddr, b: SocketAddr| a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    a.port() == b.port() && a.port() != 0 && (a == b || covers(a, b) || covers(b, a))
}

fn http(config: &Config, table: &HttpTable) -> Result<(SocketAddr, http::Settings), Error> {
    let (address, mut settings) = (table.listen.0, http::Settings::default());
    let loopback = is_loopback_ip(address.ip());
    for (scope, reference) in [
        (Scope::Admin, &table.token),
        (Scope::Messages, &table.message_token),
        (Scope::Monitor, &table.monitor_token),
    ] {
        let Some(reference) = reference else { continue };
        let secret = reference.0.fetch("token").map_err(|error| error.to_string());
        let added = secret.and_then(|secret| settings.tokens.add(scope, &secret, loopback));
        added.map_err(|why| config.error(&format!("http.{}", scope.key()), why))?;
    }
    if !loopback && settings.tokens.is_empty() {
        let why = "an address beyond loopback needs a token; set http.token or http.monitor_token";
        return Err(config.error("http.listen", why));
    }
    settings.tls = match (&table.cert, &table.key) {
        (None, None) => None,
        (Some(cert), Some(key)) => {
            let tls = http::Tls::new(cert.0.clone(), key.0.clone());
            Some(tls.map_err(|why| config.error("http.cert", why))?)
        }
        (cert, _) => {
            let key = if cert.is_some() { "http.key" } else { "http.cert" };
            return Err(config.error(key, "missing; TLS needs cert and key"));
        }
    };
    settings
        .check_plaintext(address, table.allow_plaintext)
        .map_err(|why| config.error("http.listen", format!("{why}; {HTTP_PLAINTEXT_REMEDY}")))?;
    let is_url =
        |url: &String| ["http://", "https://"].iter().any(|it| normalized(url).starts_with(it));
    if !table.advertise.iter().all(is_url) {
        return Err(config.error("http.advertise", "expected a URL such as \"http://host:7680\""));
    }
    if let Some(size) = table.max_body_size {
        let limit = http::Settings::BODY_BYTES_LIMIT;
        let bytes = usize::try_from(size.bytes().get()).ok().filter(|bytes| *bytes <= limit);
        let too_large = format!("expected at most {} MiB", limit >> 20);
        settings.body_bytes_max =
            bytes.ok_or_else(|| config.error("http.max_body_size", too_large))?;
    }
    settings.request_timeout = table.request_timeout.map_or(settings.request_timeout, |it| it.0);
    Ok((address, settings))
}

fn listener(config: &Config, table: &ListenerTable) -> Result<ListenerConfig, Error> {
    let mut listener = ListenerConfig::new(table.listen.0);
    let tls = [("ca", &table.ca), ("cert", &table.cert), ("key", &table.key)];
    if tls.iter().any(|(_, reference)| reference.is_some()) {
        let [ca, cert, key] = tls.map(|(name, reference)| {
            let missing = || Error::invalid("missing; TLS needs ca, cert and key");
            let secret = reference.as_ref().ok_or_else(missing).and_then(|it| it.0.rotating(name));
            secret.map_err(|error| config.error(&format!("listener.{name}"), error))
        });
        listener.tls = Some(PeerTls::new(ca?, cert?, key?));
    }
    listener.allow_plaintext = table.allow_plaintext;
    listener.access = table.allow.as_ref().map(|peers| {
        peers.iter().fold(Access::default(), |access, (peer, topics)| access.allow(peer, &topics.0))
    });
    let limits = &mut listener.limits;
    limits.connections = table.max_connections.map_or(limits.connections, u32::from);
    limits.topics = table.max_topics.map_or(limits.topics, u32::from);
    limits.handshake_timeout = table.handshake_timeout.map_or(limits.handshake_timeout, |it| it.0);
    for (key, size, limit) in [
        ("listener.max_frame_size", table.max_frame_size, &mut limits.frame_bytes),
        ("listener.buffer_size", table.buffer_size, &mut limits.buffer_bytes),
    ] {
        let Some(size) = size else { continue };
        let bytes = u32::try_from(size.bytes().get());
        *limit = bytes.map_err(|_| config.error(key, "expected less than 4 GiB"))?;
    }
    listener.validate().map_err(|error| config.error("listener", error))?;
    Ok(listener)
}
