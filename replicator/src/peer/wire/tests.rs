use georepl_cursor::Published;
use proptest::prelude::*;

use super::fuzz::{Frame, decode, next_frame, opening, samples};
use super::*;
use crate::session::{Incarnation, OpenError, Receipt, Refusal, Revision, SessionId};

fn entry() -> impl Strategy<Value = Outgoing<Prepared>> {
    let bytes = || prop::collection::vec(0..3u8, 0..200).prop_map(Bytes::from);
    let at = || any::<(u64, u64)>().prop_map(|(ledger, entry)| position(ledger, entry));
    (prop::option::of(at()), at(), bytes(), bytes(), any::<u32>()).prop_map(
        |(previous, position, head, payload, checksum)| Outgoing {
            previous,
            position,
            entry: Prepared { head, payload, checksum },
        },
    )
}

proptest! {
    #[test]
    fn entries_round_trip(entries in prop::collection::vec(entry(), 1..8), kind in 0..3_usize) {
        let frame = encode_entries(&entries, [Encoding::Plain, Encoding::Packed, Encoding::Lz4][kind]);
        prop_assert_eq!(next_frame(&mut &frame[..]), Ok(Frame::Entries(entries)));
    }
}

#[test]
fn frames_of_version_1_are_unchanged() {
    let hex = |frame: Bytes| frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let lines: Vec<_> = samples().into_iter().map(hex).collect();
    let recorded: Vec<_> = include_str!("version-1.hex").lines().collect();
    // Another LZ4 encoder may write other bytes for the last two frames.
    assert_eq!(lines[..lines.len() - 2], recorded[..lines.len() - 2]);
    let digits = recorded.concat();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    let bytes: Vec<_> = (0..digits.len()).step_by(2).map(byte).collect();
    assert_eq!(decode(&bytes), lines.len());
}

#[test]
fn watermark_messages_are_unchanged() {
    let decode = |body: &'static [u8]| Message::decode(body.into()).unwrap();
    let request = Topics { names: vec!["a".into(), "b".into()] };
    assert_eq!(decode(b"\x72\x06\x0a\x01a\x0a\x01b"), Message::ListWatermarks(request));

    let result = |body| match decode(body) {
        Message::Watermark(watermark) => watermark.into_result(),
        other => panic!("{other:?}"),
    };
    assert_eq!(result(b"\x7a\x04\x12\x02no"), Err("no".into()));
    let received =
        result(b"\x7a\x1f\x0a\x0f\x0a\x0bincarnation\x10\x03\x0a\x0c\x0a\x08revision\x10\x01");
    assert_eq!(received.map(|it| (it.incarnation, it.revision)), Ok((3, 1)));
}

#[test]
fn compressed_frame_cannot_expand_beyond_its_header_or_the_limit() {
    let entry = Prepared { head: Bytes::new(), payload: vec![0; 1 << 20].into(), checksum: 0 };
    let entries = [Outgoing { previous: None, position: position(1, 1), entry }];
    let mut frame = encode_entries(&entries, Encoding::Lz4).to_vec();
    assert!(frame.len() < 10_000);
    let error = next_frame(&mut &frame[..]).unwrap_err().to_string();
    assert!(error.contains("exceeds the limit of 65536"), "{error}");
    frame[5..9].copy_from_slice(&60_000u32.to_be_bytes());
    assert!(next_frame(&mut &frame[..]).unwrap_err().to_string().contains("invalid LZ4"));
}

#[test]
fn packed_frame_adds_little_to_its_payloads_and_is_refused_with_a_wrong_length() {
    let entry = |index: u64| {
        let message = crate::message::Message::new(vec![7; 100], 1_800_000_000_000 + index / 9);
        let frame = crate::message::Frame::parse(message.encode("producer", index)).unwrap();
        let (previous, position) = (Some(position(5, index)), position(5, index + 1));
        let spliced =
            crate::message::Splicer::new("west").splice(&frame.facts().unwrap(), position);
        Outgoing { previous, position, entry: Prepared::new(spliced) }
    };
    let entries = Vec::from_iter((0..200).map(entry));
    let mut frame = encode_entries(&entries, Encoding::Packed).to_vec();
    assert!(frame.len() < 200 * 140, "{}", frame.len());
    for length in [0, 19_999, 20_001, u32::MAX] {
        frame[HEADER_BYTES..][..4].copy_from_slice(&length.to_be_bytes());
        assert!(next_frame(&mut &frame[..]).is_err(), "{length}");
    }
}

#[test]
fn listener_of_an_earlier_release_gets_no_packed_frame() {
    let Ok(Frame::Message(Message::Welcome(mut welcome))) = next_frame(&mut &samples()[1][..])
    else {
        panic!("the second sample is a welcome");
    };
    assert_eq!(Encoding::negotiate(Compression::None, &welcome), Encoding::Plain);
    welcome.unpacks_entries = true;
    assert_eq!(Encoding::negotiate(Compression::None, &welcome), Encoding::Packed);
}

#[test]
fn receipts_and_rejections_round_trip() {
    let at = position(u64::MAX, 2);
    let refused = Receipt::Refused(at, Refusal { message: "no".into() });
    let receipts = [Receipt::Published(at), Receipt::Duplicate(at), Receipt::Gap(at), refused];
    assert_eq!(Receipts::new(&receipts).into_receipts().unwrap(), receipts);

    let asked = opening();
    assert_eq!(Open::new(&asked).into_opening("west"), asked);
    for error in [
        OpenError::Terminated("ended".into()),
        OpenError::LaterOwner { asked: asked.session, newest: SessionId { owner: 0, counter: 9 } },
        OpenError::LaterIncarnation {
            asked: asked.incarnation,
            newest: Incarnation(8),
            watermark: Some(Published { incarnation: 7, position: at }),
        },
        OpenError::LaterRevision {
            asked: asked.revision,
            newest: Revision(6),
            watermark: Some(at),
        },
    ] {
        let Message::Rejection(rejection) = error.clone().into() else { panic!("{error}") };
        assert_eq!(rejection.into_error(&asked), error);
    }
}

#[test]
fn longest_receipts_fit_a_message() {
    let refusal = Refusal { message: "\u{10ffff}".repeat(5000).into() };
    let receipt = Receipt::Refused(position(u64::MAX, u64::MAX), refusal);
    let message = Message::Receipts(Receipts::new(&vec![receipt; Receipts::COUNT_MAX]));
    assert!(message.encoded_len() <= RESPONSE_BYTES_MAX as usize);
}

#[test]
fn newest_common_version_is_chosen() {
    let negotiate = |version_min, version_max| {
        Hello { version_min, version_max, ..Hello::default() }.negotiate((3, 5))
    };
    assert_eq!([negotiate(1, 3), negotiate(1, 4), negotiate(5, 9)], [Ok(3), Ok(4), Ok(5)]);
    for refused in [negotiate(1, 2), negotiate(6, 7), negotiate(5, 4)] {
        assert!(refused.unwrap_err().contains("the listener 3 to 5; upgrade"));
    }
}
