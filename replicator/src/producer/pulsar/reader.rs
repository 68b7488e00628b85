//! Reads the stored entries of a topic, and leaves no subscription behind.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use georepl_storage::Mailbox;

use super::connection::{Connection, Heard, READER, Seat};
use super::error::PulsarError;
use super::wire::{self, MessageId};
use crate::message::Frame;

/// The entries of a topic up to where it ended when the reader was made, as they are stored. Markers are not among them.
pub struct Reader {
    seat: Seat,
    mailbox: Arc<Mailbox<Heard>>,
    /// The last entry that was returned.
    at: MessageId,
    end: MessageId,
    /// Messages that the broker may still send. A batch may have more than that.
    permits: i64,
    /// How many are asked for next. Few at first, for who wants few.
    ahead: i64,
}

impl Reader {
    /// Begins behind `after`.
    pub(super) async fn open(
        connection: &Arc<Connection>,
        topic: &str,
        after: MessageId,
    ) -> Result<Self, PulsarError> {
        let mailbox = Arc::new(Mailbox::new());
        let seat = connection.seat(mailbox.clone(), READER);
        let consumer_id = seat.id;
        let subscribe = wire::Subscribe {
            topic: topic.into(),
            subscription: format!("georepl-reader-{:016x}", fastrand::u64(..)),
            sub_type: EXCLUSIVE,
            consumer_id,
            request_id: seat.id,
            durable: Some(false),
            start_message_id: Some(after),
            force_topic_creation: Some(false),
        };
        let wire::Success { .. } = seat.take(subscribe).await?;
        let wire::GetLastMessageIdResponse { last_message_id: end, .. } =
            connection.ask(|request_id| wire::GetLastMessageId { consumer_id, request_id }).await?;
        Ok(Self { seat, mailbox, at: after, end, permits: 0, ahead: AHEAD_FIRST })
    }

    /// The topic's last entry, or a place before all that will come.
    pub(super) fn end(&self) -> MessageId {
        self.end
    }

    /// The next entries, and where each is stored; none at the end. Cancel-safe.
    ///
    /// # Errors
    /// [`PulsarError`], if the connection ends, the broker is silent or gives the topic up. Make another reader then.
    pub async fn read(&mut self) -> Result<Vec<(MessageId, Bytes)>, PulsarError> {
        let (mut entries, mut news) = (Vec::new(), Vec::new());
        let connection = self.seat.connection.clone();
        let address = &connection.route().address;
        while entries.is_empty() && self.end.is_entry() && self.at < self.end {
            self.ask_for_more();
            let heard = async { Ok(self.mailbox.recv_into(&mut news).await) };
            connection.config().in_time(address, heard).await?.expect("nobody closes it");
            for heard in news.drain(..) {
                match heard {
                    Heard::Message(id, entry) => entries.extend(self.take(id, entry)),
                    Heard::Ended(error) => return Err(*error),
                    Heard::Other(_) | Heard::Receipt(_) => {
                        return Err(PulsarError::link(address, "it has closed the reader"));
                    }
                }
            }
        }
        Ok(entries)
    }

    fn take(&mut self, id: MessageId, entry: Bytes) -> Option<(MessageId, Bytes)> {
        let messages = Frame::parse(entry.clone()).and_then(|frame| Ok(frame.facts()?.messages()));
        let messages = i64::from(messages.unwrap_or(1));
        self.permits -= messages;
        let is_wanted = self.at < id && id <= self.end;
        self.at = self.at.max(id);
        // So that what waits in the mailbox is bounded in bytes too.
        self.ahead = self.ahead.min(1 + AHEAD_BYTES * messages / (1 + entry.len() as i64));
        is_wanted.then_some((id, entry))
    }

    fn ask_for_more(&mut self) {
        if self.permits <= self.ahead / 2 {
            let more = u32::try_from(self.ahead - self.permits).unwrap_or(u32::MAX);
            self.seat
                .connection
                .tell(wire::Flow { consumer_id: self.seat.id, message_permits: more });
            self.permits += i64::from(more);
            self.ahead = (8 * self.ahead).min(AHEAD_MAX);
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("at", &self.at).field("end", &self.end).finish()
    }
}

/// The one kind of subscription that is given delayed messages at once, and all in their order.
const EXCLUSIVE: i32 = 0;
const AHEAD_FIRST: i64 = 16;
const AHEAD_MAX: i64 = 100_000;
const AHEAD_BYTES: i64 = 16 << 20;
