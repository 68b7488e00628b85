//! Brokers that say what none should, and bytes that are no frames.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use georepl::replicator::pulsar::wire::{
    self, Command, MessageId, Packet, SendReceipt, ServerError,
};
use georepl_tests::broker::{Deed, receipt, refusal, say};
use georepl_tests::seed;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use crate::recorded::frames;
use crate::west::{West, drained, metadata, names, stored, until};

/// The receipt that a send would have if it were stored.
pub(crate) fn unearned(send: &wire::Send, message: &Bytes) -> SendReceipt {
    let source = metadata(message).properties[0].value.parse().ok();
    receipt(send, source, MessageId::default())
}

type Lie = fn(SendReceipt) -> Vec<Deed>;

/// What is said of an entry that is not stored, and what `why` makes of it.
const LIES: [(Lie, &str); 11] = [
    (|_| vec![], "no receipt in time"),
    (|r| vec![say(SendReceipt { sequence_id: r.sequence_id + 1, ..r })], "no receipt in time"),
    (|r| vec![say(SendReceipt { highest_sequence_id: Some(1 << 40), ..r })], "no receipt in time"),
    (|r| vec![say(SendReceipt { highest_sequence_id: None, ..r })], "no receipt in time"),
    (|r| vec![say(SendReceipt { producer_id: 1 << 40, ..r })], "no receipt in time"),
    (|r| vec![say(SendReceipt { message_id: Some(MessageId::NONE), ..r })], "does not prove"),
    (|r| vec![say(SendReceipt { message_id: None, ..r })], "does not prove"),
    (|r| vec![Deed::Write(wire::encoded(r).slice(..9))], "no receipt in time"),
    (|r| vec![Deed::Write(wire::encoded(r).slice(..9)), Deed::HangUp], "closed the connection"),
    (|_| vec![Deed::Write(vec![0xff; 4].into())], "a frame of 4294967295 bytes"),
    (|_| vec![Deed::Write(vec![0, 0, 0, 4, 0, 0, 0, 9].into())], "shorter than its command"),
];

fn make_impatient(west: &mut West) {
    west.config.limits.receipt_timeout = Duration::from_millis(300);
    west.east.request_timeout = Duration::from_millis(300);
}

fn distinct(mut numbers: Vec<u64>) -> Vec<u64> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

#[tokio::test]
async fn entry_that_is_not_stored_is_not_acknowledged_whatever_is_said_of_it() {
    let cases = LIES.map(async |(lie, why)| {
        let (mut west, broker) = West::with_broker().await;
        make_impatient(&mut west);
        broker.misbehave(move |command, message, honest| match command {
            Command::Send(send) if metadata(message).sequence_id == 3 => {
                lie(unearned(send, message))
            }
            _ => honest(),
        });
        west.publish(10, 50).await;
        let replicator = west.start().await;
        until(&replicator, || west.acknowledged() >= 3 && replicator.accounting().sessions > 2)
            .await;
        names(&replicator, why).await;
        assert_eq!(west.acknowledged(), 3, "{why}");

        broker.behave();
        drained(&replicator).await;
        assert_eq!(distinct(stored(&broker)), Vec::from_iter(0..10), "{why}");
    });
    futures::future::join_all(cases).await;
}

#[tokio::test]
async fn receipts_that_come_twice_and_in_reverse_cost_nothing() {
    let ((west, broker), mut held) = (West::with_broker().await, Vec::new());
    broker.misbehave(move |command, message, honest| {
        let Command::Send(_) = command else { return honest() };
        held.extend(honest());
        let due = if metadata(message).sequence_id.is_multiple_of(5) {
            std::mem::take(&mut held)
        } else {
            Vec::new()
        };
        due.iter().rev().chain(&due).cloned().collect()
    });
    west.publish(21, 50).await;
    let replicator = west.start().await;
    drained(&replicator).await;
    assert_eq!(stored(&broker), Vec::from_iter(0..21));
    let accounting = replicator.accounting();
    assert_eq!((accounting.published, accounting.sessions), (21, 1));
}

#[tokio::test]
async fn broker_that_misbehaves_at_random_gets_everything_before_it_is_acknowledged() {
    let mut seeds = Rng::with_seed(seed());
    let runs = std::iter::repeat_with(|| seeds.fork()).take(16).map(async |mut rng| {
        let (mut west, broker) = West::with_broker().await;
        make_impatient(&mut west);
        let mut faults = 0..12;
        broker.misbehave(move |command, message, honest| {
            if rng.u8(..12) > 0 || faults.next().is_none() {
                return honest();
            }
            match (command, rng.u8(..6)) {
                (Command::Send(send), 0 | 1) => {
                    LIES[rng.usize(..LIES.len())].0(unearned(send, message))
                }
                (Command::Send(send), 2) => {
                    vec![refusal(send, rng.i32(0..=25).try_into().unwrap())]
                }
                (Command::Send(send), 3) => {
                    [vec![refusal(send, ServerError::ChecksumError)], honest()].concat()
                }
                (_, 0..=4) => [honest(), honest()].concat(),
                _ => [vec![Deed::HangUp], honest()].concat(),
            }
        });
        west.publish(200, 50).await;
        let replicator = west.start().await;
        let mut checked = 0;
        until(&replicator, || {
            if std::mem::replace(&mut checked, west.acknowledged()) < checked {
                assert!(distinct(stored(&broker)).starts_with(&Vec::from_iter(0..checked)));
            }
            checked == 200
        })
        .await;
    });
    futures::future::join_all(runs).await;
}

/// Recorded frames with damage, commands of any type with any bytes, and any bytes.
fn arbitrary_frame() -> impl Strategy<Value = Vec<u8>> {
    static RECORDED: LazyLock<Vec<Bytes>> =
        LazyLock::new(|| frames().into_iter().map(|frame| frame.0).collect());
    let bytes = || prop::collection::vec(prop_oneof![0..40_u8, any::<u8>()], 0..40);
    let damage = prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4);
    let damaged = (prop::sample::select(&RECORDED[..]), damage).prop_map(|(frame, damage)| {
        let mut bytes = frame.to_vec();
        damage.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
        bytes
    });
    let command = (2..70_u8, bytes()).prop_map(|(kind, body)| {
        let bytes = body.len() as u8;
        let tag = [kind << 3 | 0x82, kind >> 4];
        [&[0, 0, 0, bytes + 9, 0, 0, 0, bytes + 5, 8, kind][..], &tag, &[bytes], &body].concat()
    });
    prop_oneof![6 => damaged, 3 => command, 1 => bytes()]
}

/// The packets of a stream that comes in pieces of this size, and what has ended it.
fn decoded(stream: &[u8], piece: usize) -> (Vec<Packet>, Option<wire::WireError>) {
    let (mut buffer, mut packets) = (BytesMut::new(), Vec::new());
    for piece in stream.chunks(piece) {
        buffer.extend_from_slice(piece);
        while let Some(taken) = Packet::take(&mut buffer, 2_000).transpose() {
            match taken {
                Ok(packet) => packets.push(packet),
                Err(error) => return (packets, Some(error)),
            }
        }
        assert!(buffer.len() < 4 + 2_000);
    }
    (packets, None)
}

/// For a second, or for `GEOREPL_FUZZ_SECONDS`.
#[test]
fn arbitrary_frames_decode_alike_however_they_are_cut_and_encode_to_the_same() {
    let seconds = std::env::var("GEOREPL_FUZZ_SECONDS").map_or(1, |text| text.parse().unwrap());
    let streams = (prop::collection::vec(arbitrary_frame(), 1..4), 1..64_usize);
    let (begun, mut seeds) = (Instant::now(), TestRunner::default());
    while begun.elapsed().as_secs() < seconds {
        let config = Config { failure_persistence: None, ..Config::default() };
        let outcome =
            TestRunner::new_with_rng(config, seeds.new_rng()).run(&streams, |(frames, piece)| {
                let whole = decoded(&frames.concat(), usize::MAX);
                prop_assert_eq!(&decoded(&frames.concat(), piece), &whole);
                if let Some((receipt, _)) = SendReceipt::leading(&frames.concat()) {
                    prop_assert_eq!(&whole.0[0].command, &Some(receipt.into()));
                }
                for packet in whole.0 {
                    let (Some(command), mut again) = (packet.command.clone(), BytesMut::new())
                    else {
                        continue;
                    };
                    wire::put(&mut again, command, &[&packet.message]);
                    prop_assert_eq!(Packet::take(&mut again, usize::MAX), Ok(Some(packet)));
                }
                Ok(())
            });
        outcome.unwrap();
    }
}
