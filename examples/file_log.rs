//! Two brokers with their own append-only file logs, replicating both ways. Each publishes COUNT
//! numbered messages. Kill the process at any moment and run it again: nothing is lost or repeated.
//!
//! Run it with `cargo run --example file_log -- DIRECTORY COUNT`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use georepl::async_trait;
use georepl::cursor::StartAt;
use georepl::replicator::message::Message;
use georepl::replicator::source::{Log, LogCursor};
use georepl::replicator::{LogRemote, LogWriter, Replicator, ReplicatorConfig, Source};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// One line of the file. A line is stored completely or not at all.
#[derive(Serialize, Deserialize)]
struct Line {
    messages: Vec<Fields>,
    checkpoint: Option<(String, Vec<u8>)>,
}

/// Every field of a [`Message`].
#[derive(Serialize, Deserialize)]
struct Fields {
    key: Option<Vec<u8>>,
    properties: BTreeMap<String, String>,
    payload: Vec<u8>,
    publish_time: u64,
    event_time: Option<u64>,
    origin: Option<String>,
}

/// One topic. For brevity, reads are served from a copy in memory.
pub(crate) struct FileLog {
    file: Mutex<File>,
    pub(crate) messages: Mutex<Vec<Message>>,
    checkpoints: Mutex<BTreeMap<String, Vec<u8>>>,
    end: watch::Sender<u64>,
}

impl FileLog {
    pub(crate) fn open(path: &Path) -> io::Result<Arc<Self>> {
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        file.try_lock().map_err(io::Error::from)?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        // A crash may have left half a line, which was never confirmed.
        text.truncate(text.rfind('\n').map_or(0, |newline| newline + 1));
        file.set_len(text.len() as u64)?;
        file.sync_all()?;
        File::open(path.with_file_name("."))?.sync_all()?;
        let (messages, checkpoints, end) = Default::default();
        let log = Self { file: Mutex::new(file), messages, checkpoints, end };
        for line in text.lines() {
            log.apply(serde_json::from_str(line)?);
        }
        Ok(Arc::new(log))
    }

    fn write(&self, messages: Vec<Message>, checkpoint: Option<(String, Vec<u8>)>) {
        let fields = |m: Message| Fields {
            key: m.key.map(Vec::from),
            properties: m.properties,
            payload: m.payload.into(),
            publish_time: m.publish_time_ms,
            event_time: m.event_time_ms,
            origin: m.origin,
        };
        let line = Line { messages: messages.into_iter().map(fields).collect(), checkpoint };
        let text = serde_json::json!(line).to_string() + "\n";
        tokio::task::block_in_place(|| {
            let mut file = self.file.lock();
            if let Err(error) = file.write_all(text.as_bytes()).and_then(|()| file.sync_data()) {
                // Only the next `open` can tell whether the line was stored.
                eprintln!("cannot write the log: {error}");
                std::process::exit(1);
            }
            self.apply(line);
        });
    }

    fn apply(&self, line: Line) {
        self.checkpoints.lock().extend(line.checkpoint);
        let mut messages = self.messages.lock();
        for it in line.messages {
            let mut m = Message::new(it.payload, it.publish_time);
            (m.key, m.properties) = (it.key.map(Into::into), it.properties);
            (m.event_time_ms, m.origin) = (it.event_time, it.origin);
            messages.push(m);
        }
        self.end.send_replace(messages.len() as u64);
    }
}

/// The sending side.
#[async_trait]
impl Log for FileLog {
    fn end(&self) -> watch::Receiver<u64> {
        self.end.subscribe()
    }

    fn bytes_from(&self, index: u64) -> u64 {
        self.messages.lock()[index as usize..].iter().map(|m| m.payload.len() as u64).sum()
    }

    async fn read(&self, indexes: Range<u64>, _max_bytes: u64) -> io::Result<Vec<Message>> {
        Ok(self.messages.lock()[indexes.start as usize..indexes.end as usize].to_vec())
    }

    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.checkpoints.lock().get(&format!("to {name}")).cloned())
    }

    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        self.write(Vec::new(), Some((format!("to {name}"), checkpoint)));
        Ok(())
    }
}

/// The receiving side.
#[async_trait]
impl LogWriter for FileLog {
    async fn append(&self, from: &Source, new: Vec<Message>, state: Vec<u8>) -> io::Result<()> {
        self.write(new, Some((format!("from {}", from.cluster), state)));
        Ok(())
    }

    async fn last_checkpoint(&self, from: &Source) -> io::Result<Option<Vec<u8>>> {
        Ok(self.checkpoints.lock().get(&format!("from {}", from.cluster)).cloned())
    }
}

pub(crate) async fn run(directory: &Path, count: usize) -> Result<(), Box<dyn Error>> {
    std::fs::create_dir_all(directory)?;
    let open = |name| FileLog::open(&directory.join(name)).map(|log| (name, log));
    let (west, east) = (open("west")?, open("east")?);
    let mut replicators = Vec::new();
    for ((name, log), (remote_name, remote)) in [(&west, &east), (&east, &west)] {
        let cursor = LogCursor::open(log.clone(), remote_name, StartAt::Earliest).await?;
        let builder = Replicator::builder(ReplicatorConfig::new(*name, *remote_name, "orders"));
        let replicator = builder.build(cursor, Arc::new(LogRemote::new(remote.clone()))).await?;
        replicator.start();
        replicators.push(replicator);
    }
    let own = |log: &FileLog| log.messages.lock().iter().filter(|m| m.origin.is_none()).count();
    let published = [own(&west.1), own(&east.1)];
    for number in 0..count {
        for ((name, log), _) in [&west, &east].iter().zip(published).filter(|it| number >= it.1) {
            log.write(vec![Message::now(number.to_string()).with_key(*name)], None);
            println!("{name} published {number}");
        }
    }
    for replicator in replicators {
        replicator.drained().await?;
    }
    println!("west has {} messages, east has {}", *west.1.end.borrow(), *east.1.end.borrow());
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match &std::env::args().collect::<Vec<_>>()[1..] {
        [directory, count] => run(Path::new(directory), count.parse()?).await,
        _ => Err("usage: file_log DIRECTORY COUNT".into()),
    }
}
