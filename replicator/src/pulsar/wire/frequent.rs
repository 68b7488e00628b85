//! The two commands that every entry has, by hand. The general codec makes the same of them at several times the cost.

use super::{MessageId, SIZE_BYTES, Send, SendReceipt, size};

impl Send {
    /// The two sizes, the envelope, four numbers and two flags.
    const BYTES_MAX: usize = 2 * SIZE_BYTES + 4 + 4 * 11 + 2 * 2;

    /// Appends all of a packet but its message.
    #[inline(always)]
    pub(super) fn put(&self, message_bytes: usize, out: &mut Vec<u8>) {
        let before = out.len();
        out.extend_from_slice(&[0; Self::BYTES_MAX]);
        let (start, fields) = out[before..].split_at_mut(2 * SIZE_BYTES + 4);
        let mut end = 0;
        let mut put = |field: u8, value: Option<u64>| {
            let Some(mut value) = value else { return };
            fields[end] = field << 3;
            while value >= 0x80 {
                fields[end + 1] = value as u8 | 0x80;
                (end, value) = (end + 1, value >> 7);
            }
            fields[end + 1] = value as u8;
            end += 2;
        };
        put(1, Some(self.producer_id));
        put(2, Some(self.sequence_id));
        put(3, self.num_messages.map(|count| i64::from(count).cast_unsigned()));
        put(6, self.highest_sequence_id);
        put(7, self.is_chunk.map(u64::from));
        put(8, self.marker.map(u64::from));
        let whole = u32::try_from(SIZE_BYTES + 4 + end + message_bytes);
        start[..4]
            .copy_from_slice(&whole.expect("no broker's limit lets so much through").to_be_bytes());
        // The size of the command; 1 type = 6, 6 send
        start[4..].copy_from_slice(&[0, 0, 0, 4 + end as u8, 0x08, 6, 0x32, end as u8]);
        out.truncate(before + 2 * SIZE_BYTES + 4 + end);
    }
}

impl SendReceipt {
    /// The first packet of `bytes` and the rest, if it is the receipt of a stored message as brokers write it.
    #[inline(always)]
    pub fn leading(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (packet, rest) = size(bytes).and_then(|(bytes, rest)| rest.split_at_checked(bytes))?;
        let (_, command) = size(packet).filter(|(bytes, command)| *bytes == command.len())?;
        // 1 type = 7, 7 receipt { 1 producer, 2 sequence, 3 id { 1 ledger, 2 entry }, 4 highest sequence }
        let mut envelope = command.strip_prefix(&[0x08, 7])?;
        let mut own = record(7, &mut envelope)?;
        let (producer_id, sequence_id) = (number(1, &mut own)?, number(2, &mut own)?);
        let mut id = record(3, &mut own)?;
        let (ledger_id, entry_id) = (number(1, &mut id)? as i64, number(2, &mut id)? as i64);
        let highest_sequence_id = Some(number(4, &mut own)?);
        let message_id = Some(MessageId { ledger_id, entry_id });
        let receipt = Self { producer_id, sequence_id, message_id, highest_sequence_id };
        (envelope.is_empty() && own.is_empty() && id.is_empty()).then_some((receipt, rest))
    }
}

/// Takes this field, if it comes next and is a number below 2^63.
#[inline(always)]
fn number(field: u8, bytes: &mut &[u8]) -> Option<u64> {
    let (digits, mut value) = (bytes.strip_prefix(&[field << 3])?, 0);
    for at in 0..9 {
        value |= u64::from(digits.get(at)? & 0x7f) << (7 * at);
        if digits[at] < 0x80 {
            *bytes = &digits[at + 1..];
            return Some(value);
        }
    }
    None
}

/// Takes this field, if it comes next and is a short record.
#[inline(always)]
fn record<'a>(field: u8, bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let [length @ ..0x80, rest @ ..] = bytes.strip_prefix(&[field << 3 | 2])? else { return None };
    *bytes = rest;
    bytes.split_off(..usize::from(*length))
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::super::{Packet, Packets, SHARED_BYTES_MIN, encoded, put};
    use super::*;

    #[test]
    fn sends_are_what_the_general_codec_makes_and_long_payloads_are_not_copied() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let (mut packets, mut expected, mut long) =
                (Packets::default(), BytesMut::new(), Vec::new());
            for _ in 0..rng.usize(..6) {
                let [a, b, c, d, e, f] = [(); 6].map(|()| rng.u64(..).checked_shr(rng.u32(..100)));
                let send = Send {
                    producer_id: a.unwrap_or(0),
                    sequence_id: b.unwrap_or(u64::MAX),
                    num_messages: c.map(|it| it as i32),
                    highest_sequence_id: d,
                    is_chunk: e.map(|it| it % 2 == 0),
                    marker: f.map(|it| it % 2 == 0),
                };
                let bytes = [0, SHARED_BYTES_MIN - 1, SHARED_BYTES_MIN][rng.usize(..3)];
                let payload = Bytes::from(vec![rng.u8(..); bytes]);
                long.extend((bytes == SHARED_BYTES_MIN).then_some(payload.as_ptr()));
                put(&mut expected, send.clone(), &[b"head", &payload]);
                packets.put(&send, b"head", payload);
            }
            let mut pieces = Vec::new();
            packets.gather(&mut pieces);
            assert!(pieces.iter().flat_map(|piece| piece.iter()).eq(&expected));
            assert_eq!(packets.len(), expected.len());
            assert!(pieces.iter().skip(1).step_by(2).map(|piece| piece.as_ptr()).eq(long));
        }
    }

    #[test]
    fn receipts_are_what_the_general_codec_finds_whichever_byte_is_changed() {
        let message_id = Some(MessageId { ledger_id: i64::MAX, entry_id: 300 });
        let receipt = SendReceipt {
            producer_id: 1,
            sequence_id: 1 << 40,
            message_id,
            highest_sequence_id: Some(0),
        };
        let bytes = encoded(receipt.clone()).repeat(2);
        assert_eq!(SendReceipt::leading(&bytes), Some((receipt, &bytes[bytes.len() / 2..])));
        for (at, byte) in (0..bytes.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            for behind in [&bytes[at..], &bytes[at + 1..], &[]] {
                let changed = [&bytes[..at], &[byte], behind].concat();
                let Some((receipt, rest)) = SendReceipt::leading(&changed) else { continue };
                let mut buffer = BytesMut::from(&changed[..]);
                let packet = Packet { command: Some(receipt.into()), message: Bytes::new() };
                assert_eq!((Packet::take(&mut buffer, 100), &buffer[..]), (Ok(Some(packet)), rest));
            }
        }
    }
}
