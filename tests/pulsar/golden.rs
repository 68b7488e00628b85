//! What Pulsar 4.2.4 has sent and stored, beside what is sent here.

use bytes::{Bytes, BytesMut};
use georepl::replicator::message::{Frame, MessageMetadata, compose};
use georepl::replicator::pulsar::wire::{self, Command};
use georepl_tests::broker::Broker;

use crate::recorded::{comparable, frames, from_west, names, recorded};
use crate::west::{TOPIC, West, drained, metadata, schema};

async fn replicate(west: &West, broker: &Broker, entries: &[Bytes]) -> Vec<Bytes> {
    for field in ["a", "b"] {
        west.register(&schema(field)).await;
        broker.state().schemas.push(schema(field));
    }
    west.store(entries).await;
    drained(&west.start().await).await;
    broker.state().topics[TOPIC].iter().map(comparable).collect()
}

#[test]
fn recorded_receipts_of_stored_messages_take_the_short_way() {
    let mut taken = 0;
    for (bytes, command, _) in frames() {
        let stored = wire::SendReceipt::try_from(command).ok().filter(|receipt| {
            receipt.message_id.is_some_and(wire::MessageId::is_entry)
                && receipt.highest_sequence_id() < wire::SendReceipt::OF_MARKER
        });
        taken += usize::from(stored.is_some());
        assert_eq!(wire::SendReceipt::leading(&bytes).map(|(receipt, _)| receipt), stored);
    }
    assert!(taken > 0);
}

#[test]
fn every_recorded_frame_decodes_and_encodes_back() {
    let frames = frames();
    assert_eq!(frames.len(), 642);
    for (recorded, command, message) in frames {
        let mut again = BytesMut::new();
        wire::put(&mut again, command.clone(), &[&message]);
        if let Command::Connect(_) = command {
            assert!(!format!("{command:?}").contains("eyJ"), "a token is shown");
        }
        assert_eq!(again, recorded, "{command:?}");
    }
}

#[tokio::test]
async fn recorded_entries_arrive_as_pulsars_replicator_brought_them() {
    let mut cases = names("");
    cases.retain(|name| name.starts_with("replicated") && name.contains("-source-"));
    assert_eq!(cases.len(), 20);
    for case in cases {
        let (west, broker) = West::with_broker().await;
        let arrived = replicate(&west, &broker, &recorded(&case)).await;
        assert_eq!(arrived, from_west(&case.replace("source", "target")), "{case}");
    }
}

#[tokio::test]
async fn sends_and_producer_are_those_of_pulsars_replicator_but_for_their_ids() {
    let without_ids = |command: &Command| match command.clone() {
        Command::Send(send) => Some(wire::Send { producer_id: 0, sequence_id: 0, ..send }.into()),
        Command::Producer(made) if made.producer_name().starts_with("pulsar.repl.") => {
            let made =
                wire::Producer { producer_id: 0, request_id: 0, topic: TOPIC.into(), ..made };
            Some(Command::Producer(made))
        }
        _ => None,
    };
    let mut frames = frames();
    let producer = frames.iter().filter_map(|(_, command, _)| without_ids(command));
    let producer = producer
        .into_iter()
        .find(|command| matches!(command, Command::Producer(first) if first.epoch() == 0));
    frames
        .retain(|(.., message)| !message.is_empty() && metadata(message).replicated_from.is_some());
    assert!(frames.len() > 80, "{}", frames.len());
    let source = |(.., message): &(_, _, Bytes)| {
        let mut stored = MessageMetadata { replicated_from: None, ..metadata(message) };
        stored.properties.pop();
        compose(&stored, &Frame::parse(message.clone()).unwrap().payload())
    };

    let (west, broker) = West::with_broker().await;
    let arrived = replicate(&west, &broker, &Vec::from_iter(frames.iter().map(source))).await;

    assert_eq!(arrived, Vec::from_iter(frames.iter().map(|(.., message)| comparable(message))));
    let ours: Vec<_> = broker.state().heard.iter().filter_map(without_ids).collect();
    let sends = frames.iter().filter_map(|(_, send, _)| without_ids(send));
    assert_eq!(ours, Vec::from_iter(producer.into_iter().chain(sends)));
}

#[tokio::test]
async fn own_markers_pass_as_in_pulsar_and_those_of_the_remote_stay() {
    let ((west, broker), entries) = (West::with_broker().await, recorded("markers-source"));
    assert!(entries.iter().map(metadata).any(|marker| marker.replicated_from() == "east"));
    assert_eq!(replicate(&west, &broker, &entries).await, from_west("markers-target"));
}

#[tokio::test]
async fn of_recorded_transactions_only_committed_messages_leave_and_without_their_ids() {
    let ((west, broker), entries) = (West::with_broker().await, recorded("transaction"));
    let arrived = replicate(&west, &broker, &entries).await;
    // Recorded: one outside, two and a commit, one and an abort, a batch and a commit.
    let payload = |entry: &Bytes| Frame::parse(entry.clone()).unwrap().payload();
    let committed = [0, 1, 2, 6].map(|at| payload(&entries[at]));
    assert_eq!(Vec::from_iter(arrived.iter().map(payload)), committed);
    assert!(
        arrived
            .iter()
            .map(metadata)
            .all(|m| m.marker_type.is_none() && m.txnid_most_bits.is_none())
    );
}
