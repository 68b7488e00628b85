//! What is not verified does not lead to an acknowledgement, and incomplete read-back is reported.

use georepl::replicator::pulsar::Secret;
use georepl::replicator::pulsar::wire::{self, Command, ServerError};
use georepl::replicator::{Poison, Reason};
use georepl_tests::broker::{Broker, Deed, say};

use crate::protocol::{failure, heard};
use crate::shell::Shell;
use crate::west::{TOPIC, West, drained, names, restricted, stored, until};

fn refuse_ordinary_producers(broker: &Broker, error: ServerError) {
    broker.misbehave(move |command, _, honest| match command {
        Command::Producer(asked) if asked.producer_name.is_none() => {
            failure(asked.request_id, error)
        }
        _ => honest(),
    });
}

#[tokio::test]
async fn ordinary_receipt_confirms_nothing_and_names_the_replicator_prefix() {
    let (mut west, broker) = West::with_broker().await;
    broker.state().replicator_prefix = Some("geo.repl");
    west.publish(3, 50).await;
    let first = west.topic.ledger().last_confirmed().unwrap().ledger;
    assert_eq!(first.get(), 0, "an echo of sequence id 0 would read as the first position");
    let replicator = west.start().await;
    let has_stopped = || replicator.why().reason.name() == "stopped" && !stored(&broker).is_empty();
    until(&replicator, || has_stopped() || west.acknowledged() > 0).await;
    assert_eq!(west.acknowledged(), 0);
    names(&replicator, "replicatorPrefix is not pulsar.repl").await;

    west.options.replicator_prefix = "geo.repl".into();
    drained(&west.start().await).await;
    assert_eq!(stored(&broker), [0, 1, 2]);
}

#[tokio::test]
async fn nothing_is_skipped_by_a_name_that_is_not_verified() {
    let (mut west, broker) = West::with_broker().await;
    west.config.poison = Poison::Quarantine { after: 1 };
    refuse_ordinary_producers(&broker, ServerError::ProducerBusy);
    west.store(&[restricted(0, "east"), restricted(1, "north"), restricted(2, "east")]).await;
    let replicator = west.start().await;
    until(&replicator, || replicator.accounting().sessions > 3 || west.acknowledged() > 1).await;
    assert_eq!((west.acknowledged(), stored(&broker)), (1, vec![0]));
    names(&replicator, "the cluster name east is not verified").await;

    broker.behave();
    drained(&replicator).await;
    assert_eq!((replicator.accounting().filtered(), stored(&broker)), (1, vec![0, 2]));
}

#[tokio::test]
async fn trusted_name_covers_a_refused_probe_but_not_a_transient_error() {
    let (mut west, broker) = West::with_broker().await;
    west.options.trust_name = true;
    refuse_ordinary_producers(&broker, ServerError::ServiceNotReady);
    west.store(&[restricted(0, "north"), restricted(1, "east")]).await;
    let replicator = west.start().await;
    names(&replicator, "ServiceNotReady").await;
    assert_eq!(west.acknowledged(), 0);
    refuse_ordinary_producers(&broker, ServerError::ProducerBusy);
    drained(&replicator).await;
    assert_eq!(stored(&broker), [1]);
}

#[tokio::test]
async fn replicator_with_another_name_than_its_remote_skips_nothing() {
    let (mut west, _broker) = West::with_broker().await;
    west.config.remote_cluster = "eats".into();
    west.store(&[restricted(0, "east")]).await;
    names(&west.start().await, "name is east, not eats").await;
    assert_eq!(west.acknowledged(), 0);
}

#[tokio::test]
async fn damaged_replicate_to_blocks() {
    let (west, _broker) = West::with_broker().await;
    let mut entry = restricted(0, "east").to_vec();
    let at = entry.windows(4).position(|bytes| bytes == b"east").unwrap();
    entry[at] ^= 1;
    west.store(&[entry.into()]).await;
    let replicator = west.start().await;
    until(&replicator, || matches!(replicator.why().reason, Reason::Unreadable { .. })).await;
    assert_eq!(west.acknowledged(), 0);
}

#[tokio::test]
async fn damaged_transaction_marker_decides_nothing() {
    let (west, _broker) = West::with_broker().await;
    let recorded = crate::recorded::recorded("transaction");
    let mut abort = recorded[5].to_vec();
    // Within the checksum, which follows two magic bytes.
    abort[2] ^= 1;
    west.store(&[recorded[4].clone(), abort.into()]).await;
    let replicator = west.start().await;
    names(&replicator, "may be the unreadable entry").await;
    names(&replicator, "operator action needed").await;
    assert_eq!((replicator.why().reason.name(), west.acknowledged()), ("transaction-open", 0));
}

#[tokio::test]
async fn old_broker_is_not_asked_for_a_producer() {
    let (mut west, broker) = West::with_broker().await;
    west.east.cluster = None;
    broker.misbehave(|command, _, honest| match command {
        Command::Connect(_) => vec![say(wire::Connected::default())],
        _ => honest(),
    });
    assert!(west.remote().name(TOPIC).await.unwrap_err().to_string().contains("4.0.4"));
    assert!(broker.state().topics.is_empty());
}

#[tokio::test]
async fn subscription_starts_with_the_option_or_the_subject_of_the_token() {
    for (option, expected) in [(None, "mirror-georepl-"), (Some("team"), "team-georepl-")] {
        let (mut west, broker) = West::with_broker().await;
        // The claims are {"sub":"mirror"}.
        west.east.token = Some(Secret::Text("e30.eyJzdWIiOiJtaXJyb3IifQ.x".into()));
        west.options.subscription_prefix = option.map(Into::into);
        west.remote().reader(TOPIC).await.unwrap();
        assert!(heard::<wire::Subscribe>(&broker)[0].subscription.starts_with(expected));
    }
}

#[tokio::test]
async fn why_stops_naming_read_back_when_it_ends() {
    let (west, broker) = West::with_broker().await;
    broker.misbehave(|command, _, honest| match command {
        Command::Subscribe(_) => {
            [vec![Deed::Pause(std::time::Duration::from_secs(1))], honest()].concat()
        }
        Command::Send(_) => vec![],
        _ => honest(),
    });
    west.publish(1, 50).await;
    let replicator = west.start().await;
    until(&replicator, || !heard::<wire::Send>(&broker).is_empty()).await;
    names(&replicator, "waiting for receipts").await;
    assert_eq!(replicator.accounting().sessions, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn check_and_report_say_when_repeats_are_possible() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    let route = format!("--from west --to {}?timeout=60 orders", broker.url());
    let replicate = format!("replicate {route}");
    shell.publish("orders");
    assert_eq!(shell.json(&replicate, 0)["topics"][0]["repeats_possible"], false);
    assert_eq!(shell.check(&route, 0, "warning"), [""; 0]);

    broker.misbehave(|command, _, honest| match command {
        Command::Subscribe(asked) => failure(asked.request_id, ServerError::AuthorizationError),
        _ => honest(),
    });
    shell.publish("orders");
    for line in [&format!("check {route}"), &replicate] {
        let [said, _] = shell.run(line, 0);
        assert!(said.contains("repeats are possible") && said.contains("Authorization"), "{said}");
    }

    broker.behave();
    broker.state().topics.clear();
    shell.publish("orders");
    let topic = &shell.json(&replicate, 0)["topics"][0];
    assert_eq!(topic["repeats_possible"], true);
    assert!(topic["read_back_problem"].as_str().unwrap().contains("retention"), "{topic}");
}
