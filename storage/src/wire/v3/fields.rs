//! Protobuf fields, put together by hand.
//!
//! Everything here is inlined, so that keys are constants and a message is written straight to where it leaves from.

use bytes::Bytes;
use prost::encoding::encoded_len_varint;

use crate::wire::frame::Outgoing;

const VERSION: u64 = 3;
const VARINT: u32 = 0;
const BYTES: u32 = 2;

/// Takes the fields of a message. Its length stands before it, so they are told twice: to be counted, and to be put.
pub(super) struct Fields<'a> {
    out: Option<&'a mut Outgoing>,
    bytes: usize,
}

/// What every message begins with.
pub(super) struct Head {
    pub(super) operation: u32,
    pub(super) transaction: u64,
    pub(super) priority: Option<u32>,
    /// Of an answer.
    pub(super) status: Option<i32>,
    /// The field of the operation's own message, if there is one.
    pub(super) own: Option<u32>,
}

impl Head {
    /// Puts a frame behind what is in `out`: the head, and the operation's own message.
    #[inline(always)]
    pub(super) fn put(&self, out: &mut Outgoing, own: impl Fn(&mut Fields<'_>)) {
        let (mut header, mut inner, mut outer) = (COUNTED, COUNTED, COUNTED);
        self.header(&mut header);
        own(&mut inner);
        self.start(&mut outer, header.bytes, inner.bytes);
        out.begin(outer.bytes + self.own.map_or(0, |_| inner.bytes));
        let mut fields = Fields { out: Some(out), bytes: 0 };
        self.start(&mut fields, header.bytes, inner.bytes);
        if self.own.is_some() {
            own(&mut fields);
        }
    }

    #[inline(always)]
    fn start(&self, fields: &mut Fields<'_>, header_bytes: usize, own_bytes: usize) {
        fields.begin(1, BYTES, header_bytes as u64);
        self.header(fields);
        if let Some(status) = self.status {
            fields.int(2, status.into());
        }
        if let Some(tag) = self.own {
            fields.begin(tag, BYTES, own_bytes as u64);
        }
    }

    #[inline(always)]
    fn header(&self, fields: &mut Fields<'_>) {
        fields.uint(1, VERSION);
        fields.uint(2, self.operation.into());
        fields.uint(3, self.transaction);
        if let Some(priority) = self.priority {
            fields.uint(4, priority.into());
        }
    }
}

const COUNTED: Fields<'_> = Fields { out: None, bytes: 0 };

impl Fields<'_> {
    #[inline(always)]
    pub(super) fn uint(&mut self, tag: u32, value: u64) {
        self.begin(tag, VARINT, value);
    }

    /// A signed number; a negative one has ten bytes.
    #[inline(always)]
    pub(super) fn int(&mut self, tag: u32, value: i64) {
        self.uint(tag, value.cast_unsigned());
    }

    #[inline(always)]
    pub(super) fn bytes(&mut self, tag: u32, bytes: &[u8]) {
        self.begin(tag, BYTES, bytes.len() as u64);
        match &mut self.out {
            Some(out) => out.put(bytes),
            None => self.bytes += bytes.len(),
        }
    }

    /// A field that may be long, in two parts; the second is not copied.
    #[inline(always)]
    pub(super) fn body(&mut self, tag: u32, head: &[u8], payload: &Bytes) {
        self.begin(tag, BYTES, (head.len() + payload.len()) as u64);
        match &mut self.out {
            Some(out) => {
                out.put(head);
                out.put_shared(payload);
            }
            None => self.bytes += head.len() + payload.len(),
        }
    }

    /// The key of a field, and its value or length.
    #[inline(always)]
    fn begin(&mut self, tag: u32, wire: u32, value: u64) {
        let key = u64::from(tag << 3 | wire);
        match &mut self.out {
            Some(out) => out.put_within(
                #[inline(always)]
                |room| {
                    let used = put_varint(room, 0, key);
                    put_varint(room, used, value)
                },
            ),
            None => self.bytes += encoded_len_varint(key) + encoded_len_varint(value),
        }
    }
}

/// Returns where it ends.
#[inline(always)]
const fn put_varint(room: &mut [u8; 16], mut at: usize, mut value: u64) -> usize {
    while value >= 0x80 {
        room[at] = value as u8 | 0x80;
        (at, value) = (at + 1, value >> 7);
    }
    room[at] = value as u8;
    at + 1
}

/// The number below 2^63 that `bytes` begin with, and the rest.
#[inline(always)]
pub(super) fn take_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for at in 0..9 {
        let byte = *bytes.get(at)?;
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Some((value, &bytes[at + 1..]));
        }
    }
    None
}
