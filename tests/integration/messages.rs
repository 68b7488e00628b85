//! Publishing to a region and reading from it, with `georepl::Error` as the only error type.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use georepl::admin::Mode;
use georepl::cursor::{ManagedLedgerConfig, Retention};
use georepl::replicator::EmbeddedTopics;
use georepl::{Admin, Bytes, Error, ErrorKind, Manager, Message, Messages, Region, StartAt};

const ORDERS: &str = "persistent://shop/eu/orders";

async fn payloads(messages: Messages<'_>) -> Vec<Result<Bytes, ErrorKind>> {
    messages.map(|it| it.map(|it| it.1.payload).map_err(|it| it.kind())).collect().await
}

#[tokio::test]
async fn messages_are_read_after_a_restart_and_followed_into_the_open_topic() -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    let west = Region::open(directory.path().join("west")).await?;
    let first = Message::now("a").with_key("k");
    let position = west.publish(ORDERS, first.clone()).await?;
    west.close().await?;
    drop(west);

    let west = Region::open(directory.path().join("west")).await?;
    let all = west.read(ORDERS, StartAt::Earliest).await?;
    let mut new = west.follow(ORDERS, StartAt::Latest).await?;
    west.publish(ORDERS, Message::now("b")).await?;
    assert_eq!(all.try_collect::<Vec<_>>().await?, [(position, first)]);
    assert_eq!(new.next().await.unwrap()?.1.payload, "b");
    west.open_topic(ORDERS).await?.ledger().terminate().await?;
    assert_eq!((new.next().await, new.next().await), (None, None));
    Ok(west.close().await?)
}

#[tokio::test]
async fn invalid_entry_is_reported_and_passed() -> Result<(), Error> {
    let west = Region::builder().in_memory();
    west.open_topic(ORDERS).await?.ledger().append("garbage".into()).await?;
    west.publish(ORDERS, Message::now("a")).await?;
    let found = payloads(west.read(ORDERS, StartAt::Earliest).await?).await;
    assert_eq!(found, [Err(ErrorKind::Other), Ok("a".into())]);
    Ok(())
}

#[tokio::test]
async fn reader_learns_that_retention_has_overtaken_it() -> Result<(), Error> {
    let ledgers = ManagedLedgerConfig { ledger_entries_max: 2, ..Default::default() };
    let west = Region::builder().ledgers(ledgers).in_memory();
    let first = west.publish(ORDERS, Message::now("a")).await?;
    for payload in ["b", "c"] {
        west.publish(ORDERS, Message::now(payload)).await?;
    }
    let before = west.read(ORDERS, StartAt::Earliest).await?;
    let retention = Retention { time: Some(Duration::ZERO), bytes: None };
    west.set_retention(&west.open_topic(ORDERS).await?, retention).await?;
    let after = west.read(ORDERS, StartAt::Position(first)).await?;
    for messages in [before, after] {
        assert_eq!(payloads(messages).await, [Err(ErrorKind::NotFound), Ok("c".into())]);
    }
    Ok(())
}

#[tokio::test]
async fn follower_of_a_deleted_topic_gets_an_error_and_ends() -> Result<(), Error> {
    let admin = Admin::new(Manager::new(Region::builder().in_memory().into()));
    let west = admin.try_region()?;
    west.open_topic(ORDERS).await?;
    let messages = west.follow(ORDERS, StartAt::Earliest).await?;
    admin.delete(ORDERS, Mode::Force).await?;
    assert_eq!(payloads(messages).await, [Err(ErrorKind::NotFound)]);
    Ok(())
}

#[tokio::test]
async fn short_name_opens_only_a_topic_that_is_stored_under_it() -> Result<(), Error> {
    let west = Region::builder().in_memory();
    let refused = west.open_topic("shop/eu/orders").await.unwrap_err();
    assert!(refused.kind() == ErrorKind::InvalidInput && refused.to_string().contains(ORDERS));
    let missing = west.read("shop/eu/orders", StartAt::Earliest).await.unwrap_err();
    assert!(missing.kind() == ErrorKind::NotFound && missing.to_string().contains(ORDERS));
    west.topic("literal").await.unwrap();
    west.publish("literal", Message::now("a")).await?;
    assert_eq!(west.topics().await?, ["literal"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn follower_ends_when_its_region_closes() -> Result<(), Error> {
    let west = Region::builder().in_memory();
    west.open_topic(ORDERS).await?;
    let messages = west.follow(ORDERS, StartAt::Earliest).await?;
    west.close().await?;
    let found = tokio::time::timeout(Duration::from_secs(60), payloads(messages)).await;
    assert_eq!(found, Ok(vec![Err(ErrorKind::Other)]));
    Ok(())
}
