//! Protocol 3: a protobuf message per frame.
//!
//! Messages are taken apart by declaration and put together by hand: byte for byte as the Java client of release 4.18
//! does (which sends `flag`, field 100, first), and without a copy of a long payload.

mod fields;
mod messages;

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use self::fields::{Fields, Head, take_varint};
use self::messages as proto;
pub(super) use self::messages::AuthMessage as Auth;
use super::frame::Outgoing;
use super::message::{
    Added, AuthMessage, DecodeError, Durability, Found, Operation, Priority, Request, RequestFrame,
    ResponseBody, ResponseFrame, entry_id, ledger_id, master_key, sent, sent_or_none,
    some_entry_id, unsigned,
};
use super::status::Protocol;
use crate::entry::{Entry, MasterKey};
use crate::id::{EntryId, LedgerId};
use crate::transport::AddKind;

const FENCE: i32 = 1;
const WAIT: i32 = 2;
const RECOVERY: i32 = 1;
const DEFERRED_SYNC: i32 = 1;
const PRIORITY_HIGH: u32 = 100;
/// The total and the free space.
const ALL_SPACE: u64 = 3;

/// Operations with their numbers and the fields of their messages.
const OPERATIONS: [(Operation, u32, u32); 9] = [
    (Operation::Read, 1, 100),
    (Operation::Add, 2, 101),
    (Operation::Auth, 5, 102),
    (Operation::WriteLac, 6, 103),
    (Operation::ReadLac, 7, 104),
    (Operation::BookieInfo, 8, 105),
    (Operation::StartTls, 9, 106),
    (Operation::Force, 10, 107),
    (Operation::ListEntries, 11, 108),
];
/// The number without a message: batch reads exist in v2 only.
const BATCH_READ: u32 = 12;

#[inline(always)]
fn number_and_field(operation: Operation) -> (u32, Option<u32>) {
    match operation {
        Operation::BatchRead => (BATCH_READ, None),
        Operation::Other(number) => (number, None),
        known => {
            let row = OPERATIONS.iter().find(|row| row.0 == known);
            let (_, number, field) = row.expect("every operation with a message has its row");
            (*number, Some(*field))
        }
    }
}

fn operation(number: u32) -> Operation {
    let row = OPERATIONS.iter().find(|row| row.1 == number);
    match row {
        Some(row) => row.0,
        None if number == BATCH_READ => Operation::BatchRead,
        None => Operation::Other(number),
    }
}

/// Puts a request behind what is in `out`.
pub fn encode_request(frame: &RequestFrame, out: &mut Outgoing) {
    let head = request_head(frame.request.operation(), frame.transaction, frame.priority);
    head.put(out, |fields| request_fields(fields, &frame.request));
}

/// As [`encode_request`], of an entry that stays where it is.
pub(super) fn encode_add(
    transaction: u64,
    priority: Priority,
    entry: &Entry,
    key: &MasterKey,
    kind: AddKind,
    out: &mut Outgoing,
) {
    let head = request_head(Operation::Add, transaction, priority);
    head.put(
        out,
        #[inline(always)]
        |fields| add(fields, entry, key, kind),
    );
}

/// As [`encode_request`], of a read without a fence.
pub(super) fn encode_read(transaction: u64, ledger: LedgerId, entry: EntryId, out: &mut Outgoing) {
    request_head(Operation::Read, transaction, Priority::Normal).put(
        out,
        #[inline(always)]
        |fields| read(fields, ledger, sent(entry.get()), None),
    );
}

#[inline(always)]
fn request_head(operation: Operation, transaction: u64, priority: Priority) -> Head {
    let (operation, own) = number_and_field(operation);
    let priority = (priority == Priority::High).then_some(PRIORITY_HIGH);
    Head { operation, transaction, priority, status: None, own }
}

fn request_fields(fields: &mut Fields<'_>, request: &Request) {
    match request {
        Request::Add { entry, key, kind, durability } => {
            add(fields, entry, key, *kind);
            if *durability == Durability::Deferred {
                fields.int(5, DEFERRED_SYNC.into());
            }
        }
        Request::Read { ledger, entry, fence } => {
            read(fields, *ledger, sent(entry.get()), fence.as_ref());
        }
        Request::ReadLast { ledger, fence } => {
            read(fields, *ledger, sent_or_none(None), fence.as_ref());
        }
        Request::WaitLac { ledger, beyond, within } => {
            fields.int(100, WAIT.into());
            fields.int(1, sent(ledger.get()));
            fields.int(2, sent_or_none(None));
            fields.int(4, sent_or_none(*beyond));
            fields.int(5, i64::try_from(within.as_millis()).unwrap_or(i64::MAX));
        }
        Request::ReadLac { ledger }
        | Request::Force { ledger }
        | Request::ListEntries { ledger } => fields.int(1, sent(ledger.get())),
        Request::WriteLac { ledger, lac, key, body } => {
            fields.int(1, sent(ledger.get()));
            fields.int(2, sent(lac.get()));
            fields.bytes(3, key.as_bytes());
            fields.bytes(4, body);
        }
        Request::BookieInfo => fields.uint(1, ALL_SPACE),
        Request::Auth(message) => auth(fields, message),
        Request::StartTls | Request::BatchRead { .. } | Request::Other { .. } => {}
    }
}

/// Puts an answer behind what is in `out`.
pub fn encode_response(frame: &ResponseFrame, out: &mut Outgoing) {
    let status = Protocol::V3.code(frame.status);
    let (operation, own) = number_and_field(frame.operation);
    let own = own.filter(|_| !matches!(frame.body, ResponseBody::None));
    let transaction = frame.transaction;
    let head = Head { operation, transaction, priority: None, status: Some(status), own };
    head.put(out, |fields| response_fields(fields, status.into(), &frame.body));
}

fn response_fields(fields: &mut Fields<'_>, code: i64, body: &ResponseBody) {
    match body {
        ResponseBody::None | ResponseBody::BatchRead { .. } | ResponseBody::StartTls => {}
        ResponseBody::Add { ledger, entry } => {
            fields.int(1, code);
            fields.int(2, sent(ledger.get()));
            fields.int(3, sent(entry.get()));
        }
        ResponseBody::Read { ledger, entry, bytes, lac, lac_since_ms } => {
            fields.int(1, code);
            fields.int(2, sent(ledger.get()));
            fields.int(3, sent_or_none(*entry));
            if let Some(bytes) = bytes {
                fields.body(4, &[], bytes);
            }
            if let Some(lac) = lac {
                fields.int(5, sent(lac.get()));
            }
            if let Some(since) = lac_since_ms {
                fields.int(6, *since);
            }
        }
        ResponseBody::ReadLac { ledger, explicit, last } => {
            fields.int(1, code);
            fields.int(2, sent(ledger.get()));
            if let Some(explicit) = explicit {
                fields.bytes(3, explicit);
            }
            if let Some(last) = last {
                fields.body(4, &[], last);
            }
        }
        ResponseBody::WriteLac { ledger } | ResponseBody::Force { ledger } => {
            fields.int(1, code);
            fields.int(2, sent(ledger.get()));
        }
        ResponseBody::BookieInfo { total_bytes, free_bytes } => {
            fields.int(1, code);
            if let Some(total) = total_bytes {
                fields.int(2, *total);
            }
            if let Some(free) = free_bytes {
                fields.int(3, *free);
            }
        }
        ResponseBody::ListEntries { ledger, availability } => {
            fields.int(1, code);
            fields.int(2, sent(ledger.get()));
            if let Some(availability) = availability {
                fields.bytes(3, availability);
            }
        }
        ResponseBody::Auth(message) => auth(fields, message),
    }
}

#[inline(always)]
fn add(fields: &mut Fields<'_>, entry: &Entry, key: &MasterKey, kind: AddKind) {
    if kind == AddKind::Recovery {
        fields.int(100, RECOVERY.into());
    }
    fields.int(1, sent(entry.ledger().get()));
    fields.int(2, sent(entry.entry().get()));
    fields.bytes(3, key.as_bytes());
    fields.body(4, entry.head(), entry.body());
}

#[inline(always)]
fn read(fields: &mut Fields<'_>, ledger: LedgerId, entry: i64, fence: Option<&MasterKey>) {
    if fence.is_some() {
        fields.int(100, FENCE.into());
    }
    fields.int(1, sent(ledger.get()));
    fields.int(2, entry);
    if let Some(key) = fence {
        fields.bytes(3, key.as_bytes());
    }
}

fn auth(fields: &mut Fields<'_>, message: &AuthMessage) {
    fields.bytes(1, message.plugin.as_bytes());
    fields.bytes(2, &message.payload);
}

/// Takes a request apart.
///
/// # Errors
/// [`DecodeError`]. Operations and fields that are not known are no error.
pub fn decode_request(frame: Bytes) -> Result<RequestFrame, DecodeError> {
    let message =
        proto::Request::decode(frame).map_err(|error| DecodeError::Malformed(error.to_string()))?;
    let header = message.header.ok_or(DecodeError::Missing("header"))?;
    let request = match operation(header.operation) {
        Operation::Read => read_request(message.read.ok_or(DecodeError::Missing("read request"))?)?,
        Operation::Add => add_request(message.add.ok_or(DecodeError::Missing("add request"))?)?,
        Operation::Auth => {
            Request::Auth(message.auth.ok_or(DecodeError::Missing("auth request"))?.into())
        }
        Operation::WriteLac => {
            let write = message.write_lac.ok_or(DecodeError::Missing("LAC to write"))?;
            Request::WriteLac {
                ledger: ledger_id(write.ledger)?,
                lac: some_entry_id(write.lac)?,
                key: master_key(&write.key)?,
                body: write.body,
            }
        }
        Operation::ReadLac => Request::ReadLac { ledger: of_ledger(message.read_lac)? },
        Operation::Force => Request::Force { ledger: of_ledger(message.force)? },
        Operation::ListEntries => Request::ListEntries { ledger: of_ledger(message.list_entries)? },
        Operation::BookieInfo => Request::BookieInfo,
        Operation::StartTls => Request::StartTls,
        Operation::BatchRead | Operation::Other(_) => {
            Request::Other { operation: header.operation }
        }
    };
    let priority = match header.priority {
        None | Some(0) => Priority::Normal,
        Some(_) => Priority::High,
    };
    Ok(RequestFrame { transaction: header.transaction, priority, request })
}

fn of_ledger(message: Option<proto::OfLedger>) -> Result<LedgerId, DecodeError> {
    ledger_id(message.ok_or(DecodeError::Missing("ledger"))?.ledger)
}

fn read_request(read: proto::ReadRequest) -> Result<Request, DecodeError> {
    let ledger = ledger_id(read.ledger)?;
    if read.flag == Some(WAIT) {
        let millis = unsigned("long poll timeout", read.wait_ms.unwrap_or(0))?;
        let beyond = entry_id(read.previous_lac.unwrap_or(-1))?;
        return Ok(Request::WaitLac { ledger, beyond, within: Duration::from_millis(millis) });
    }
    let fence = match read.flag {
        Some(FENCE) => {
            Some(master_key(&read.key.ok_or(DecodeError::Missing("key of a fencing read"))?)?)
        }
        _ => None,
    };
    Ok(match entry_id(read.entry)? {
        Some(entry) => Request::Read { ledger, entry, fence },
        None => Request::ReadLast { ledger, fence },
    })
}

fn add_request(add: proto::AddRequest) -> Result<Request, DecodeError> {
    let entry = Entry::from_bytes(add.body)?;
    if (entry.ledger(), entry.entry()) != (ledger_id(add.ledger)?, some_entry_id(add.entry)?) {
        return Err(DecodeError::OtherEntry);
    }
    Ok(Request::Add {
        entry,
        key: master_key(&add.key)?,
        kind: if add.flag == Some(RECOVERY) { AddKind::Recovery } else { AddKind::Normal },
        durability: match add.write_flags {
            Some(flags) if flags & DEFERRED_SYNC != 0 => Durability::Deferred,
            _ => Durability::Synced,
        },
    })
}

/// See [`Protocol::added`].
#[inline(always)]
pub(super) fn added(frame: &[u8]) -> Option<Added> {
    let (transaction, ledger, entry, rest) = success(Operation::Add, frame)?;
    rest.is_empty().then_some(Added { transaction, ledger, entry })
}

/// See [`Protocol::found`].
#[inline(always)]
pub(super) fn found(frame: &Bytes) -> Option<Found> {
    // 4 body, 5 LAC
    let (transaction, ledger, entry, rest) = success(Operation::Read, frame)?;
    let (length, rest) = take_varint(rest.strip_prefix(&[0x22])?)?;
    let (body, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    let lac = match rest {
        [] | [0x28, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1] => None,
        [0x28, lac @ ..] => Some(EntryId(whole_varint(lac)?)),
        _ => return None,
    };
    Some(Found { transaction, ledger, entry, bytes: frame.slice_ref(body), lac })
}

/// What the successes of an add and of a read begin with, and the fields that follow in the operation's own message.
#[inline(always)]
fn success(operation: Operation, frame: &[u8]) -> Option<(u64, LedgerId, EntryId, &[u8])> {
    let (number, field) = number_and_field(operation);
    // 1 header { 1 version = 3, 2 operation, 3 transaction }
    let [0x0a, header_bytes, rest @ ..] = frame else { return None };
    let (header, rest) = rest.split_at_checked((*header_bytes).into())?;
    let transaction = whole_varint(header.strip_prefix(&[0x08, 3, 0x10, number as u8, 0x18])?)?;
    // 2 status = 0, own { 1 status = 0, 2 ledger, 3 entry }
    let key = field? << 3 | 2;
    let (own_bytes, own) =
        take_varint(rest.strip_prefix(&[0x10, 0, key as u8 | 0x80, (key >> 7) as u8])?)?;
    let (ledger, rest) = take_varint(own.strip_prefix(&[0x08, 0, 0x10])?)?;
    let (entry, rest) = take_varint(rest.strip_prefix(&[0x18])?)?;
    (own.len() as u64 == own_bytes).then_some((transaction, LedgerId(ledger), EntryId(entry), rest))
}

#[inline(always)]
fn whole_varint(bytes: &[u8]) -> Option<u64> {
    take_varint(bytes).and_then(|(value, rest)| rest.is_empty().then_some(value))
}

/// Decodes the header at the start of a response. Status and body are not read.
pub(super) fn decode_response_header(head: &[u8]) -> Option<ResponseFrame> {
    let header = proto::Header::decode_length_delimited(head.strip_prefix(&[0x0a])?).ok()?;
    let (transaction, operation) = (header.transaction, operation(header.operation));
    Some(ResponseFrame { transaction, operation, status: Ok(()), body: ResponseBody::None })
}

/// Takes an answer apart. Its status is that of the request as a whole, or, if that was carried out, that of the
/// operation.
///
/// # Errors
/// [`DecodeError`]. Operations, codes and fields that are not known are no error.
pub fn decode_response(frame: Bytes) -> Result<ResponseFrame, DecodeError> {
    let message = proto::Response::decode(frame)
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    let header = message.header.ok_or(DecodeError::Missing("header"))?;
    let outer = message.status.ok_or(DecodeError::Missing("status"))?;
    let operation = operation(header.operation);
    let (inner, body) = match operation {
        Operation::Read => optional(message.read, read_response)?,
        Operation::Add => optional(message.add, |add| {
            let (ledger, entry) = (ledger_id(add.ledger)?, some_entry_id(add.entry)?);
            Ok((add.status, ResponseBody::Add { ledger, entry }))
        })?,
        Operation::WriteLac => optional(message.write_lac, |done| {
            Ok((done.status, ResponseBody::WriteLac { ledger: ledger_id(done.ledger)? }))
        })?,
        Operation::Force => optional(message.force, |done| {
            Ok((done.status, ResponseBody::Force { ledger: ledger_id(done.ledger)? }))
        })?,
        Operation::ReadLac => optional(message.read_lac, |lac| {
            let (ledger, explicit, last) = (ledger_id(lac.ledger)?, lac.explicit, lac.last);
            Ok((lac.status, ResponseBody::ReadLac { ledger, explicit, last }))
        })?,
        Operation::BookieInfo => optional(message.bookie_info, |info| {
            let (total_bytes, free_bytes) = (info.total, info.free);
            Ok((info.status, ResponseBody::BookieInfo { total_bytes, free_bytes }))
        })?,
        Operation::ListEntries => optional(message.list_entries, |list| {
            let (ledger, availability) = (ledger_id(list.ledger)?, list.availability);
            Ok((list.status, ResponseBody::ListEntries { ledger, availability }))
        })?,
        // These two have no status of their own.
        Operation::Auth => {
            optional(message.auth, |auth| Ok((Some(outer), ResponseBody::Auth(auth.into()))))?
        }
        Operation::StartTls => {
            optional(message.start_tls, |_| Ok((Some(outer), ResponseBody::StartTls)))?
        }
        Operation::BatchRead | Operation::Other(_) => (None, ResponseBody::None),
    };
    let status = match (Protocol::V3.status(outer), &body, inner) {
        (Err(refused), ..) => Err(refused),
        (Ok(()), ResponseBody::None, _) => Ok(()),
        (Ok(()), _, inner) => {
            Protocol::V3.status(inner.ok_or(DecodeError::Missing("status of the operation"))?)
        }
    };
    Ok(ResponseFrame { transaction: header.transaction, operation, status, body })
}

/// The status and body of an operation's own message, if it is there.
fn optional<M>(
    message: Option<M>,
    take: impl FnOnce(M) -> Result<(Option<i32>, ResponseBody), DecodeError>,
) -> Result<(Option<i32>, ResponseBody), DecodeError> {
    message.map_or(Ok((None, ResponseBody::None)), take)
}

fn read_response(read: proto::ReadResponse) -> Result<(Option<i32>, ResponseBody), DecodeError> {
    let body = ResponseBody::Read {
        ledger: ledger_id(read.ledger)?,
        entry: entry_id(read.entry)?,
        bytes: read.body,
        lac: entry_id(read.max_lac.unwrap_or(-1))?,
        lac_since_ms: read.lac_since_ms,
    };
    Ok((read.status, body))
}

impl From<Auth> for AuthMessage {
    fn from(message: Auth) -> Self {
        Self { plugin: message.plugin, payload: message.payload }
    }
}

impl From<&AuthMessage> for Auth {
    fn from(message: &AuthMessage) -> Self {
        Self { plugin: message.plugin.clone(), payload: message.payload.clone() }
    }
}
