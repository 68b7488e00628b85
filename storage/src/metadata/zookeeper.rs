//! A metadata store in ZooKeeper, where Apache BookKeeper and Apache Pulsar keep the same records.
//!
//! - A key's version is the transaction that last changed its znode. ZooKeeper compares another number, the count of
//!   changes since the znode was made, which begins anew when it is made again; so the znode is looked at first.
//! - A znode without data is a folder, and no key: ZooKeeper has no path without the znodes above it.
//!   The exceptions are AutoRecovery's flag, markers and locks, which Java may create without data.
//! - After a lost answer the znode is looked at. A change that stands there is this store's own if its bytes are, and
//!   if it is the one that followed what was replaced.

mod acl;
mod ids;
mod security;
mod session;

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use zookeeper_client as zk;

use self::ids::Ids;
pub(crate) use self::security::Security;
pub(crate) use self::session::Session;
pub use self::session::{DigestAuth, ZooKeeperConfig};
use self::session::{is_lost, unavailable};
use super::exchange::Version;
use super::layout::{LedgerLayout, Listed, Tree, UnsupportedLayout, join};
use super::leases::WriterLeases;
use super::service_uri::MetadataServiceUri;
use super::store::{
    ClusterIdentity, Expected, MetadataError, MetadataStore, Versioned, ledger_key,
};
use super::underreplication::{self, MARKERS};
use crate::id::{Instance, LedgerId};

/// A [`MetadataStore`] in ZooKeeper. Its session is renewed when it has expired; what is ephemeral ends with the session
/// that made it. It has to be made and used within a tokio runtime; idle, it is the task of its connection.
pub struct ZooKeeperMetadata {
    session: Arc<Session>,
    tree: Tree,
    ids: Ids,
    leases: WriterLeases,
}

/// The error of connecting to a BookKeeper cluster's metadata.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// ZooKeeper is unreachable, or refuses the connection.
    #[error("cannot connect to the metadata store at {uri}: {reason}")]
    Unreachable {
        /// The address of the metadata.
        uri: MetadataServiceUri,
        /// The cause.
        reason: String,
    },
    /// A password would cross a network in clear text. Nothing was sent.
    #[error(
        "a password would be sent without TLS to ZooKeeper at {server}, which is not a loopback address; \
         use TLS (zk-ca), or set allow-plaintext=true on a trusted network"
    )]
    Plaintext {
        /// `host:port`.
        server: String,
    },
    /// ZooKeeper denies this user read access.
    #[error(
        "permission denied for the metadata at {uri}; check the login and the ACL of the ledgers root"
    )]
    NotAuthorized {
        /// The address of the metadata.
        uri: MetadataServiceUri,
    },
    /// There is no BookKeeper cluster at that path.
    #[error(
        "there is no BookKeeper cluster at {uri}; check the path, or create one with `bookkeeper shell initnewcluster`"
    )]
    NoCluster {
        /// The address of the metadata.
        uri: MetadataServiceUri,
    },
    /// The cluster has an unsupported ledger layout.
    #[error("the metadata at {uri} cannot be used: {error}")]
    Layout {
        /// The address of the metadata.
        uri: MetadataServiceUri,
        /// The stored layout.
        #[source]
        error: UnsupportedLayout,
    },
    /// The cluster's ledger layout differs from the one in the address.
    #[error(
        "the cluster at {uri} has a different ledger layout, {found:?}; use zk:// to detect the layout"
    )]
    OtherLayout {
        /// The address of the metadata.
        uri: MetadataServiceUri,
        /// The cluster's layout.
        found: LedgerLayout,
    },
}

impl ZooKeeperMetadata {
    /// Begins a session and finds out how the cluster keeps its ledgers. Cancel-safe.
    ///
    /// # Errors
    /// [`ConnectError`], after the operation timeout at the latest.
    pub async fn connect(config: ZooKeeperConfig) -> Result<Self, ConnectError> {
        Self::connect_with(config, Security::default()).await
    }

    pub(crate) async fn connect_with(
        config: ZooKeeperConfig,
        security: Security,
    ) -> Result<Self, ConnectError> {
        security.check(&config)?;
        let uri = config.uri.clone();
        let session = Arc::new(Session::new(config, security));
        let found = layout_of(&session, uri.root()).await;
        let found = found.map_err(|error| {
            let uri = uri.clone();
            match error {
                MetadataError::NotAuthorized { .. } => ConnectError::NotAuthorized { uri },
                MetadataError::Unavailable { reason, .. } => ConnectError::Unreachable {
                    uri,
                    reason: reason + session.security.timeout_hint(),
                },
                other => ConnectError::Unreachable { uri, reason: other.to_string() },
            }
        })?;
        let Some(found) = found else { return Err(ConnectError::NoCluster { uri }) };
        let layout = found.map_err(|error| ConnectError::Layout { uri: uri.clone(), error })?;
        if uri.layout().is_some_and(|wanted| wanted != layout) {
            return Err(ConnectError::OtherLayout { uri, found: layout });
        }
        Ok(Self {
            session,
            tree: Tree::new(uri.root(), layout),
            ids: Ids::default(),
            leases: WriterLeases::shared(WriterLeases::DURATION),
        })
    }

    /// How the cluster keeps its ledgers.
    #[must_use]
    pub const fn layout(&self) -> LedgerLayout {
        self.tree.layout()
    }

    /// Ends the session, and with it what is ephemeral. Dropping the store does so too, a little later. If the future is
    /// dropped or ZooKeeper cannot be reached, the session expires. A registry that still follows the bookies begins
    /// another.
    pub async fn close(self) {
        self.session.close().await;
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    async fn create(
        &self,
        key: &str,
        value: &[u8],
        mode: zk::CreateMode,
    ) -> Result<Version, MetadataError> {
        let (path, session) = (self.tree.path(key), &*self.session);
        let mut may_have_landed = false;
        loop {
            let client = session.client(key).await?;
            let error = match session.create(&client, &path, value, mode).await {
                Ok((stat, _)) => return Ok(version(&stat)),
                Err(zk::Error::NodeExists) => match client.get_data(&path).await {
                    Ok((_, stat))
                        if is_folder(&path, &stat) && mode == zk::CreateMode::Persistent =>
                    {
                        match client.set_data(&path, value, Some(stat.version)).await {
                            Ok(stat) => return Ok(version(&stat)),
                            Err(zk::Error::BadVersion | zk::Error::NoNode) => continue,
                            Err(error) => error,
                        }
                    }
                    Ok((found, stat)) => {
                        let own_session = mode != zk::CreateMode::Ephemeral
                            || stat.ephemeral_owner == client.session_id().0;
                        let conflict = MetadataError::VersionConflict { key: key.into() };
                        return match may_have_landed {
                            false => Err(conflict),
                            true if found == value && own_session => Ok(version(&stat)),
                            true if found == value => Err(unavailable(key, OLD_SESSION)),
                            // It is as it was made, and not by this store.
                            true if stat.version == 0 => Err(conflict),
                            true => Err(unavailable(key, CHANGED_MEANWHILE)),
                        };
                    }
                    Err(zk::Error::NoNode) => continue,
                    Err(error) => error,
                },
                Err(error) => error,
            };
            may_have_landed |= is_lost(&error);
            session.after(key, &error).await?;
        }
    }

    async fn replace(
        &self,
        key: &str,
        value: &[u8],
        expected: Version,
    ) -> Result<Version, MetadataError> {
        let (path, session) = (self.tree.path(key), &*self.session);
        // The znode as it was when a change was sent whose answer was lost.
        let mut before: Option<zk::Stat> = None;
        let mut look = Look::AtOnce;
        loop {
            let client = session.client(key).await?;
            let error = match found(&client, &path, expected, &mut look).await {
                Ok(Found::Same(stat)) => {
                    match client.set_data(&path, value, Some(stat.version)).await {
                        Ok(stat) => return Ok(version(&stat)),
                        Err(zk::Error::BadVersion | zk::Error::NoNode) => continue,
                        Err(error) => {
                            before = Some(stat);
                            error
                        }
                    }
                }
                Ok(Found::Nothing) => return Err(MetadataError::NotFound { key: key.into() }),
                Ok(Found::Older) => return Err(unavailable(key, OLDER)),
                Ok(Found::Newer(stat)) => {
                    let conflict = MetadataError::VersionConflict { key: key.into() };
                    let Some(before) = before else { return Err(conflict) };
                    if stat.czxid != before.czxid || stat.version != before.version + 1 {
                        return Err(unavailable(key, CHANGED_MEANWHILE));
                    }
                    // There was one change since. Whose?
                    match client.get_data(&path).await {
                        Ok((found, now)) if now.mzxid == stat.mzxid => {
                            return if found == value { Ok(version(&now)) } else { Err(conflict) };
                        }
                        Ok(_) | Err(zk::Error::NoNode) => continue,
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            session.after(key, &error).await?;
        }
    }

    async fn remove(&self, key: &str, expected: Version) -> Result<(), MetadataError> {
        let (path, session) = (self.tree.path(key), &*self.session);
        let mut may_have_landed = false;
        let mut look = Look::AtOnce;
        loop {
            let client = session.client(key).await?;
            let error = match found(&client, &path, expected, &mut look).await {
                Ok(Found::Same(stat)) => {
                    let removed = match client.delete(&path, Some(stat.version)).await {
                        // It has keys below it, so it stays as their folder.
                        Err(zk::Error::NotEmpty) => {
                            client.set_data(&path, &[], Some(stat.version)).await.map(drop)
                        }
                        removed => removed,
                    };
                    match removed {
                        Ok(()) => break,
                        Err(zk::Error::BadVersion | zk::Error::NoNode) => continue,
                        Err(error) => error,
                    }
                }
                Ok(Found::Nothing) if may_have_landed => break,
                Ok(Found::Nothing) => {
                    // An empty folder would keep the marker in the list.
                    if key.starts_with(MARKERS) {
                        self.remove_folders(key).await;
                    }
                    return Err(MetadataError::NotFound { key: key.into() });
                }
                Ok(Found::Older) => return Err(unavailable(key, OLDER)),
                // Made again after it was removed, by whomever.
                Ok(Found::Newer(stat)) if may_have_landed && stat.czxid > signed(expected) => break,
                Ok(Found::Newer(_)) if may_have_landed => {
                    return Err(unavailable(key, CHANGED_MEANWHILE));
                }
                Ok(Found::Newer(_)) => {
                    return Err(MetadataError::VersionConflict { key: key.into() });
                }
                Err(error) => error,
            };
            may_have_landed |= is_lost(&error);
            session.after(key, &error).await?;
        }
        self.remove_folders(key).await;
        Ok(())
    }

    /// Removes the folders above a ledger's record that have nothing in them any more, which ZooKeeper sees to. Whoever
    /// makes a record there at the same time makes its folder again.
    async fn remove_folders(&self, key: &str) {
        let Ok(client) = self.session.connect().await else { return };
        for folder in self.tree.folders(key) {
            if client.delete(&folder, None).await.is_err() {
                return;
            }
        }
    }

    /// The names of the under-replication markers. The innermost folder identifies the ledger, so it is not listed: that
    /// saves one request per marker.
    async fn markers(&self) -> Result<Vec<String>, MetadataError> {
        let mut folders = vec![(self.tree.path(MARKERS), 0_u64)];
        for _ in 0..4 {
            for (path, id) in std::mem::take(&mut folders) {
                for name in children(&self.session, MARKERS, &path).await? {
                    if let Ok(bits) = u16::from_str_radix(&name, 16) {
                        folders.push((format!("{path}/{name}"), id << 16 | u64::from(bits)));
                    }
                }
            }
        }
        let name = |(_, id)| underreplication::name_of(LedgerId(id));
        let mut names: Vec<_> = folders.into_iter().map(name).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// The names of all ledgers' records, asked for folder by folder. Each of the requests has the time of an operation.
    async fn ledgers(&self) -> Result<Vec<String>, MetadataError> {
        let mut names = Vec::new();
        let mut folders = vec![String::new()];
        let mut asked = FuturesUnordered::new();
        loop {
            while asked.len() < WALK_REQUESTS_MAX
                && let Some(folder) = folders.pop()
            {
                asked.push(async move {
                    let path = join(self.tree.root(), &folder);
                    let path = path.trim_end_matches('/');
                    let session = &self.session;
                    let found = session.in_time(path, children(session, path, path)).await;
                    found.map(|found| (folder, found))
                });
            }
            let Some(answer) = asked.next().await else { break };
            let (folder, found) = answer?;
            for name in found {
                match self.tree.listed(&folder, &name) {
                    Listed::Ledger(ledger) => names.push(name_of(ledger)),
                    Listed::Folder => folders.push(join(&folder, &name)),
                    Listed::Other => {}
                }
            }
        }
        names.sort_unstable();
        Ok(names)
    }
}

impl ZooKeeperMetadata {
    async fn stat(&self, key: &str) -> Result<Option<zk::Stat>, MetadataError> {
        let (path, session) = (self.tree.path(key), &*self.session);
        let stat = async {
            loop {
                match session.client(key).await?.check_stat(&path).await {
                    Ok(stat) => return Ok(stat),
                    Err(error) => session.after(key, &error).await?,
                }
            }
        };
        session.in_time(key, stat).await
    }
}

#[async_trait]
impl MetadataStore for ZooKeeperMetadata {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        let path = self.tree.path(key);
        self.session.in_time(key, get(&self.session, key, &path)).await
    }

    async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        check(key, &value)?;
        match expected {
            Expected::Absent => {
                let create = self.create(key, &value, zk::CreateMode::Persistent);
                self.session.in_time(key, create).await
            }
            Expected::Version(version) => {
                self.session.in_time(key, self.replace(key, &value, version)).await
            }
        }
    }

    async fn create_ephemeral(&self, key: &str, value: Bytes) -> Result<Version, MetadataError> {
        check(key, &value)?;
        let create = self.create(key, &value, zk::CreateMode::Ephemeral);
        self.session.in_time(key, create).await
    }

    async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError> {
        self.session.in_time(key, self.remove(key, version)).await
    }

    async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError> {
        if key == LEDGERS {
            return self.ledgers().await;
        }
        if key == MARKERS {
            return self.session.in_time(key, self.markers()).await;
        }
        let path = self.tree.path(key);
        self.session.in_time(key, children(&self.session, key, &path)).await
    }

    async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError> {
        let id = self.ids.next(&self.session, &self.tree);
        self.session.in_time("a ledger id", id).await
    }

    async fn create_ephemeral_sequential(
        &self,
        prefix: &str,
        value: Bytes,
    ) -> Result<String, MetadataError> {
        check(prefix, &value)?;
        let (path, session) = (self.tree.path(prefix), &*self.session);
        let create = async {
            let client = session.client(prefix).await?;
            let mode = zk::CreateMode::EphemeralSequential;
            match session.create(&client, &path, &value, mode).await {
                Ok((_, sequence)) => Ok(format!("{prefix}{sequence}")),
                // A retry could create a second key.
                Err(error) => {
                    session.after(prefix, &error).await?;
                    Err(unavailable(prefix, error))
                }
            }
        };
        session.in_time(prefix, create).await
    }

    fn writer_leases(&self) -> WriterLeases {
        self.leases.clone()
    }

    fn accepts_key(&self, key: &str) -> bool {
        // The server forbids UTF-16 surrogates, and so every character above U+FFFF.
        let forbidden =
            |c: char| c.is_control() || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
        !key.contains(forbidden) && key.split('/').all(|name| !matches!(name, "" | "." | ".."))
    }

    fn value_bytes_max(&self) -> Option<usize> {
        Some(VALUE_BYTES_MAX)
    }

    async fn get_latest(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        let (path, session) = (self.tree.path(key), &*self.session);
        let latest = async {
            while let Err(error) = session.client(key).await?.sync(&path).await {
                session.after(key, &error).await?;
            }
            get(session, key, &path).await
        };
        session.in_time(key, latest).await
    }

    /// A bookie's instance is the transaction that created its cookie.
    async fn newest_instance_at_creation(
        &self,
        key: &str,
    ) -> Result<Option<Instance>, MetadataError> {
        Ok(self.stat(key).await?.map(|stat| Instance(stat.czxid.unsigned_abs())))
    }

    async fn newest_instance_at_change(
        &self,
        key: &str,
    ) -> Result<Option<Instance>, MetadataError> {
        Ok(self.stat(key).await?.map(|stat| Instance(stat.mzxid.unsigned_abs())))
    }

    async fn cluster_identity(&self) -> Result<Option<ClusterIdentity>, MetadataError> {
        let session = &*self.session;
        let read = async |path: String| session.in_time(&path, get(session, &path, &path)).await;
        let (parent, root) = self.tree.root().rsplit_once('/').expect("a root begins with a slash");
        let instance_id = read(format!("{parent}/{root}/INSTANCEID")).await?;
        let instance_id = instance_id.map(|id| String::from_utf8_lossy(&id.value).into_owned());
        let folder = if parent.is_empty() { "/" } else { parent };
        // A client that may not read a sibling cannot have created a region through it.
        let names = match session.in_time(folder, children(session, folder, folder)).await {
            Err(MetadataError::NotAuthorized { .. }) => Vec::new(),
            names => names?,
        };
        let mut sibling_roots = Vec::new();
        for name in names {
            match layout_of(session, &format!("{parent}/{name}")).await {
                Ok(Some(_)) if name != root => sibling_roots.push(name),
                Ok(_) | Err(MetadataError::NotAuthorized { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(ClusterIdentity { root: root.to_owned(), instance_id, sibling_roots }))
    }
}

impl fmt::Debug for ZooKeeperMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZooKeeperMetadata")
            .field("uri", &self.session.config().uri)
            .field("layout", &self.layout())
            .finish_non_exhaustive()
    }
}

/// The layout of the cluster at `root`, or `None` if there is no cluster.
async fn layout_of(
    session: &Session,
    root: &str,
) -> Result<Option<Result<LedgerLayout, UnsupportedLayout>>, MetadataError> {
    let path = format!("{root}/LAYOUT");
    if let Some(found) = session.in_time(&path, get(session, &path, &path)).await? {
        return Ok(Some(LedgerLayout::read(&found.value)));
    }
    // Pulsar's metadata driver writes no LAYOUT, and always uses the hierarchical one.
    let path = format!("{root}/INSTANCEID");
    let found = session.in_time(&path, get(session, &path, &path)).await?;
    Ok(found.map(|_| Ok(LedgerLayout::Hierarchical)))
}

async fn get(session: &Session, key: &str, path: &str) -> Result<Option<Versioned>, MetadataError> {
    loop {
        let client = session.client(key).await?;
        match client.get_data(path).await {
            Ok((_, stat)) if is_folder(path, &stat) => return Ok(None),
            Ok((value, stat)) => {
                return Ok(Some(Versioned { value: value.into(), version: version(&stat) }));
            }
            Err(zk::Error::NoNode) => return Ok(None),
            Err(error) => session.after(key, &error).await?,
        }
    }
}

async fn children(session: &Session, key: &str, path: &str) -> Result<Vec<String>, MetadataError> {
    loop {
        let client = session.client(key).await?;
        match client.list_children(path).await {
            Ok(mut names) => {
                names.sort_unstable();
                return Ok(names);
            }
            Err(zk::Error::NoNode) => return Ok(Vec::new()),
            Err(error) => session.after(key, &error).await?,
        }
    }
}

/// What stands where a version is expected.
enum Found {
    Same(zk::Stat),
    Newer(zk::Stat),
    Older,
    Nothing,
}

/// How a znode is looked at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Look {
    AtOnce,
    /// After the server has caught up with the others: it may be one that lags behind what this store was told before.
    CaughtUp,
}

/// Looks at a znode, and a second time if it seems to be older than what is expected.
async fn found(
    client: &zk::Client,
    path: &str,
    expected: Version,
    look: &mut Look,
) -> Result<Found, zk::Error> {
    loop {
        let stat = client.check_stat(path).await?;
        let stat = stat.filter(|stat| !is_folder(path, stat));
        let found = match stat.map(|stat| (stat.mzxid.cmp(&signed(expected)), stat)) {
            Some((std::cmp::Ordering::Equal, stat)) => return Ok(Found::Same(stat)),
            Some((std::cmp::Ordering::Greater, stat)) => return Ok(Found::Newer(stat)),
            Some((std::cmp::Ordering::Less, _)) => Found::Older,
            None => Found::Nothing,
        };
        if *look == Look::CaughtUp {
            return Ok(found);
        }
        client.sync(path).await?;
        *look = Look::CaughtUp;
    }
}

fn check(key: &str, value: &[u8]) -> Result<(), MetadataError> {
    assert!(!value.is_empty(), "{key} is given no value; ZooKeeper takes that for a folder");
    match value.len() {
        ..=VALUE_BYTES_MAX => Ok(()),
        bytes => Err(unavailable(
            key,
            format!(
                "a value of {bytes} bytes exceeds ZooKeeper's limit of {VALUE_BYTES_MAX} (jute.maxbuffer); nothing was sent"
            ),
        )),
    }
}

fn is_folder(path: &str, stat: &zk::Stat) -> bool {
    let is_leaf = |(_, rest): (_, &str)| {
        matches!(rest, "disable" | "lostBookieRecoveryDelay") || rest.contains("/urL")
    };
    stat.data_length == 0 && !path.split_once("/underreplication/").is_some_and(is_leaf)
}

fn version(stat: &zk::Stat) -> Version {
    Version(stat.mzxid.unsigned_abs())
}

fn signed(version: Version) -> i64 {
    i64::try_from(version.0).unwrap_or(i64::MAX)
}

/// The last part of a ledger's key.
fn name_of(ledger: LedgerId) -> String {
    let key = ledger_key(ledger);
    key.strip_prefix(LEDGERS_PREFIX).expect("records of ledgers are in their folder").to_owned()
}

const LEDGERS: &str = "ledgers";
const LEDGERS_PREFIX: &str = "ledgers/";

const CHANGED_MEANWHILE: &str =
    "the response was lost, and another client has changed the key since";
const OLD_SESSION: &str = "the ephemeral key was created in a session that has expired";
const OLDER: &str = "ZooKeeper returned a stale version";

/// What ZooKeeper takes in one request with its default settings is 1,048,575 bytes; the rest is for what is around the
/// value. It closes the connection on who sends more.
const VALUE_BYTES_MAX: usize = 1_040_000;

/// How many folders are asked for at once. One at a time, a tree of a million ledgers takes minutes.
const WALK_REQUESTS_MAX: usize = 64;
