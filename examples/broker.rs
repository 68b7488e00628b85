//! A small broker on managed ledgers, with durable subscriptions. Two of them replicate a namespace
//! both ways, and each one's consumer sees every message once.
//!
//! Run it with `cargo run --example broker`.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use georepl::cursor::{ManagedCursor, ReadLimits, StartAt};
use georepl::manager::{Remote, Rule, Rules};
use georepl::{Manager, Message, Region};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const ORDERS: &str = "persistent://shop/eu/orders";

struct Broker {
    region: Arc<Region>,
    manager: Manager,
}

impl Broker {
    async fn open(name: &str, directory: &Path) -> Result<Self> {
        let region = Arc::new(Region::builder().name(name).open(directory.join(name)).await?);
        Ok(Self { manager: Manager::new(region.clone()), region })
    }

    /// Replicates the namespace `shop/eu`, including topics that are created later.
    async fn replicate_to(&self, other: &Self) -> Result<()> {
        let remote = Remote::region(other.region.clone());
        let rule = Rule::new("shop/eu/*").to(remote.name());
        self.manager.apply(Rules::new().remote(remote).rule(rule)).await?;
        Ok(())
    }

    /// Returns when the message is durable in this cluster.
    async fn publish(&self, topic: &str, message: Message) -> Result<()> {
        self.region.publish(topic, message).await?;
        Ok(())
    }

    /// Waits for the subscription's next entry, and acknowledges it durably.
    async fn receive(&self, topic: &str, subscription: &str) -> Result<Vec<Message>> {
        let topic = self.region.open_topic(topic).await?;
        let cursor = ManagedCursor::open(topic.ledger(), subscription, StartAt::Earliest).await?;
        let mut messages = Vec::new();
        for entry in cursor.read_entries_or_wait(ReadLimits { entries: 1, bytes: 1 << 20 }).await? {
            messages.extend(Message::decode(entry.payload)?);
            cursor.mark_delete(entry.position).await?;
        }
        Ok(messages)
    }
}

/// Starts both brokers, publishes one order at each, consumes both at each, and shuts down.
async fn run(directory: &Path, item: &str) -> Result<()> {
    let west = Broker::open("west", directory).await?;
    let east = Broker::open("east", directory).await?;
    west.replicate_to(&east).await?;
    east.replicate_to(&west).await?;

    for broker in [&west, &east] {
        let order = Message::now(item.to_owned()).with_key(broker.region.name().to_string());
        broker.publish(ORDERS, order.with_property("unit", "kg")).await?;
    }
    for broker in [&west, &east] {
        let mut sellers = Vec::new();
        for _ in 0..2 {
            for order in broker.receive(ORDERS, "billing").await? {
                let origin = order.origin.as_deref().unwrap_or("a local publisher");
                println!("{} received {:?} from {origin}", broker.region.name(), order.payload);
                assert_eq!(order.payload, item, "an earlier order was delivered again");
                sellers.extend(order.key);
            }
        }
        sellers.sort();
        assert_eq!(sellers, ["east", "west"]);
    }

    // Each manager writes to the other region, so both stop before either region closes.
    west.manager.shutdown().await;
    east.manager.shutdown().await;
    west.region.close().await?;
    Ok(east.region.close().await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    // After the restart, replication and the subscriptions resume where they stopped.
    for item in ["apples", "pears"] {
        Box::pin(run(directory.path(), item)).await?;
    }
    Ok(())
}

#[test]
fn runs() -> Result<()> {
    main()
}
