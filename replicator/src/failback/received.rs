//! What a remote topic has received from one cluster. A remote reports it without a session.

use georepl_cursor::{Position, Published};
use georepl_storage::{EntryId, LedgerId};
use serde::{Deserialize, Serialize};

use super::Properties;
use super::history::History;
use super::id::NUMBER_MAX;

const INCARNATION: &str = "incarnation";
const REVISION: &str = "revision";
const WATERMARK: [&str; 3] = ["watermark.incarnation", "watermark.ledger", "watermark.entry"];
const CHECKSUM: &str = "watermark.checksum";
const EMPTY: &str = "empty";
const EXPIRED: &str = "expired";

/// A remote topic's durable state for one source cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Properties", into = "Properties")]
pub struct Received {
    /// That of the source's last handshake, or 0 if there was none.
    pub(crate) incarnation: u64,
    pub(crate) revision: u64,
    /// The source's last entry that the topic has stored.
    pub watermark: Option<Published>,
    /// The CRC32C of that entry. A rejected handshake does not report it.
    pub checksum: Option<u32>,
    /// A rejected handshake does not report it either.
    pub(crate) history: Option<History>,
    /// The topic has never had a message.
    pub is_empty: bool,
    /// The topic is closed, and opening it would trim it.
    pub(crate) has_expired: bool,
}

impl Received {
    /// For a topic that does not exist.
    pub fn absent() -> Self {
        Self { history: Some(History::default()), is_empty: true, ..Self::default() }
    }

    /// Whether the remote keeps origin watermarks, as a region does.
    pub const fn has_history(&self) -> bool {
        self.history.is_some()
    }

    /// Whether another region with the name `cluster` has written the watermark. `instance` is the ID of this one.
    pub fn is_of_other_region(&self, cluster: &str, instance: u64) -> bool {
        self.history.as_ref().is_some_and(|theirs| theirs.knows_other_instance(cluster, instance))
    }
}

/// The checksum that a watermark has for this entry of the source.
pub fn checksum_of(entry: &[u8]) -> u32 {
    crc32c::crc32c(entry)
}

impl From<Received> for Properties {
    fn from(received: Received) -> Self {
        let mut numbers = vec![(INCARNATION, received.incarnation), (REVISION, received.revision)];
        if let Some(Published { incarnation, position }) = received.watermark {
            let values = [incarnation, position.ledger.get(), position.entry.get()];
            numbers.extend(WATERMARK.into_iter().zip(values));
        }
        numbers.extend(received.checksum.map(|checksum| (CHECKSUM, checksum.into())));
        numbers.extend(received.is_empty.then_some((EMPTY, 1)));
        numbers.extend(received.has_expired.then_some((EXPIRED, 1)));
        let field = |(name, value): (&str, u64)| (name.to_owned(), value.cast_signed());
        let mut fields = numbers.into_iter().map(field).collect();
        if let Some(history) = received.history {
            history.store_in(&mut fields);
        }
        fields
    }
}

impl TryFrom<Properties> for Received {
    type Error = String;

    fn try_from(fields: Properties) -> Result<Self, String> {
        let invalid = |name: &str| format!("the remote reported the invalid field {name:?}");
        let number = |name: &str| {
            let value = fields.get(name).map(|value| value.cast_unsigned());
            value.filter(|value| *value <= NUMBER_MAX).ok_or_else(|| invalid(name))
        };
        let (mut watermark, mut checksum) = (None, None);
        if WATERMARK.iter().any(|name| fields.contains_key(*name)) {
            let [incarnation, ledger, entry] = WATERMARK.map(number);
            let position = Position::new(LedgerId(ledger?), EntryId(entry?));
            watermark = Some(Published { incarnation: incarnation?, position });
            checksum = Some(u32::try_from(number(CHECKSUM)?).map_err(|_| invalid(CHECKSUM))?);
        }
        Ok(Self {
            incarnation: number(INCARNATION)?,
            revision: number(REVISION)?,
            watermark,
            checksum,
            history: History::from_properties(&fields).map_err(|name| invalid(&name))?,
            is_empty: fields.contains_key(EMPTY),
            has_expired: fields.contains_key(EXPIRED),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must understand it.
    const SENT: &str = r#"{"expired":1,"history/log":0,"incarnation":3,"revision":1,"watermark.checksum":9,"watermark.entry":5,"watermark.incarnation":2,"watermark.ledger":4}"#;

    #[test]
    fn fields_keep_their_format() {
        let received: Received = serde_json::from_str(SENT).unwrap();
        let position = "4:5".parse().unwrap();
        assert_eq!(received.watermark, Some(Published { incarnation: 2, position }));
        assert_eq!(serde_json::to_string(&received).unwrap(), SENT);
    }

    #[test]
    fn incomplete_response_is_not_an_empty_topic() {
        for text in ["{}", &SENT.replace("watermark.entry", "other"), &SENT.replace(":4", ":-4")] {
            serde_json::from_str::<Received>(text).unwrap_err();
        }
    }
}
