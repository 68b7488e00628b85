//! Replicates a topic between two regions in memory, diagnoses a stall, and resolves it.
//!
//! Run it with `cargo run --example replicate`.

use std::error::Error;
use std::sync::Arc;

use georepl::admin::Mode;
use georepl::manager::{Options, Remote};
use georepl::{Admin, Manager, Message, Region};

const TOPIC: &str = "persistent://public/default/orders";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let west = Arc::new(Region::builder().name("west").in_memory());
    let east = Remote::region(Arc::new(Region::builder().name("east").in_memory()));
    let manager = Manager::new(west.clone());
    let admin = Admin::new(manager.clone());

    // The second entry is not a valid message, so it blocks the third.
    west.publish(TOPIC, Message::now("first")).await?;
    west.open_topic(TOPIC).await?.ledger().append("garbage".into()).await?;
    west.publish(TOPIC, Message::now("third")).await?;

    let run = manager.start(TOPIC, &east, Options::new().until_drained())?.finished().await;
    println!("published {}, backlog {}", run.published, run.backlog);
    for status in admin.why(&[]).await? {
        println!("{}: {}", status.topic, status.stopped.unwrap_or(status.why));
    }

    let refused = admin.skip(TOPIC, "east", 1, Mode::Guarded).await;
    println!("the guard refuses to skip: {}", refused.expect_err("it would lose an entry"));
    admin.skip(TOPIC, "east", 1, Mode::Force).await?;

    let replication = manager.start(TOPIC, &east, Options::new())?;
    replication.drained().await?;
    println!("backlog {}", replication.snapshot().backlog);

    manager.shutdown().await;
    Ok(west.close().await?)
}

#[test]
fn runs() -> Result<(), Box<dyn Error>> {
    main()
}
