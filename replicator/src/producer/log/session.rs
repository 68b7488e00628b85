//! One session's task. It turns the submitted entries into appends and receipts.

use std::io;
use std::sync::Arc;

use georepl_cursor::Position;
use georepl_storage::Mailbox;

use super::store::{Decoded, Record, Store};
use crate::message::{DecodeError, Message, decode};
use crate::producer::remote::{Prepared, RemoteSession, SessionEvents};
use crate::producer::target::Verdict;
use crate::session::{Outgoing, Receipt, Refusal, Watermark};

/// What the sender, the topic and the task share of a session.
pub(super) struct Channel {
    pub(super) sends: Mailbox<Outgoing<Prepared>>,
    pub(super) events: SessionEvents,
}

/// The sender's end.
pub(super) struct Handle(pub(super) Arc<Channel>);

pub(super) struct Session {
    pub(super) cluster: Arc<str>,
    /// What the storage had after the last write.
    record: Record,
    /// A refused append halves it. Each stored one raises it again.
    entries_max: usize,
}

/// The decisions on a session's next entries.
struct Batch {
    receipts: Vec<Receipt>,
    /// The entries whose receipt is `Published`.
    entries: Decoded,
    record: Record,
}

impl Channel {
    pub(super) fn end(&self, cause: &str) {
        self.sends.close();
        self.events.lost(cause);
    }
}

impl RemoteSession for Handle {
    fn submit(&mut self, mut batch: Vec<Outgoing<Prepared>>) {
        self.0.sends.append(&mut batch);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.sends.close();
    }
}

impl Session {
    pub(super) const fn new(cluster: Arc<str>, record: Record) -> Self {
        Self { cluster, record, entries_max: usize::MAX }
    }

    /// Stores the first of `sends`, and returns one receipt for each of those. There is none if the call has to be repeated.
    /// An error ends the session.
    pub(super) async fn store(
        &mut self,
        store: &mut dyn Store,
        sends: &[Outgoing<Prepared>],
    ) -> io::Result<Vec<Receipt>> {
        // Appending after a loss would store the old watermark again, and hide the loss.
        if !store.has(&self.cluster, self.record).await? {
            return Err(io::Error::other("the topic was deleted, restored or moved"));
        }
        let Batch { mut receipts, entries, record } = self.decide(store, sends)?;
        let position = |receipt: &Receipt| match receipt {
            Receipt::Published(position) => Some(*position),
            _ => None,
        };
        let Some(first) = receipts.iter().find_map(position) else { return Ok(receipts) };
        let count = receipts.iter().filter_map(position).count();
        let error = match store.append(&self.cluster, entries, record).await {
            Ok(()) => {
                self.record = record;
                self.entries_max = self.entries_max.max(count + count.div_ceil(8));
                return Ok(receipts);
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => error,
            Err(error) => return Err(error),
        };
        // A refusal says that the entry is not stored, and only the storage can confirm that.
        let stored = store.load(&self.cluster).await?;
        if stored != self.record {
            let last = stored.watermark().map(|watermark| watermark.position);
            let is_prefix = stored == self.record.with_watermark(stored.watermark());
            let index =
                receipts.iter().position(|receipt| last.is_some() && position(receipt) == last);
            receipts.truncate(index.filter(|_| is_prefix).ok_or(error)? + 1);
            self.record = stored;
        } else if count > 1 {
            self.entries_max = count / 2;
            receipts.clear();
        } else {
            let index = receipts.iter().take_while(|receipt| position(receipt).is_none()).count();
            receipts.truncate(index);
            receipts.push(refused(first, &error));
        }
        Ok(receipts)
    }

    /// Decides on at least one of `sends`, and on as many as fit one append.
    fn decide(&self, store: &dyn Store, sends: &[Outgoing<Prepared>]) -> io::Result<Batch> {
        let (mut target, mut space) = (self.record.open_target(), Some(store.batch_limit()?));
        let (mut receipts, mut entries, mut count) = (Vec::new(), Decoded::default(), 0);
        for send in sends {
            let Outgoing { previous, position, ref entry } = *send;
            let messages = &mut entries.messages;
            let start = messages.len();
            if let Err(error) = self.decode(store, send, messages) {
                messages.truncate(start);
                receipts.push(refused(position, &error));
                continue;
            }
            let left = space.and_then(|space| space.after(&messages[start..]));
            if count > 0 && (left.is_none() || count >= self.entries_max) {
                messages.truncate(start);
                break;
            }
            let verdict = target.offer(self.record.session(), previous, position, entry.checksum);
            if verdict == Verdict::Take {
                // If the append fails, this target is discarded.
                target.durable(1);
                (count, space) = (count + 1, left);
                entries.ends_without_message = messages.len() == start;
            } else {
                messages.truncate(start);
            }
            receipts.push(match verdict {
                Verdict::Take => Receipt::Published(position),
                Verdict::Duplicate | Verdict::InProgress => Receipt::Duplicate(position),
                Verdict::Gap | Verdict::Stale => Receipt::Gap(position),
            });
        }
        Ok(Batch { receipts, entries, record: Record::of(&target) })
    }

    /// Appends the messages that the storage needs of an entry.
    fn decode(
        &self,
        store: &dyn Store,
        Outgoing { position, entry, .. }: &Outgoing<Prepared>,
        messages: &mut Vec<Message>,
    ) -> Result<(), DecodeError> {
        let (start, incarnation) = (messages.len(), self.record.incarnation());
        decode::pieces(&entry.head, &entry.payload, messages)?;
        let watermark = Watermark { incarnation, position: *position, checksum: entry.checksum };
        let stored = store.prepare(&self.cluster, watermark, &mut messages[start..]);
        if stored > 0 {
            messages.drain(start..start + stored);
        }
        Ok(())
    }
}

fn refused(position: Position, error: &dyn std::error::Error) -> Receipt {
    Receipt::Refused(position, Refusal { message: error.to_string().into() })
}
