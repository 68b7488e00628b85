//! One topic from west to east: its publisher, its replicator, and a connection that can fail.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use georepl::cursor::{ManagedCursor, OpenCursorError, StartAt};
use georepl::replicator::message::{MessageMetadata, compose};
use georepl::replicator::{
    BuildError, EmbeddedTopic, EmbeddedTopics, FaultyRemote, PublishError, RemoteFaults,
    Replicator, ReplicatorConfig,
};
use tokio::sync::watch;

use super::Regions;
use super::input::Input;
use super::ledgers;
use super::progress::Progress;
use super::wire::{Tap, Wire};

/// A topic, and everything that moves it.
pub(crate) struct Pipeline {
    pub(crate) topic: String,
    pub(crate) messages: u64,
    pub(crate) regions: Regions,
    pub(crate) west: EmbeddedTopic,
    /// None in Pulsar.
    east: Option<EmbeddedTopic>,
    pub(crate) cursor: Arc<ManagedCursor>,
    pub(crate) faults: RemoteFaults,
    pub(crate) wire: Tap,
    pub(crate) replicator: Replicator,
    pub(crate) display: Progress,
    /// Whether the status page shows it, so that it runs slowly.
    pub(crate) is_watched: bool,
    /// How many messages may be published by now.
    gate: watch::Sender<u64>,
}

/// The demo fails after this long without progress.
pub(super) const STALL: Duration = Duration::from_secs(60);

/// Something did not happen in [`STALL`].
#[derive(Debug, thiserror::Error)]
#[error("{topic}: waited {} s for {what}; {why}", STALL.as_secs())]
pub(crate) struct Stalled {
    pub(super) topic: String,
    pub(super) what: &'static str,
    pub(super) why: String,
}

/// Why a pipeline failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PipelineError {
    #[error("cannot open the topic: {0}")]
    Topic(Arc<str>),
    #[error("cannot open the cursor: {0}")]
    Cursor(#[from] OpenCursorError),
    #[error(transparent)]
    Replicator(#[from] BuildError),
    #[error("publishing failed: {0}")]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Stalled(#[from] Stalled),
    #[error(transparent)]
    Ledgers(#[from] ledgers::Error),
}

impl Pipeline {
    pub(crate) async fn open(
        regions: Regions,
        topic: String,
        messages: u64,
        display: Progress,
    ) -> Result<Self, PipelineError> {
        let Regions { west, east } = &regions;
        let local = west.topic(&topic).await.map_err(PipelineError::Topic)?;
        let remote = match east.region() {
            Some(east) => Some(east.topic(&topic).await.map_err(PipelineError::Topic)?),
            None => None,
        };
        let name = format!("pulsar.repl.{}", east.name());
        let cursor = ManagedCursor::open(local.ledger(), &name, StartAt::Earliest).await?;
        let (faults, wire) = (RemoteFaults::new(), Tap::default());
        let far_end = Wire::new(east.remote(), wire.clone());
        let link = Arc::new(FaultyRemote::new(far_end, faults.clone()));
        let config =
            ReplicatorConfig::new(west.name().clone(), east.name().clone(), topic.as_str());
        let replicator = Replicator::builder(config).build(cursor.clone(), link).await?;
        let gate = watch::Sender::new(0);
        let (west, east) = (local, remote);
        Ok(Self {
            topic,
            messages,
            regions,
            west,
            east,
            cursor,
            faults,
            wire,
            replicator,
            display,
            is_watched: false,
            gate,
        })
    }

    /// Stops the replicator after the entries in flight.
    pub(crate) async fn stop(&self) {
        self.replicator.shutdown(SHUTDOWN).await;
    }

    /// Publishes in batches, and pauses where the gate is closed.
    pub(super) async fn publish(&self, input: &Input) -> Result<(), PublishError> {
        let mut gate = self.gate.subscribe();
        let mut next = 0;
        while next < self.messages {
            let open = gate.wait_for(|allowed| *allowed > next).await;
            let allowed = *open.expect("the gate lives as long as the pipeline");
            let allowed = match self.is_watched {
                true => allowed.min(next + self.messages.div_ceil(WATCHED_STEPS)),
                false => allowed,
            };
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while next < allowed && batch.len() < BATCH_ENTRIES_MAX && bytes < BATCH_BYTES {
                let payload = input.message(next);
                bytes += payload.len();
                batch.push(frame(next, payload));
                next += 1;
            }
            let steps = batch.len() as f64 / self.messages.div_ceil(WATCHED_STEPS) as f64;
            self.west.publish_batch(batch).await?;
            self.linger(WATCHED_STEP_TIME.mul_f64(steps)).await;
        }
        Ok(())
    }

    /// Waits only if the status page shows the pipeline.
    pub(crate) async fn linger(&self, time: Duration) {
        if self.is_watched {
            tokio::time::sleep(time).await;
        }
    }

    /// Opens the gate up to this number of messages.
    pub(crate) fn let_through(&self, messages: u64) {
        self.gate.send_replace(messages);
    }

    /// How many messages may be published by now.
    pub(crate) fn allowed(&self) -> u64 {
        *self.gate.borrow()
    }

    /// Entries published, replicated and acknowledged.
    pub(crate) fn progress(&self) -> [u64; 3] {
        let acknowledged = self.cursor.mark_delete_offset();
        let replicated = self.east.as_ref().map_or(acknowledged, |east| east.ledger().end());
        [self.west.ledger().end(), replicated, acknowledged].map(|at| at.get())
    }
}

fn frame(number: u64, payload: &Bytes) -> Bytes {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let metadata = MessageMetadata {
        producer_name: "georepl-demo".to_owned(),
        sequence_id: number,
        publish_time: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
        ..MessageMetadata::default()
    };
    compose(&metadata, payload)
}

/// A watched pipeline publishes its messages in this many steps, which take about a minute.
const WATCHED_STEPS: u64 = 600;
const WATCHED_STEP_TIME: Duration = Duration::from_millis(100);
/// One append: enough to spread its cost.
const BATCH_ENTRIES_MAX: usize = 256;
/// A batch is complete with the message that reaches this.
const BATCH_BYTES: usize = 1 << 20;
/// At the end nothing is open and it takes no time; a pipeline that is stopped before waits for its receipts.
const SHUTDOWN: Duration = Duration::from_secs(10);
