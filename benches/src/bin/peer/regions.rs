//! From a region in memory to another.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use georepl::Region;
use georepl::cursor::{ManagedCursor, StartAt};
use georepl::replicator::message::{MessageMetadata, compose};
use georepl::replicator::{EmbeddedTopic, EmbeddedTopics, Replicator};
use georepl_benches::{
    Copies, Failed, Storage, composed, lane_name, measure, publish, region, replicator_config,
};

use crate::receiver::{Load, Receiver, Task, connect, stamped};
use crate::{Case, LAG_INTERVAL, Transfer, proxy};

struct Sender {
    topic: EmbeddedTopic,
    cursor: Arc<ManagedCursor>,
    replicator: Replicator,
    region: Arc<Region>,
}

pub(crate) async fn transfer(
    case: Case,
    tls: Option<&Path>,
    payloads: &[Bytes],
    entries: u64,
) -> Result<Transfer, Failed> {
    let receiver = Receiver::spawn(Task::Store, Load::one_topic(entries), tls)?;
    let address =
        if case == Case::Link { proxy::start(receiver.address)? } else { receiver.address };
    let (sender, frames) = (Sender::connect(address, tls).await?, composed(payloads));
    let published = if case == Case::Live { 0 } else { entries };
    publish(&sender.topic, &frames, 0..published).await?;
    let acknowledged = async |count| {
        while sender.cursor.mark_delete_offset().get() < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Instant::now()
    };
    let work = async {
        sender.replicator.start();
        let (live, half) = tokio::join!(
            publish(&sender.topic, &frames, published..entries),
            acknowledged(entries / 2)
        );
        live?;
        sender.replicator.drained().await?;
        Ok::<_, Failed>(half.elapsed())
    };
    let (second_half, sample) = measure(entries, work).await;
    let transfer = receiver.transfer(sample, second_half?)?;
    sender.close().await?;
    receiver.finish()?;
    Ok(transfer)
}

/// The median and the 99th percentile, in nanoseconds.
pub(crate) async fn lag(tls: Option<&Path>, entries: u64) -> Result<Vec<f64>, Failed> {
    let receiver = Receiver::spawn(Task::Tail, Load::one_topic(entries), tls)?;
    let sender = Sender::connect(receiver.address, tls).await?;
    sender.replicator.start();
    let mut ticks = tokio::time::interval(LAG_INTERVAL);
    for _ in 0..entries {
        ticks.tick().await;
        sender.topic.publish(compose(&MessageMetadata::default(), &stamped())).await?;
    }
    sender.replicator.drained().await?;
    sender.close().await?;
    receiver.finish()
}

impl Sender {
    /// Connects, but does not start the replicator.
    async fn connect(address: SocketAddr, tls: Option<&Path>) -> Result<Self, Failed> {
        let remote = Arc::new(connect(address, tls).await?);
        let region = region("west", &Storage::Memory, Copies::Three).await?;
        let topic = region.topic(&lane_name(0)).await.map_err(|error| error.to_string())?;
        let cursor =
            ManagedCursor::open(topic.ledger(), "pulsar.repl.east", StartAt::Earliest).await?;
        let config = replicator_config(lane_name(0), None);
        let replicator = Replicator::builder(config).build(cursor.clone(), remote).await?;
        Ok(Self { topic, cursor, replicator, region })
    }

    async fn close(self) -> Result<(), Failed> {
        assert_eq!(self.replicator.shutdown(Duration::from_secs(10)).await.backlog, 0);
        Ok(self.region.close().await?)
    }
}
