//! Converts the replication state that releases 0.1.0 and 0.1.1 have stored. No other module knows those formats.
//!
//! | Stored without | Converted when | Becomes |
//! |---|---|---|
//! | A watermark's incarnation | The checkpoint is read | The source's newest incarnation |
//! | Origin watermarks | The checkpoint is read | Each source's watermark |
//! | The log ID of a refilled topic | A replication cursor opens | An incarnation above those of the lost topic |
//!
//! The topic's next checkpoint stores the converted state.

use std::collections::BTreeMap;
use std::sync::Arc;

use georepl_cursor::{ManagedCursor, PersistError, Progress};

use super::EmbeddedTopic;
use super::keeping::{
    HELD_INCARNATION, INCARNATION, InvalidSource, Known, LEDGER, from_properties, history_in,
};
use crate::failback::{Arrival, History, Properties, Request};
use crate::message::Frame;
use crate::session::Watermark;

/// Adds what a checkpoint of an earlier release lacks. A current checkpoint stays as it is.
pub(super) fn checkpoint(mut properties: Properties) -> Result<Properties, InvalidSource> {
    add_watermark_incarnations(&mut properties);
    if history_in(&properties)?.is_none() {
        history_of(&from_properties(&properties)?).store_in(&mut properties);
    }
    Ok(properties)
}

fn add_watermark_incarnations(properties: &mut Properties) {
    let sources = properties.keys().filter_map(|name| name.strip_suffix(LEDGER));
    let defaults = Vec::from_iter(sources.filter_map(|source| {
        let newest = properties.get(&format!("{source}{INCARNATION}"))?;
        Some((format!("{source}{HELD_INCARNATION}"), *newest))
    }));
    for (name, newest) in defaults {
        properties.entry(name).or_insert(newest);
    }
}

/// The history that each source's last handshake and last entry would have left.
fn history_of(sources: &BTreeMap<Arc<str>, Known>) -> History {
    let mut history = History::default();
    for (sender, known) in sources {
        history.open(sender, &Request::default(), (known.incarnation, known.watermark), None);
        if let Some(Watermark { incarnation, position, checksum }) = known.watermark {
            let arrival = Arrival::plain(sender, position, checksum);
            history.record((sender, incarnation), &arrival, position);
        }
    }
    history
}

impl EmbeddedTopic {
    /// Gives an unused cursor a new incarnation if its `remote` has refilled this topic without giving it a log ID.
    ///
    /// `remote` still has the watermark of the lost topic, and would report that the source lost data. The remote has
    /// every restored message, and every local one is new. The incarnation is the time of the restore: higher than
    /// earlier ones, and the same for a cursor that is created again.
    ///
    /// # Errors
    /// The cursor cannot be written.
    #[doc(hidden)]
    pub async fn upgrade_cursor(
        &self,
        cursor: &ManagedCursor,
        remote: &str,
    ) -> Result<(), PersistError> {
        let progress = cursor.progress();
        if self.log_id() != 0 || progress.last_published.is_some() || progress.incarnation > 1 {
            return Ok(());
        }
        let Some(time) = self.restored_at(remote).await else { return Ok(()) };
        let begin = |progress: &mut Progress| (progress.incarnation, progress.revision) = (time, 0);
        cursor.store_progress(begin).await
    }

    /// When a restore from `remote` wrote the topic's first message, in Unix milliseconds. `None` if no restore did, or
    /// if that message was trimmed.
    async fn restored_at(&self, remote: &str) -> Option<u64> {
        let entry = self.entry_at(self.ledger().start()).await.ok()??;
        let frame = Frame::parse(entry.payload).ok()?;
        let (facts, stamp) = (frame.facts().ok()?, frame.broker_entry_metadata().ok()??);
        let is_first = stamp.index? < u64::from(facts.messages());
        stamp
            .broker_timestamp
            .filter(|_| is_first && facts.is_restored() && facts.sender() == Some(remote))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = r#"{"source/north/2/incarnation":1,"source/west/incarnation":4,"source/west/watermark.checksum":5,"source/west/watermark.entry":9,"source/west/watermark.ledger":7}"#;

    #[test]
    fn old_checkpoint_gets_its_incarnations_and_origin_watermarks_once() {
        let stored: Properties = serde_json::from_str(STORED).unwrap();
        let converted = checkpoint(stored.clone()).unwrap();
        let added = converted.iter().filter(|(name, _)| !stored.contains_key(*name));
        assert_eq!(
            Vec::from_iter(added.map(|(name, value)| (&**name, *value))),
            [
                ("history/log", 0),
                ("history/mark/0/*/7:9/west", 5),
                ("history/since/north/2", 1),
                ("history/since/west", 4),
                ("source/west/watermark.incarnation", 4),
            ]
        );

        let mut later = converted;
        later.insert("source/west/incarnation".to_owned(), 6);
        assert_eq!(checkpoint(later.clone()), Ok(later));
    }
}
