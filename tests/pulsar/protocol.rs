//! What a cluster of one broker cannot be made to do at a chosen moment.

use std::ops::Range;
use std::time::Duration;

use georepl::cursor::{Place, StartAt};
use georepl::replicator::pulsar::wire::{self, Command, LookupKind, ServerError};
use georepl::replicator::pulsar::{PulsarConfig, PulsarSource};
use georepl::replicator::{Poison, Reason, StopReason};
use georepl_tests::broker::{Broker, Deed, refusal, say};

use crate::west::{PATIENCE, TOPIC, West, drained, metadata, names, schema, stored, until};

pub(crate) fn heard<T: TryFrom<Command>>(broker: &Broker) -> Vec<T> {
    broker.state().heard.iter().filter_map(|command| command.clone().try_into().ok()).collect()
}

pub(crate) fn failure(request_id: u64, error: ServerError) -> Vec<Deed> {
    vec![say(wire::Error { request_id, error: error as i32, message: "no".into() })]
}

pub(crate) fn refuse(broker: &Broker, numbers: Range<u64>) {
    broker.misbehave(move |command, message, honest| match command {
        Command::Send(send) if numbers.contains(&metadata(message).sequence_id) => {
            vec![refusal(send, ServerError::NotAllowedError)]
        }
        _ => honest(),
    });
}

/// Answers lookups with `url`.
pub(crate) fn refer(broker: &Broker, url: &str, kind: LookupKind, proxy: bool) {
    let answer = wire::LookupResponse {
        broker_service_url: Some(url.into()),
        response: Some(kind as i32),
        authoritative: Some(true),
        proxy_through_service_url: Some(proxy),
        ..Default::default()
    };
    broker.misbehave(move |command, _, honest| match command {
        Command::Lookup(asked) => {
            vec![say(wire::LookupResponse { request_id: asked.request_id, ..answer.clone() })]
        }
        _ => honest(),
    });
}

#[tokio::test]
async fn refusal_that_is_lost_with_the_link_loses_no_entry() {
    for (may_read, arrived) in [(true, &[0, 1, 3, 4, 2][..]), (false, &[0, 1, 3, 4, 2, 3, 4])] {
        let ((west, broker), mut is_cut) = (West::with_broker().await, false);
        broker.misbehave(move |command, message, honest| match command {
            Command::Subscribe(asked) if !may_read => {
                failure(asked.request_id, ServerError::AuthorizationError)
            }
            Command::Send(_) if !is_cut && metadata(message).sequence_id == 2 => vec![],
            Command::Send(_) if !is_cut && metadata(message).sequence_id > 2 => {
                honest();
                is_cut = metadata(message).sequence_id == 4;
                is_cut.then_some(Deed::HangUp).into_iter().collect()
            }
            _ => honest(),
        });
        west.publish(5, 50).await;
        let replicator = west.start().await;
        drained(&replicator).await;
        assert_eq!(stored(&broker), arrived);
        assert_eq!(replicator.accounting().unresolved_doubts == 0, may_read);
    }
}

#[tokio::test]
async fn refused_entry_is_repaired_by_the_next_process_and_its_successors_are_not_sent_again() {
    let (west, broker) = West::with_broker().await;
    refuse(&broker, 2..3);
    west.publish(100, 50).await;
    let first = west.start().await;
    names(&first, "no (NotAllowedError)").await;
    assert_eq!(first.shutdown(PATIENCE).await.backlog, 98);

    broker.behave();
    west.publish(1, 50).await;
    let second = west.start().await;
    drained(&second).await;
    assert_eq!(stored(&broker), Vec::from_iter((0..2).chain(3..100).chain([2, 100])));
    assert_eq!(second.accounting().out_of_order, 1);
    let name = heard::<wire::Producer>(&broker).pop().unwrap().producer_name.unwrap();
    assert_eq!(name, "pulsar.repl.west-->east.repair-1");
}

#[tokio::test]
async fn process_that_ends_between_two_repairs_repeats_nothing() {
    for holes in [2, 16, 17, 40] {
        let (west, broker) = West::with_broker().await;
        west.publish(200, 50).await;
        for refused in [3..3 + holes, 2 + holes..3 + holes] {
            refuse(&broker, refused.clone());
            let replicator = west.start().await;
            until(&replicator, || west.acknowledged() == refused.start).await;
            names(&replicator, "NotAllowedError").await;
            replicator.shutdown(PATIENCE).await;
        }
        broker.behave();
        drained(&west.start().await).await;
        assert_eq!(
            stored(&broker),
            Vec::from_iter((0..3).chain(3 + holes..200).chain(3..3 + holes))
        );
    }
}

#[tokio::test]
async fn topic_that_breaks_every_reader_is_written_all_the_same() {
    let (west, broker) = West::with_broker().await;
    broker.misbehave(|command, _, honest| match command {
        Command::Subscribe(_) => vec![Deed::HangUp],
        _ => honest(),
    });
    west.publish(2, 50).await;
    drained(&west.start().await).await;
    assert_eq!(stored(&broker), [0, 1]);
}

#[tokio::test]
async fn lookup_of_one_entry_requests_no_later_ones() {
    let (west, broker) = West::with_broker().await;
    west.publish(20, 50).await;
    drained(&west.start().await).await;
    broker.state().heard.clear();

    let config = PulsarConfig { admin_url: Some("http://127.0.0.1:1".into()), ..west.east.clone() };
    let source = PulsarSource::new(config, west.options.clone()).unwrap();
    let wanted = "0:5".parse().unwrap();
    let (found, _) = source.first_entry(TOPIC, Place::before(wanted)).await.unwrap().unwrap();
    assert_eq!(found, wanted);
    // A subscription starts at the entry before.
    let permits = heard::<wire::Flow>(&broker).into_iter().map(|it| it.message_permits);
    assert_eq!(permits.sum::<u32>(), 2);
}

#[tokio::test]
async fn nothing_is_sent_to_a_cluster_of_another_name() {
    let (mut west, broker) = West::with_broker().await;
    west.east.cluster = Some("north".into());
    west.publish(1, 50).await;
    names(&west.start().await, "the cluster name is east, not north").await;
    assert!(stored(&broker).is_empty());
}

#[tokio::test]
async fn release_and_seek_are_not_taken_for_duplicates() {
    let (mut west, broker) = West::with_broker().await;
    west.config.poison = Poison::Quarantine { after: 2 };
    refuse(&broker, 1..2);
    west.publish(3, 50).await;
    let replicator = west.start().await;
    drained(&replicator).await;
    assert_eq!(stored(&broker), [0, 2]);

    broker.behave();
    replicator.release(*west.cursor.progress().kept.keys().next().unwrap()).await.unwrap();
    drained(&replicator).await;
    replicator.seek(StartAt::Earliest).await.unwrap();
    drained(&replicator).await;
    assert_eq!(stored(&broker), [0, 2, 1, 0, 1, 2]);
}

#[tokio::test]
async fn source_that_uses_positions_again_loses_nothing_to_deduplication() {
    let broker = Broker::start().await;
    for bytes in [50, 51, 52] {
        let west = West::new(TOPIC, broker.url()).await;
        west.publish(3, bytes).await;
        let replicator = west.start().await;
        drained(&replicator).await;
        assert_eq!(replicator.accounting().out_of_order, 0);
    }
    assert_eq!(stored(&broker), [0, 1, 2].repeat(3));
}

#[tokio::test]
async fn lookups_pass_dead_hosts_follow_redirects_and_go_through_proxies() {
    let (door, owner) = (Broker::start().await, Broker::start().await);
    let west = West::new(TOPIC, &door.url().replace("//", "//127.0.0.1:1,")).await;
    west.publish(1, 50).await;
    refer(&door, door.url(), LookupKind::Redirect, false);
    let replicator = west.start().await;
    names(&replicator, "after 20 redirects").await;
    refer(&door, owner.url(), LookupKind::Redirect, false);
    drained(&replicator).await;
    assert_eq!(stored(&owner), [0]);
    assert!(heard::<wire::Lookup>(&owner)[0].authoritative());

    refer(&door, "pulsar://behind.invalid:6650", LookupKind::Connect, true);
    drop(owner);
    names(&replicator, "waiting for new entries").await;
    west.publish(1, 50).await;
    drained(&replicator).await;
    assert_eq!(stored(&door), [1]);
    assert_eq!(
        heard::<wire::Connect>(&door).pop().unwrap().proxy_to_broker_url(),
        "behind.invalid:6650"
    );
}

#[tokio::test]
async fn producer_goes_where_it_is_assigned_or_its_topic_has_migrated() {
    type Farewell = fn(u64, Option<String>) -> Deed;
    let assigned: Farewell = |producer_id, assigned_broker_service_url| {
        say(wire::CloseProducer { producer_id, assigned_broker_service_url, ..Default::default() })
    };
    let migrated: Farewell = |resource_id, broker_service_url| {
        say(wire::TopicMigrated { resource_id, broker_service_url, ..Default::default() })
    };
    // The first lookup on a connection shows whether it leads to a proxy.
    for (farewell, lookups) in [(assigned, 0), (migrated, 2)] {
        let ((west, old), new) = (West::with_broker().await, Broker::start().await);
        let url = new.url().to_owned();
        old.misbehave(move |command, message, honest| match command {
            Command::Send(send) if metadata(message).sequence_id > 1 => {
                vec![farewell(send.producer_id, Some(url.clone()))]
            }
            _ => honest(),
        });
        west.publish(4, 50).await;
        drained(&west.start().await).await;
        assert_eq!([stored(&old), stored(&new)], [[0, 1], [2, 3]]);
        assert_eq!(heard::<wire::Lookup>(&new).len(), lookups);
    }
}

#[tokio::test]
async fn every_error_at_an_opening_is_named_and_only_a_termination_is_for_ever() {
    for error in (0..=25).map(|code| ServerError::try_from(code).unwrap()) {
        let (west, broker) = West::with_broker().await;
        broker.misbehave(move |command, _, honest| match command {
            Command::Producer(wire::Producer { request_id, .. })
            | Command::GetSchema(wire::GetSchema { request_id, .. }) => failure(*request_id, error),
            _ => honest(),
        });
        west.publish(1, 50).await;
        let replicator = west.start().await;
        names(&replicator, &format!("{error:?}")).await;
        let reason = replicator.why().reason;
        match error {
            ServerError::TopicTerminatedError => {
                assert!(matches!(reason, Reason::Stopped(StopReason::RemoteTerminated(_))));
                continue;
            }
            ServerError::ProducerBusy | ServerError::ProducerFenced => {
                assert_eq!(reason.name(), "remote-not-writable")
            }
            ServerError::ServiceNotReady => assert_eq!(reason.name(), "connecting"),
            _ => {}
        }
        broker.behave();
        drained(&replicator).await;
    }
}

#[tokio::test]
async fn topics_share_the_allowed_connections_and_lookups_have_their_own() {
    let (mut first, broker) = West::with_broker().await;
    first.options.connections = std::num::NonZeroU16::MIN;
    let remote = first.remote();
    let topics = (0..50).map(async |number| {
        let west = West::new(&format!("{TOPIC}-{number}"), broker.url()).await;
        west.publish(20, 50).await;
        drained(&west.start_to(remote.clone()).await).await;
        assert_eq!(broker.state().topics[&*west.config.topic].len(), 20);
    });
    futures::future::join_all(topics).await;
    assert_eq!(heard::<wire::Connect>(&broker).len(), 2);
}

#[tokio::test]
async fn pings_are_answered_and_a_silent_connection_is_given_up() {
    let (mut west, broker) = West::with_broker().await;
    west.east.keep_alive = Duration::from_millis(50);
    broker.misbehave(|command, _, honest| match command {
        Command::Ping(_) => vec![say(wire::Ping {})],
        _ => honest(),
    });
    let replicator = west.start().await;
    until(&replicator, || heard::<wire::Pong>(&broker).len() > 1).await;
    broker.misbehave(
        |command, _, honest| if let Command::Ping(_) = command { vec![] } else { honest() },
    );
    names(&replicator, "timed out after").await;
}

#[tokio::test]
async fn producer_that_is_made_after_it_was_given_up_is_closed() {
    let ((mut west, broker), mut late) = (West::with_broker().await, Vec::new());
    west.config.limits.open_timeout = Duration::from_millis(200);
    broker.misbehave(move |command, _, honest| match command {
        Command::Producer(_) => std::mem::replace(&mut late, honest()),
        _ => honest(),
    });
    let replicator = west.start().await;
    let is_closed_again =
        |closes: &[wire::CloseProducer]| closes[0].producer_id == closes[1].producer_id;
    until(&replicator, || heard(&broker).windows(2).any(is_closed_again)).await;
}

#[tokio::test]
async fn message_names_its_schema_by_the_remotes_version_and_waits_for_one_that_is_unknown() {
    let (mut west, broker) = West::with_broker().await;
    broker.state().schemas.push(schema("b"));
    for field in ["a", "b", "a"] {
        west.publish_with(1, 50, Some(&schema(field))).await;
    }
    let source = west.east.schemas.take();
    let blind = west.start().await;
    names(&blind, "the source has no schema version 0000000000000000").await;
    blind.shutdown(PATIENCE).await;

    west.east.schemas = source;
    drained(&west.start().await).await;
    assert_eq!(heard::<wire::GetOrCreateSchema>(&broker).len(), 2);
    let entries = &broker.state().topics[TOPIC];
    assert_eq!(
        Vec::from_iter(entries.iter().map(|entry| metadata(entry).schema_version()[7])),
        [1, 0, 1]
    );
}
