//! Asks the admin API about the entries that a reader has not received.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use georepl_cursor::{Place, Position};
use georepl_storage::LedgerId;
use hyper::{Method, StatusCode};
use serde_json::Value;
use tokio::time::timeout;

use super::PulsarSource;
use super::error::CursorError;
use super::machine::{Inspection, Machine};
use crate::pulsar::client::admin::{AdminError, Filtered, Reply, topic_resource};
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::ledgers::Ledgers;
use crate::pulsar::read::subscription::READER;

/// The entries of one topic that are inspected concurrently.
const BATCH: usize = 16;
/// For some entries the broker never responds.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The machine asks several times about an undecided entry, and each inspection may time out.
const UNDECIDED_INSPECTIONS: u8 = 2;

/// It follows the release's name.
pub(super) const UNSEEN_FILTERS: &str = "does not report whether an entry filter withholds compacted \
    messages; if entryFilterNames is empty, add accept-filtered=true to the source's address";

/// What is stored at a position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// A marker, or an aborted message.
    Withheld,
    /// The broker does not say whether it is aborted. An old one never does, and a newer one fails to
    /// show a compressed chunk or a message with large properties.
    Undecided,
    Message,
    /// With the broker's error.
    Unreadable(String),
}

impl Content {
    pub(crate) fn resource(at: Position) -> String {
        format!("ledger/{}/entry/{}", at.ledger.get(), at.entry.get())
    }

    /// From the response for [`Content::resource`].
    pub(crate) fn of(reply: Reply) -> Result<Self, AdminError> {
        let has = |name| reply.headers.contains_key(name);
        let aborted = reply.headers.get("x-pulsar-txn-aborted");
        if has("x-pulsar-marker-type") || aborted.is_some_and(|value| value == "true") {
            return Ok(Self::Withheld);
        }
        let is_transactional = aborted.is_none() && has("x-pulsar-txnid-most-bits");
        let status = reply.status;
        match reply.ok() {
            Ok(_) => Ok(if is_transactional { Self::Undecided } else { Self::Message }),
            // The reason of a failed read names the storage's exception.
            Err(error)
                if status == StatusCode::INTERNAL_SERVER_ERROR
                    && !error.says(Phrase::StorageException) =>
            {
                Ok(Self::Undecided)
            }
            Err(error)
                if matches!(status, StatusCode::NOT_FOUND | StatusCode::INTERNAL_SERVER_ERROR) =>
            {
                Ok(Self::Unreadable(error.to_string()))
            }
            Err(error) => Err(error),
        }
    }
}

/// The inspections of one cursor.
#[derive(Default)]
pub(super) struct Holes {
    /// The entries that were inspected before the machine asked.
    ahead: BTreeMap<Position, Content>,
    /// How often the inspections of an entry were undecided.
    undecided: BTreeMap<Position, u8>,
    /// The entry that the machine has asked about last.
    pub(super) last: Option<(Position, Content)>,
}

impl Holes {
    pub(super) async fn inspect<E>(
        &mut self,
        (source, topic): (&PulsarSource, &str),
        machine: &Machine<E>,
        entry: Position,
    ) -> Result<Inspection, CursorError> {
        let content = match self.ahead.remove(&entry) {
            Some(content) => content,
            None if self.undecided.get(&entry) >= Some(&UNDECIDED_INSPECTIONS) => {
                source.undecided(topic).await?
            }
            None => {
                let later = machine.holes().filter(|it| *it > entry).take(BATCH - 1);
                let mut entries = Vec::from_iter([entry].into_iter().chain(later));
                // No entry follows an aborted transaction at the topic's end.
                let continues = |(last, content): &(Position, Content)| {
                    Place::after(*last) == Place::before(entry) && *content != Content::Message
                };
                if self.undecided.contains_key(&entry) {
                    entries = self.undecided.range(entry..).map(|it| *it.0).collect();
                } else if entries.len() == 1 && self.last.as_ref().is_some_and(continues) {
                    let next = |at: &Position| machine.ledgers().next(Place::after(*at));
                    entries = std::iter::successors(Some(entry), next).take(BATCH).collect();
                }
                let contents = entries.iter().map(|at| source.content(topic, *at));
                self.ahead = entries.iter().copied().zip(try_join_all(contents).await?).collect();
                self.undecided.retain(|at, _| self.ahead.get(at) == Some(&Content::Undecided));
                for (at, _) in self.ahead.iter().filter(|it| *it.1 == Content::Undecided) {
                    let count = self.undecided.entry(*at).or_default();
                    *count = count.saturating_add(1);
                }
                self.ahead.remove(&entry).expect("it was the first")
            }
        };
        Ok(match self.last.insert((entry, content)).1 {
            Content::Withheld => Inspection::Withheld,
            Content::Message if !source.cluster.options.accept_filtered => Inspection::Deliverable,
            Content::Message | Content::Undecided => Inspection::Excusable,
            Content::Unreadable(_) => {
                // Usually the whole ledger is lost.
                let next_ledger = Place { entries: 0, ledger: LedgerId(entry.ledger.get() + 1) };
                let end = machine.ledgers().end_before(next_ledger).and_then(Place::entry_before);
                let last = end.map_or(entry, |last| last.max(entry));
                let is_lost = matches!(source.content(topic, last).await?, Content::Unreadable(_));
                Inspection::Unreadable(if is_lost { last } else { entry })
            }
        })
    }
}

impl PulsarSource {
    /// The entries after `visible` that a reader does not get yet, because of an open transaction or
    /// an entry filter. The count includes the markers after the first of them.
    #[doc(hidden)]
    pub async fn hidden(
        &self,
        topic: &str,
        ledgers: &Ledgers,
        mut visible: Place,
    ) -> Result<u64, CursorError> {
        while let Some(entry) = ledgers.next(visible)
            && self.content(topic, entry).await? == Content::Withheld
        {
            visible = Place::after(entry);
        }
        Ok(ledgers.count(visible, ledgers.end()))
    }

    async fn content(&self, topic: &str, at: Position) -> Result<Content, CursorError> {
        let path = topic_resource(topic, &Content::resource(at))?;
        let request = async || {
            // The timeout excludes the wait for a permit.
            let (admin, _turn) = (self.cluster.admin(), self.requests.acquire().await);
            let reply =
                timeout(INSPECTION_TIMEOUT, admin.request(Method::GET, &path, &Value::Null)).await;
            Ok(reply.map_err(|_| CursorError::Unavailable(format!("{path} has timed out")))??)
        };
        let mut reply = request().await;
        if matches!(reply, Err(CursorError::Unavailable(_))) {
            reply = request().await;
        }
        let content = match reply {
            Err(CursorError::Unavailable(_)) => Content::Undecided,
            reply => Content::of(reply?)?,
        };
        if content == Content::Undecided { self.undecided(topic).await } else { Ok(content) }
    }

    /// An undecided entry counts as a message if an entry filter has withheld any, or if the broker
    /// has no transactions to abort. The requests also fail if the admin API is down.
    async fn undecided(&self, topic: &str) -> Result<Content, CursorError> {
        let may_be_aborted =
            self.filtering(topic, READER).await?.is_some_and(|it| !it.has_withheld())
                && self.cluster.admin().may_have_transactions(topic).await?;
        Ok(if may_be_aborted { Content::Undecided } else { Content::Message })
    }

    /// What the entry filters have done for the subscriptions whose names contain `reader`.
    /// `None` if that is unknown.
    pub(super) async fn filtering(
        &self,
        topic: &str,
        reader: &str,
    ) -> Result<Option<Filtered>, CursorError> {
        let mut readers = self.admin().stats(topic).await?.subscriptions;
        readers.retain(|name, _| name.contains(reader));
        let mut total = Filtered::default();
        for stats in readers.values() {
            let Some(filtered) = self.admin().filtered(stats).await? else { return Ok(None) };
            total.examined += filtered.examined;
            total.rejected += filtered.rejected;
            total.rescheduled += filtered.rescheduled;
        }
        Ok(Some(total))
    }
}
