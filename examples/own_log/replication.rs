//! Everything that the broker needs for georepl.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use georepl::manager::{Remote, Rule, Rules};
use georepl::peer::{self, Access, ListenerConfig, PeerConfig, PeerListener, PeerRemote, PeerTls};
use georepl::replicator::source::{AppendLog, BatchLimit, Log, Logs};
use georepl::{Error, Manager, Message, async_trait};
use tokio::sync::watch;
use tokio::task::block_in_place;

use super::record;
use super::store::{APPEND_BYTES_MAX, Store, Topic};

#[async_trait]
impl Logs for Store {
    async fn topics(&self) -> io::Result<Vec<String>> {
        Ok(self.names())
    }

    async fn open(&self, topic: &str) -> io::Result<Arc<dyn Log>> {
        Ok(self.get(topic)?)
    }

    async fn open_for_append(&self, topic: &str) -> io::Result<Arc<dyn AppendLog>> {
        Ok(block_in_place(|| self.get_or_create(topic))?)
    }
}

#[async_trait]
impl Log for Topic {
    fn end(&self) -> watch::Receiver<u64> {
        self.watch_end()
    }

    fn start(&self) -> u64 {
        self.first_offset()
    }

    fn bytes_from(&self, index: u64) -> u64 {
        self.estimate_bytes_from(index)
    }

    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> io::Result<Vec<Message>> {
        block_in_place(|| self.read_records(indexes, max_bytes, record::to_message))
    }

    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        block_in_place(|| self.read_side_file(name))
    }

    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        block_in_place(|| self.replace_side_file(name, &checkpoint))
    }
}

#[async_trait]
impl AppendLog for Topic {
    async fn append(&self, messages: Vec<Message>) -> io::Result<u64> {
        block_in_place(|| self.append_records(record::from_messages(&messages)?))
    }

    fn batch_limit(&self) -> BatchLimit {
        // The rest is for the headers of the records.
        BatchLimit::new(2_000, APPEND_BYTES_MAX - 200_000)
    }
}

/// Starts the receiving side. `peer` may write every topic.
pub(crate) async fn listen(
    manager: &Manager,
    peer: &str,
    address: SocketAddr,
    tls: PeerTls,
) -> Result<PeerListener, Error> {
    let mut config = ListenerConfig::new(address);
    config.tls = Some(tls);
    config.access = Some(Access::default().allow(peer, ["*"]));
    peer::listen_for(manager.name(), manager.log_remote()?, config).await
}

/// Sends every topic to `peer`, including the topics that are created later.
pub(crate) async fn send(
    manager: &Manager,
    peer: &str,
    address: SocketAddr,
    tls: PeerTls,
) -> Result<(), Error> {
    let mut config = PeerConfig::new(format!("georepl+tls://{address}"));
    config.cluster = Some(peer.into());
    config.tls = Some(tls);
    let remote = Remote::new(peer, Arc::new(PeerRemote::new(config)?));
    manager.apply(Rules::new().remote(remote).rule(Rule::new("*").to(peer))).await.map(drop)
}

/// Deletes the messages before `wanted`, as far as replication allows that.
pub(crate) async fn trim(
    manager: &Manager,
    name: &str,
    topic: &Topic,
    wanted: u64,
) -> Result<(), Error> {
    let before = wanted.min(manager.retain_from(name).await?);
    Ok(block_in_place(|| topic.trim(before))?)
}

/// Deletes a topic. A restore or a move to another node has the same three steps.
pub(crate) async fn delete(manager: &Manager, store: &Store, name: &str) -> Result<(), Error> {
    store.hide(name);
    manager.release_topic(name).await?;
    Ok(block_in_place(|| store.delete_hidden(name))?)
}
