//! What a replicator reads from.
//!
//! | Your log is | Use |
//! |---|---|
//! | A managed ledger | [`ManagedCursor`](georepl_cursor::ManagedCursor) |
//! | One of a broker's many topics | Implement [`Log`] and [`Logs`], and use `georepl::Manager::for_logs` |
//! | A single sequence of plain messages | Implement [`Log`], and open a [`LogCursor`] |
//! | Anything else | Implement [`LogSource`] |
//!
//! [`check_source`](crate::conformance::check_source) tests a source.
//!
//! # Example
//!
//! This log is in memory, and is both a source and a remote. A real one must make its messages and
//! checkpoints durable. The `georepl` crate re-exports `async_trait`, and has this crate as
//! `georepl::replicator`.
//!
//! ```
//! use std::collections::HashMap;
//! use std::io;
//! use std::ops::Range;
//! use std::sync::{Arc, Mutex};
//!
//! use async_trait::async_trait;
//! use georepl_cursor::StartAt;
//! use georepl_replicator::message::Message;
//! use georepl_replicator::source::{Log, LogCursor};
//! use georepl_replicator::{LogRemote, LogWriter, Replicator, ReplicatorConfig, Source};
//! use tokio::sync::watch;
//!
//! #[derive(Default)]
//! struct MyLog {
//!     messages: Mutex<Vec<Message>>,
//!     checkpoints: Mutex<HashMap<String, Vec<u8>>>,
//!     end: watch::Sender<u64>,
//! }
//!
//! impl MyLog {
//!     fn publish(&self, batch: Vec<Message>) {
//!         let mut messages = self.messages.lock().unwrap();
//!         messages.extend(batch);
//!         self.end.send_replace(messages.len() as u64);
//!     }
//! }
//!
//! #[async_trait]
//! impl Log for MyLog {
//!     fn end(&self) -> watch::Receiver<u64> {
//!         self.end.subscribe()
//!     }
//!
//!     fn bytes_from(&self, index: u64) -> u64 {
//!         let messages = self.messages.lock().unwrap();
//!         messages[index as usize..].iter().map(|it| it.payload.len() as u64).sum()
//!     }
//!
//!     async fn read(&self, indexes: Range<u64>, _max_bytes: u64) -> io::Result<Vec<Message>> {
//!         Ok(self.messages.lock().unwrap()[indexes.start as usize..indexes.end as usize].to_vec())
//!     }
//!
//!     async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
//!         Ok(self.checkpoints.lock().unwrap().get(name).cloned())
//!     }
//!
//!     async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
//!         self.checkpoints.lock().unwrap().insert(name.into(), checkpoint);
//!         Ok(())
//!     }
//! }
//!
//! #[async_trait]
//! impl LogWriter for MyLog {
//!     async fn append(&self, from: &Source, batch: Vec<Message>, checkpoint: Vec<u8>) -> io::Result<()> {
//!         // A real log stores both in one atomic write.
//!         self.publish(batch);
//!         self.store_checkpoint(&format!("{} from {}", from.topic, from.cluster), checkpoint).await
//!     }
//!
//!     async fn last_checkpoint(&self, from: &Source) -> io::Result<Option<Vec<u8>>> {
//!         self.load_checkpoint(&format!("{} from {}", from.topic, from.cluster)).await
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (west, east) = (Arc::new(MyLog::default()), Arc::new(MyLog::default()));
//! let cursor = LogCursor::open(west.clone(), "east", StartAt::Earliest).await?;
//! let remote = Arc::new(LogRemote::new(east.clone()));
//! let config = ReplicatorConfig::new("west", "east", "persistent://shop/eu/orders");
//! let replicator = Replicator::builder(config).build(cursor.clone(), remote).await?;
//! replicator.start();
//!
//! west.publish(vec![Message::now("2 apples")]);
//! replicator.drained().await?;
//! assert_eq!(east.messages.lock().unwrap()[0].payload, "2 apples");
//!
//! replicator.shutdown(std::time::Duration::from_secs(10)).await;
//! cursor.close().await?;
//! # Ok(())
//! # }
//! ```

mod holes;
mod interface;
mod log;
mod log_cursor;
mod logs;
pub(crate) mod managed;
mod tail;
pub(crate) mod topic_log;

pub use interface::{Fetched, LogSource, ProgressUpdate, Scan, SourceError};
pub use log::Log;
pub use log_cursor::LogCursor;
pub use logs::{AppendLog, BatchLimit, Logs};
pub(crate) use managed::timestamp_ms;
pub(crate) use topic_log::TopicLog;
