//! The property by which a message in an append-only log names its source entry.
//!
//! The value is `INCARNATION:LEDGER:ENTRY:CHECKSUM`, with the checksum in hexadecimal. If the entry has several messages,
//! `:NUMBER/COUNT` follows, counted from 1. If a cluster other than the message's origin has forwarded it, `@CLUSTER` ends
//! the value.

use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};

use crate::message::Message;
use crate::session::{Incarnation, Watermark};

pub(crate) const MARK_PROPERTY: &str = "georepl.source";
const USUAL_BYTES: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) entry: Watermark,
    pub(super) number: usize,
    pub(super) count: usize,
}

impl Mark {
    /// The mark of a copy from `cluster`. An application may have republished the property, but not the origin.
    pub(super) fn of(message: &Message, cluster: &str) -> Option<Self> {
        let (origin, value) = (message.origin.as_deref()?, message.properties.get(MARK_PROPERTY)?);
        let (mark, sender) = value.split_once('@').unwrap_or((value, origin));
        Self::parse(mark).filter(|_| sender == cluster)
    }

    /// Marks a message that `cluster` has sent.
    pub(super) fn add_to(self, message: &mut Message, cluster: &str) {
        let mut value = self.text();
        if message.origin.get_or_insert_with(|| cluster.into()) != cluster {
            value.extend(["@", cluster]);
        }
        message.properties.insert(MARK_PROPERTY.into(), value);
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(5, ':');
        let mut decimal = || fields.next()?.parse::<u64>().ok();
        let (incarnation, ledger, entry) = (decimal()?, decimal()?, decimal()?);
        let checksum = u32::from_str_radix(fields.next()?, 16).ok()?;
        let (number, count) = fields.next().unwrap_or("1/1").split_once('/')?;
        let position = Position::new(LedgerId(ledger), EntryId(entry));
        Some(Self {
            entry: Watermark { incarnation: Incarnation(incarnation), position, checksum },
            number: number.parse().ok()?,
            count: count.parse().ok()?,
        })
    }

    /// Whether this is the entry's last message.
    pub(super) const fn completes_entry(self) -> bool {
        self.number == self.count
    }

    /// Without `format!`, which would take a tenth of the time that a receiver has for a message.
    pub(super) fn text(self) -> String {
        let Watermark { incarnation, position, checksum } = self.entry;
        let (mut text, mut decimal) = (String::with_capacity(USUAL_BYTES), itoa::Buffer::new());
        for number in [incarnation.0, position.ledger.get(), position.entry.get()] {
            text.push_str(decimal.format(number));
            text.push(':');
        }
        for digit in (0..=checksum.checked_ilog(16).unwrap_or(0)).rev() {
            text.extend(char::from_digit((checksum >> (4 * digit)) & 15, 16));
        }
        if self.count > 1 {
            text.push_str(&format!(":{}/{}", self.number, self.count));
        }
        text
    }
}

impl Message {
    /// The position that this message had at its [`origin`](Self::origin), if georepl has stored it in an
    /// [`AppendLog`](crate::source::AppendLog). From another broker's log, `entry` is the message's index there. A
    /// message that a third cluster has forwarded has none.
    ///
    /// Use it to translate a consumer's offset after a failover.
    pub fn source_position(&self) -> Option<Position> {
        Mark::of(self, self.origin.as_deref()?).map(|mark| mark.entry.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brokers store these values, so every later release must read them.
    #[test]
    fn stored_marks_keep_their_format() {
        let position = "7:41".parse().unwrap();
        let entry = Watermark { incarnation: Incarnation(2), position, checksum: 0xbeef };
        for (text, number, count) in [("2:7:41:beef", 1, 1), ("2:7:41:beef:3/5", 3, 5)] {
            let mark = Mark { entry, number, count };
            assert_eq!((Mark::parse(text), &*mark.text()), (Some(mark), text));
        }
        for checksum in [0, 15, 16, u32::MAX] {
            let mark = Mark { entry: Watermark { checksum, ..entry }, number: 1, count: 1 };
            assert_eq!(mark.text(), format!("2:7:41:{checksum:x}"));
        }
        for text in ["", "2:7:41", "2:7:x:beef", "2:7:41:beef:3", "2:7:41:beef:3/5:1"] {
            assert_eq!(Mark::parse(text), None, "{text}");
        }
    }

    #[test]
    fn republished_property_is_no_mark() {
        let mut message = Message::now("m").with_property(MARK_PROPERTY, "2:7:41:beef");
        assert_eq!(message.source_position(), None);
        message.origin = Some("west".into());
        assert_eq!(message.source_position(), "7:41".parse().ok());
        assert_eq!(Mark::of(&message, "north"), None);
    }

    #[test]
    fn mark_of_a_forwarded_message_belongs_to_its_sender() {
        let (mut message, mark) = (Message::now("m"), Mark::parse("2:7:41:beef").unwrap());
        message.origin = Some("west".into());
        mark.add_to(&mut message, "north");
        assert_eq!(message.properties[MARK_PROPERTY], "2:7:41:beef@north");
        assert_eq!([Mark::of(&message, "north"), Mark::of(&message, "west")], [Some(mark), None]);
    }
}
