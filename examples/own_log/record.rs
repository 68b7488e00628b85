//! The mapping between a [`Message`] and a record of `commitlog`, which has a payload and up to 64 KiB of metadata.

use std::io;

use bytes::{Buf, BufMut};
use commitlog::message::{Message as Record, MessageBuf};
use georepl::Message;

/// The length that stands for a missing field. An empty key is not a missing one.
const MISSING: u32 = u32::MAX;

/// `InvalidData` tells georepl that the log can never store one of the messages.
pub(crate) fn from_messages(messages: &[Message]) -> io::Result<MessageBuf> {
    let (mut records, mut metadata) = (MessageBuf::default(), Vec::new());
    for message in messages {
        metadata.clear();
        metadata.put_u64(message.publish_time_ms);
        put(&mut metadata, message.event_time_ms.map(u64::to_be_bytes));
        put(&mut metadata, message.key.as_ref());
        put(&mut metadata, message.origin.as_ref());
        for (name, value) in &message.properties {
            put(&mut metadata, Some(name));
            put(&mut metadata, Some(value));
        }
        let pushed = records.push_with_metadata(&metadata, &message.payload);
        pushed.map_err(|_| invalid("the key and the properties exceed 64 KiB"))?;
    }
    Ok(records)
}

pub(crate) fn to_message(record: &Record<'_>) -> io::Result<Message> {
    let rest = &mut record.metadata();
    let mut message = Message::new(record.payload().to_vec(), rest.try_get_u64()?);
    message.event_time_ms = take(rest)?.map(|mut time| time.try_get_u64()).transpose()?;
    message.key = take(rest)?.map(|key| key.to_vec().into());
    message.origin = take_text(rest)?;
    while !rest.is_empty() {
        message.properties.extend(take_text(rest)?.zip(take_text(rest)?));
    }
    Ok(message)
}

fn put(metadata: &mut Vec<u8>, field: Option<impl AsRef<[u8]>>) {
    let field = field.as_ref().map(AsRef::as_ref);
    metadata.put_u32(field.map_or(MISSING, |bytes| bytes.len() as u32));
    metadata.put_slice(field.unwrap_or_default());
}

fn take<'a>(rest: &mut &'a [u8]) -> io::Result<Option<&'a [u8]>> {
    match rest.try_get_u32()? {
        MISSING => Ok(None),
        length => {
            rest.split_off(..length as usize).map(Some).ok_or_else(|| invalid("a field is cut"))
        }
    }
}

fn take_text(rest: &mut &[u8]) -> io::Result<Option<String>> {
    take(rest)?.map(|text| String::from_utf8(text.to_vec()).map_err(invalid)).transpose()
}

fn invalid(cause: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.to_string())
}
