//! Publishes and reads messages as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use georepl::cursor::{Entry, Position, ReadLimits, StartAt};
use georepl::replicator::message::{Frame, Message};
use georepl::replicator::{EmbeddedTopics, PublishError};
use georepl::storage::net::Ticket;
use georepl::{Admin, Error, TopicReader};
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::sync::OwnedSemaphorePermit;

use super::error::{ApiError, Result};
use super::state::{App, TopicPath};
use super::upload;

const PRODUCER: &str = "georepl-http";
/// The messages of one publish request, and the entries of one read.
const BATCH_MAX: u32 = 10_000;
const READ_ENTRIES_DEFAULT: u32 = 100;
/// A read returns at least one entry, whatever its size.
const READ_BYTES: u64 = 4 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Incoming {
    payload: Option<String>,
    payload_base64: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    properties: Option<BTreeMap<String, String>>,
    event_time: Option<u64>,
}

/// An array of messages, which is refused as soon as it is too long.
struct Batch(Vec<Incoming>);

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_seq(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Batch {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of messages")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> std::result::Result<Self, A::Error> {
        while let Some(message) = items.next_element()? {
            if self.0.len() == BATCH_MAX as usize {
                return Err(A::Error::custom(format_args!(
                    "send 1 to {BATCH_MAX} messages, and not more"
                )));
            }
            self.0.push(message);
        }
        Ok(self)
    }
}

#[derive(Default, Serialize)]
struct Outgoing {
    position: String,
    #[serde(flatten)]
    content: BTreeMap<String, serde_json::Value>,
}

#[derive(Serialize)]
pub(super) struct Published {
    topic: String,
    positions: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadQuery {
    from: Option<String>,
    limit: Option<u32>,
    wait: Option<String>,
}

#[derive(Default, Serialize)]
pub(super) struct Page {
    #[serde(serialize_with = "serialize_messages")]
    messages: Vec<Entry>,
    /// The `from` of the next request.
    next: String,
    /// Retention may have deleted messages at or after the requested position.
    trimmed: bool,
    /// The topic is terminated, and has no further message.
    terminated: bool,
}

pub(super) async fn publish(
    app: App,
    Path(path): Path<TopicPath>,
    Extension(ticket): Extension<Arc<Ticket>>,
    body: Body,
) -> Result<Json<Published>> {
    let (region, name) = (app.admin()?.try_region()?, path.name()?);
    let (body, _reservation) =
        upload::read(&app.publish_buffer, app.settings().body_bytes_max, &ticket, body).await?;
    let frames = parse(&body)?;
    drop(body);
    if region.misplaced().is_some() {
        return Err(ApiError::unavailable(
            "the region's files were moved or removed; restore them",
        ));
    }
    let open = async { region.topic(&name).await.map_err(ApiError::unavailable) };
    let topic = app.on_topic(&name, open).await?;
    let positions = topic.publish_batch(frames).await.map_err(|error| match error {
        PublishError::TooLarge { .. } => ApiError::too_large(error),
        PublishError::Frame { .. } => ApiError::invalid(error),
        PublishError::Append(error) if !error.outcome_known() => {
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "outcome-unknown", error)
        }
        PublishError::Append(error) if topic.ledger().is_terminated() => {
            ApiError::new(StatusCode::CONFLICT, "terminated", error)
        }
        PublishError::Append(error) => ApiError::unavailable(error),
    })?;
    Ok(Json(Published {
        topic: name,
        positions: positions.iter().map(Position::to_string).collect(),
    }))
}

/// Encodes a JSON object, or an array of them, as stored messages.
fn parse(body: &[u8]) -> Result<Vec<Bytes>> {
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    if body.starts_with(b"\x1f\x8b") {
        return Err(ApiError::invalid("the body is compressed; send it without gzip"));
    }
    if body.iter().take(4).any(|it| *it == 0) || str::from_utf8(body).is_err() {
        let why = "the body is not UTF-8; convert it, and send binary data as payload_base64";
        return Err(ApiError::invalid(why));
    }
    let messages = match body.trim_ascii_start().first() {
        Some(b'[') => serde_json::from_slice(body).map(|batch: Batch| batch.0),
        _ => serde_json::from_slice(body).map(|message: Incoming| vec![message]),
    };
    let messages = messages.map_err(|error| {
        ApiError::invalid(format!(
            r#"{error}; send a message such as {{"payload": "text"}}, or an array of them"#
        ))
    })?;
    if messages.is_empty() {
        return Err(ApiError::invalid(format!("send 1 to {BATCH_MAX} messages")));
    }
    let encode = |(index, message): (u64, Incoming)| match message.into_message() {
        Ok(message) => Ok(message.encode(PRODUCER, index)),
        Err(why) => Err(ApiError::invalid(format!("message {index}: {why}"))),
    };
    (0..).zip(messages).map(encode).collect()
}

impl Incoming {
    fn into_message(self) -> std::result::Result<Message, String> {
        let bytes = |name, text: Option<String>, base64: Option<String>| match (text, base64) {
            (Some(_), Some(_)) => Err(format!("give {name} or {name}_base64, not both")),
            (None, Some(base64)) => match decode_base64(&base64) {
                Ok(bytes) => Ok(Some(Bytes::from(bytes))),
                Err(error) => Err(format!("{name}_base64 is not base64: {error}")),
            },
            (text, None) => Ok(text.map(Bytes::from)),
        };
        let payload = bytes("payload", self.payload, self.payload_base64)?;
        let mut message = Message::now(payload.ok_or("give payload or payload_base64")?);
        message.key = bytes("key", self.key, self.key_base64)?;
        (message.properties, message.event_time_ms) =
            (self.properties.unwrap_or_default(), self.event_time);
        Ok(message)
    }
}

/// Accepts both alphabets, line breaks and missing padding.
fn decode_base64(text: &str) -> std::result::Result<Vec<u8>, base64::DecodeError> {
    let symbols = text.trim_end().trim_end_matches('=').bytes().filter(|it| !b"\r\n".contains(it));
    STANDARD_NO_PAD.decode(Vec::from_iter(symbols.map(|it| match it {
        b'-' => b'+',
        b'_' => b'/',
        it => it,
    })))
}

pub(super) async fn read(
    app: App,
    Extension(ticket): Extension<Arc<Ticket>>,
    Path(path): Path<TopicPath>,
    Query(query): Query<ReadQuery>,
) -> Result<Response> {
    let from = match query.from.as_deref() {
        None | Some("earliest") => StartAt::Earliest,
        Some("latest") => StartAt::Latest,
        Some(position) => StartAt::Position(position.parse().map_err(|_| {
            ApiError::invalid("from must be earliest, latest, or LEDGER:ENTRY such as 3:17")
        })?),
    };
    let entries = query.limit.unwrap_or(READ_ENTRIES_DEFAULT);
    if !(1..=BATCH_MAX).contains(&entries) {
        return Err(ApiError::invalid(format!("limit must be 1 to {BATCH_MAX}")));
    }
    let wait = query.wait.as_deref().map_or(Ok(Duration::ZERO), humantime::parse_duration);
    let wait = wait.map_err(|_| ApiError::invalid("wait must be a duration such as 20s"))?;
    // An empty page is a better response than a timeout.
    let wait = wait.min(app.settings().request_timeout / 2);
    let give_up = async {
        ticket.set_idle();
        let _ = tokio::time::timeout(wait, app.drain_started()).await;
    };
    let (topic, limits) =
        (path.name()?, ReadLimits { entries, bytes: app.read_budget.read_size(READ_BYTES) });
    let page = app.on_topic(&topic, read_page(app.admin()?, &topic, from, limits, give_up)).await?;
    let json = serde_json::to_vec(&page).map_err(Error::other)?.into_boxed_slice();
    let Some(_reservation) = app.read_budget.try_reserve(json.len()) else {
        return Err(ApiError::unavailable(
            "other readers are using the memory for responses; try again",
        ));
    };
    let body = Bytes::from_owner(Reserved { json, _reservation });
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

/// A response that keeps its share of the budget until the connection has sent it.
struct Reserved {
    json: Box<[u8]>,
    _reservation: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// Unpacks one entry at a time, because its messages take far more memory than their JSON.
fn serialize_messages<S: Serializer>(
    entries: &[Entry],
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    serializer.collect_seq(entries.iter().cloned().flat_map(describe))
}

/// Reads the next entries. If there are none, it waits for them until `give_up` completes.
async fn read_page(
    admin: &Admin,
    topic: &str,
    from: StartAt,
    limits: ReadLimits,
    give_up: impl Future<Output = ()>,
) -> std::result::Result<Page, Error> {
    let mut reader =
        TopicReader::open(admin.try_region()?, topic, from).await?.following().limited();
    let is_empty = reader.backlog() == 0;
    let read = tokio::select! {
        biased;
        read = reader.next(limits) => read?,
        () = give_up, if is_empty => Some(Vec::new()),
    };
    Ok(Page {
        next: match reader.position() {
            StartAt::Position(next) => next.to_string(),
            StartAt::Earliest | StartAt::Latest => "earliest".to_owned(),
        },
        trimmed: reader.take_missed(),
        terminated: read.is_none(),
        messages: read.unwrap_or_default(),
    })
}

/// An entry's messages. An entry that cannot be unpacked is returned as stored, with the reason.
fn describe(entry: Entry) -> Vec<Outgoing> {
    let outgoing = |fields: Vec<(&str, serde_json::Value)>| Outgoing {
        position: entry.position.to_string(),
        content: fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
    };
    let bytes = |[text, base64]: [&'static str; 2], bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(utf8) => (text, utf8.into()),
        Err(_) => (base64, STANDARD.encode(bytes).into()),
    };
    let frame = Frame::parse(entry.payload.clone()).ok();
    let source_position = frame.as_ref().and_then(|it| it.facts().ok()?.source_position());
    let message = |message: Message| {
        let mut fields = vec![
            bytes(["payload", "payload_base64"], &message.payload),
            ("properties", message.properties.into_iter().collect()),
            ("publish_time", message.publish_time_ms.into()),
        ];
        fields.extend(message.key.map(|key| bytes(["key", "key_base64"], &key)));
        fields.extend(message.event_time_ms.map(|time| ("event_time", time.into())));
        fields.extend(message.origin.map(|origin| ("replicated_from", origin.into())));
        fields.extend(source_position.map(|at| ("source_position", at.to_string().into())));
        outgoing(fields)
    };
    match Message::decode(entry.payload.clone()) {
        Ok(messages) => messages.into_iter().map(message).collect(),
        Err(error) => vec![outgoing(vec![
            ("entry_base64", STANDARD.encode(&entry.payload).into()),
            ("error", error.to_string().into()),
        ])],
    }
}
