//! One broker process, with its producers and its retention.
//!
//! It prints its address, and takes its peer's from a line of standard input. It stops when that input ends.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use georepl::peer::{PeerTls, Secret};
use georepl::{Manager, Message};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::block_in_place;

use super::store::{Store, Topic};
use super::{Error, record, replication};

/// The environment variable with the [`Settings`].
pub(crate) const SETTINGS: &str = "OWN_LOG_NODE";
const MESSAGES_PER_APPEND: u64 = 50;
const RETAINED_MESSAGES: u64 = 1_000_000;
const RETENTION_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) directory: PathBuf,
    pub(crate) name: String,
    pub(crate) peer: String,
    pub(crate) topics: u64,
    /// How many of its own messages each topic is to have.
    pub(crate) messages: u64,
}

impl Settings {
    pub(crate) fn from_environment() -> Option<Self> {
        serde_json::from_str(&std::env::var(SETTINGS).ok()?).ok()
    }

    fn tls(&self) -> PeerTls {
        let file = |name: String| Secret::File(self.directory.join(name));
        let name = &self.name;
        PeerTls::new(
            file("ca.pem".into()),
            file(format!("{name}.pem")),
            file(format!("{name}.key")),
        )
    }
}

#[tokio::main]
pub(crate) async fn run(settings: Settings) -> Result<(), Error> {
    let Settings { directory, name, peer, .. } = &settings;
    let lock = std::fs::File::create(directory.join(format!("{name}.lock")))?;
    lock.try_lock().map_err(|_| format!("{name} is already running in {}", directory.display()))?;
    let store = Arc::new(Store::open(&directory.join(name))?);
    let manager = Manager::for_logs(name, store.clone());
    let listener =
        replication::listen(&manager, peer, ([127, 0, 0, 1], 0).into(), settings.tls()).await?;
    println!("{name} listens on {}", listener.local_addr());

    let (sender, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let Some(address) = lines.recv().await else { return Ok(()) };
    replication::send(&manager, peer, address.parse()?, settings.tls()).await?;
    let follow_input = async {
        while let Some(line) = lines.recv().await {
            match line.strip_prefix("delete ") {
                Some(topic) => replication::delete(&manager, &store, topic).await?,
                None => replication::send(&manager, peer, line.parse()?, settings.tls()).await?,
            }
        }
        Ok::<_, Error>(())
    };
    let work = async {
        publish(&settings, &store, &manager).await?;
        manager.drained().await?;
        println!("{name} has replicated everything");
        std::future::pending().await
    };
    let result = tokio::select! {
        result = follow_input => result,
        result = work => result,
        result = apply_retention(&manager, &store) => result,
    };
    listener.close().await;
    manager.shutdown().await;
    result
}

/// Publishes the numbers from 0 to each topic. After a restart, it continues after the last stored one.
async fn publish(settings: &Settings, store: &Store, manager: &Manager) -> Result<(), Error> {
    let mut topics = Vec::new();
    for number in 0..settings.topics {
        let topic = block_in_place(|| store.get_or_create(&format!("topic-{number}")))?;
        let last = block_in_place(|| numbers(&topic, None))?.pop();
        topics.push((topic, last.map_or(0, |last| last + 1)));
    }
    while topics.iter().any(|(_, next)| *next < settings.messages) {
        for (topic, next) in topics.iter_mut().filter(|(_, next)| *next < settings.messages) {
            let end = settings.messages.min(*next + MESSAGES_PER_APPEND);
            let messages =
                Vec::from_iter((*next..end).map(|number| Message::now(number.to_string())));
            block_in_place(|| topic.append_records(record::from_messages(&messages)?))?;
            *next = end;
            tokio::task::yield_now().await;
        }
        let sent: u64 =
            manager.snapshot().iter().map(|replication| replication.counters.published).sum();
        let (name, published) = (&settings.name, topics[0].1);
        println!("{name} has published {published} messages to topic-0; sent in all: {sent}");
    }
    Ok(())
}

/// The numbers in the topic's messages of one origin.
pub(crate) fn numbers(topic: &Topic, origin: Option<&str>) -> Result<Vec<u64>, Error> {
    let (mut offsets, mut numbers) =
        (topic.first_offset()..*topic.watch_end().borrow(), Vec::new());
    while !offsets.is_empty() {
        let messages = topic.read_records(offsets.clone(), u64::MAX, record::to_message)?;
        offsets.start += messages.len() as u64;
        for message in messages.iter().filter(|message| message.origin.as_deref() == origin) {
            numbers.push(str::from_utf8(&message.payload)?.parse()?);
        }
    }
    Ok(numbers)
}

async fn apply_retention(manager: &Manager, store: &Store) -> Result<(), Error> {
    loop {
        tokio::time::sleep(RETENTION_INTERVAL).await;
        for name in store.names() {
            let Ok(topic) = store.get(&name) else { continue };
            let wanted = topic.watch_end().borrow().saturating_sub(RETAINED_MESSAGES);
            if let Err(error) = replication::trim(manager, &name, &topic, wanted).await {
                eprintln!("cannot trim {name}: {error}");
            }
        }
    }
}
