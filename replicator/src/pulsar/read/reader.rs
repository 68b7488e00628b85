//! Reads the stored entries of a topic, and leaves no subscription behind.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use georepl_cursor::{Place, Position};
use georepl_storage::{Backoff, EntryId, LedgerId, Mailbox};
use tokio::time::{Instant, sleep, timeout};

use super::ahead::ReadAhead;
use super::subscription::Subscriber;
use crate::message::Frame;
use crate::pulsar::client::admin::{Admin, AdminError};
use crate::pulsar::client::config::silent;
use crate::pulsar::client::connection::{Heard, Seat};
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::client::ledgers::id_before;
use crate::pulsar::wire::MessageId;
use crate::verify::{Item, Scan, Stored};

/// The entries of a topic up to where it ended when the reader was made, as they are stored. Markers are not among them.
pub struct Reader {
    seat: Seat,
    mailbox: Arc<Mailbox<Heard>>,
    /// The last entry that was returned.
    at: MessageId,
    end: MessageId,
    mark_delete: Option<MessageId>,
    /// The first entry that the broker delivered.
    first: Option<MessageId>,
    ahead: ReadAhead,
    /// The broker holds delayed messages back from its subscription type.
    is_shared: bool,
    /// It has received a delayed message after later ones.
    is_disordered: bool,
    /// The broker has responded to the last poll of the current wait.
    has_responded: bool,
    /// It ends in the compacted history, which is before its mark-delete position from the start.
    ends_in_history: bool,
    /// Its end may be that of the compacted ledger, or lie in an open transaction.
    is_end_doubtful: bool,
    /// The messages that the broker has delivered.
    received: u64,
}

impl Reader {
    /// Begins behind `after`.
    pub(crate) async fn open(
        subscriber: &mut Subscriber<'_>,
        after: MessageId,
    ) -> Result<Self, PulsarError> {
        let mailbox = Arc::new(Mailbox::new());
        let seat = subscriber.subscribe(&mailbox, after).await?;
        let (end, mark_delete) = seat.positions().await?;
        Ok(Self {
            is_end_doubtful: !subscriber.read_compacted && seat.connection.may_report_wrong_end(),
            ahead: ReadAhead::new(seat.connection.config().cache()),
            seat,
            mailbox,
            at: after,
            end,
            mark_delete,
            first: None,
            is_disordered: false,
            has_responded: false,
            ends_in_history: subscriber.read_compacted && mark_delete >= Some(end),
            received: 0,
            is_shared: subscriber.misses_delayed(),
        })
    }

    /// A broker reports no last entry for a topic that was terminated in an empty ledger, and an old one
    /// a wrong entry after a compaction or in a transaction. This takes the end from the admin API.
    /// Returns whether any other topic has only invisible entries.
    pub(crate) async fn correct_end(&mut self, topic: &str) -> Result<bool, AdminError> {
        let admin = Admin::of(self.seat.connection.config());
        if (self.end.is_entry() && !self.is_end_doubtful) || !admin.is_configured() {
            return Ok(false);
        }
        let stats = admin.internal_stats(topic).await?;
        if self.is_end_doubtful && stats.ledgers.next(stats.horizon).is_none() {
            self.end =
                stats.ledgers.last().map_or(MessageId::NONE, |last| id_before(Place::after(last)));
        }
        if self.is_end_doubtful
            && let Some(hidden) = admin.hidden_from(topic).await?
        {
            let visible =
                if hidden.entries > 0 { Some(hidden) } else { stats.ledgers.end_before(hidden) };
            self.end = self.end.min(visible.map_or(MessageId::NONE, id_before));
        }
        let Some(last) = stats.ledgers.last().filter(|_| !self.end.is_entry()) else {
            return Ok(false);
        };
        if stats.is_terminated {
            self.end = id_before(Place::after(last));
        }
        Ok(!stats.is_terminated)
    }

    /// Ends at `end`, although the topic has grown since.
    pub(crate) fn up_to(self, end: MessageId) -> Self {
        Self { end: self.end.min(end), ..self }
    }

    /// Lets the broker dispatch, and updates [`Reader::end`] and [`Reader::mark_delete`].
    pub(crate) async fn refresh(&mut self) -> Result<(), PulsarError> {
        self.ask_for_more();
        (self.end, self.mark_delete) = self.seat.positions().await?;
        Ok(())
    }

    /// Fails if the broker has held back a delayed message before the last entry that was read.
    pub(crate) async fn require_whole(&self) -> Result<(), PulsarError> {
        let read = self.at.min(self.end);
        if !self.is_shared || self.first.is_none() {
            return Ok(());
        }
        for delay in CONFIRMATION.delays().take(CONFIRMATION_POLLS).filter(|_| !self.is_disordered)
        {
            if self.seat.positions().await?.1 >= Some(read) {
                return Ok(());
            }
            sleep(delay).await;
        }
        Err(PulsarError::Unfit(DELAYED.into()))
    }

    /// Fails if the broker has dropped the consumer, as it does for an unload.
    pub(crate) async fn require_open(&self) -> Result<(), PulsarError> {
        self.seat.positions().await.map(drop)
    }

    /// Waits until the broker has closed the consumer. The topic may have room for only one.
    pub(crate) async fn close(self) -> Result<(), PulsarError> {
        self.seat.leave().await
    }

    /// The subscription's mark-delete position, if the broker reports it.
    pub(crate) fn mark_delete(&self) -> Option<MessageId> {
        self.mark_delete
    }

    pub(crate) fn first(&self) -> Option<MessageId> {
        self.first
    }

    /// The last entry that consumers can receive, or a position before all future entries.
    pub(crate) fn end(&self) -> MessageId {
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
        let start = Instant::now();
        while entries.is_empty() && self.end.is_entry() && self.at < self.end {
            self.ask_for_more();
            let (before, span) = (connection.bytes_read(), connection.config().request_timeout);
            let heard = timeout(span, self.wait(&mut news)).await;
            if heard == Ok(false) {
                return Err(PulsarError::Unfit(DELAYED.into()));
            }
            // On a slow link a large entry takes longer than a request.
            if heard.is_err() && connection.bytes_read() - before < PROGRESS_BYTES {
                return Err(match self.has_responded {
                    true if start.elapsed() < throttled_time(self.received) => continue,
                    true => PulsarError::link(address, THROTTLED),
                    false => silent(address, span),
                });
            }
            for heard in news.drain(..) {
                match heard {
                    Heard::Message(id, entry, _) => entries.extend(self.take(id, entry)),
                    Heard::Ended(error) => return Err(*error),
                    Heard::Other(_) | Heard::Receipt(_) => {
                        return Err(PulsarError::link(address, "the broker closed the reader"));
                    }
                }
            }
        }
        Ok(entries)
    }

    /// The first entry. The broker sends no later one, because all topics may ask at once.
    pub(crate) async fn first_entry(mut self) -> Result<Option<(MessageId, Bytes)>, PulsarError> {
        self.ahead.disable();
        Ok(self.read().await?.into_iter().next())
    }

    /// Waits for the broker, or until it has withheld the rest, as an entry filter can. Returns
    /// false if the rest must be delayed messages.
    async fn wait(&mut self, news: &mut Vec<Heard>) -> bool {
        // The last poll has to end before the request timeout, which reports a silent broker.
        let seconds = self.seat.connection.config().request_timeout.as_secs();
        let mut polls_left = seconds.saturating_sub(2).clamp(1, QUIET_POLLS_MAX);
        self.has_responded = false;
        while timeout(QUIET, self.mailbox.recv_into(news)).await.is_err() {
            // The broker acknowledges what it withholds, and the mark-delete position follows.
            if self.first.is_some() && !self.is_shared {
                self.seat.ack_cumulative(self.at, &[]);
            }
            let polled = self.seat.positions().await;
            self.has_responded = polled.is_ok();
            let Ok((_, acked)) = polled else { continue };
            if acked >= Some(self.end) && !self.ends_in_history {
                self.at = self.end;
                break;
            }
            // The response has followed whatever the broker had sent before it.
            polls_left = polls_left.saturating_sub(1);
            self.mailbox.take_into(news);
            if !news.is_empty() {
                break;
            } else if self.is_shared && polls_left == 0 {
                return false;
            }
        }
        true
    }

    fn take(&mut self, id: MessageId, entry: Bytes) -> Option<(MessageId, Bytes)> {
        let messages = Frame::parse(entry.clone()).and_then(|frame| Ok(frame.facts()?.messages()));
        let messages = messages.unwrap_or(1);
        self.ahead.received(messages, entry.len());
        self.received += u64::from(messages);
        self.first.get_or_insert(id);
        if self.is_shared {
            self.seat.ack_each(&[id]);
        }
        // A delayed message comes after later ones, when the caller no longer looks for it.
        self.is_disordered |= self.is_shared && self.first != Some(id) && id < self.at;
        let is_wanted = self.at < id && id <= self.end;
        self.at = self.at.max(id);
        is_wanted.then_some((id, entry))
    }

    fn ask_for_more(&mut self) {
        if let Some(permits) = self.ahead.grant() {
            self.seat.flow(permits);
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("at", &self.at).field("end", &self.end).finish()
    }
}

/// For how long a dispatch rate may hold back a consumer that has received so many messages. A broker
/// reads 100 entries at a time, whatever their batch size, and then pauses until the rate is met.
pub(crate) fn throttled_time(received: u64) -> Duration {
    const SLOWEST_RATE: u64 = 100;
    const LONGEST: Duration = Duration::from_secs(300);
    Duration::from_secs(received / SLOWEST_RATE).min(LONGEST)
}

pub(crate) const DELAYED: &str = "the topic allows only shared subscriptions, which hide delayed messages; enable Exclusive or Failover";
pub(crate) const THROTTLED: &str = "the broker responds, but has dispatched no entry within the timeout; if a dispatchRate or subscriptionDispatchRate throttles the topic, raise it or the address's timeout";
const QUIET: Duration = Duration::from_secs(1);
const QUIET_POLLS_MAX: u64 = 8;
const CONFIRMATION: Backoff = Backoff { first: Duration::from_millis(5), longest: QUIET };
const CONFIRMATION_POLLS: usize = 12;
/// More than pings account for.
const PROGRESS_BYTES: u64 = 1 << 10;

impl Reader {
    pub(crate) fn into_scan(self) -> Scan<Stored> {
        let batches = stream::try_unfold(self, |mut reader| async {
            let entries = reader.read().await?.into_iter().map(|(id, entry)| {
                let [ledger, number] = [id.ledger_id, id.entry_id].map(i64::cast_unsigned);
                Item::Entry((Position::new(LedgerId(ledger), EntryId(number)), entry))
            });
            let entries: Vec<_> = entries.collect();
            if entries.is_empty() {
                reader.require_whole().await?;
            }
            Ok((!entries.is_empty()).then_some((entries, reader)))
        });
        batches.boxed()
    }
}

/// A broker setting decides whether consumers get this prefix, and checksums must not depend on it.
pub(crate) fn without_broker_metadata(entry: Bytes) -> Bytes {
    let [0x0e, 0x02, a, b, c, d, ref rest @ ..] = entry[..] else { return entry };
    let message = rest.get(u32::from_be_bytes([a, b, c, d]) as usize..);
    message.map_or_else(|| entry.clone(), |message| entry.slice_ref(message))
}
