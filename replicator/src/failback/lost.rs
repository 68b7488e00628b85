//! The copies whose originals their source has lost in a restore from a backup.
//!
//! A restored source gives its new entries the positions of the lost ones, so a position alone no longer identifies a
//! message. A remote stores each copy with the incarnation that sent it, and `rejoin` starts a new incarnation. One
//! incarnation sends ascending positions of one history of the source, so its lost copies are those after one position.
//!
//! `rejoin` stores that record with the cursor, and every handshake repeats it. The remote stores the record too, and
//! moves its origin watermark back to the last entry that the source has kept. The positions below an origin watermark
//! are then unique again. A restore passes the lost copies on without their positions, and a failback leaves them out.

use std::collections::BTreeMap;
use std::sync::Arc;

use georepl_cursor::{Position, Progress};

use super::Properties;
use super::id::{Id, NUMBER_MAX};
use crate::message::Facts;

const IN_CURSOR: &str = "source.lost/";
/// The position of [`LostEntries::last_kept`] follows. The value is [`LostEntries::since`].
const KEPT: &str = "kept";
const REMOTE_LOG: &str = "remote";
/// A further incarnation replaces the oldest one. A handshake's request has at most 8 KiB.
const INCARNATIONS_MAX: usize = 16;
/// A topic keeps the records of so many logs of one origin.
const LOGS_MAX: usize = 8;

/// What one log of a source has lost, and one remote still has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LostEntries {
    /// The source's log ID.
    pub(crate) log: u64,
    /// The remote's log ID. A remote that was refilled since has other copies.
    pub(crate) remote_log: u64,
    /// The incarnation that the last rejoin has started.
    pub(crate) since: u64,
    /// The source's last own message that both sides had then.
    pub(crate) last_kept: Option<Position>,
    /// By incarnation, the position after which its copies are lost. `None` stands for all its copies.
    pub(crate) after: BTreeMap<u64, Option<Position>>,
}

/// A topic's records, by origin and log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LostByOrigin(BTreeMap<(Arc<str>, u64), LostEntries>);

/// The incarnation in which `cluster` has sent a stored copy. A copy that another cluster has restored counts as
/// incarnation 0, because a restore precedes every direct send. `None` if the copy has come another way.
pub(crate) fn incarnation_of(facts: &Facts<'_>, cluster: &str) -> Option<u64> {
    let stamp = facts.frame().broker_entry_metadata().ok()??.origin?;
    match facts.sender() == Some(cluster) {
        true => Some(stamp.incarnation),
        false => facts.is_restored().then_some(0),
    }
}

impl LostEntries {
    pub(crate) fn of(progress: &Progress) -> Option<Self> {
        Self::from_properties(IN_CURSOR, &progress.others).ok()?
    }

    /// Whether a rejoin has found lost entries. The cursor may have no more of that record than this fact.
    pub(crate) fn are_noted(progress: &Progress) -> bool {
        progress.others.keys().any(|name| name.starts_with(IN_CURSOR))
    }

    /// Replaces the cursor's record.
    pub(crate) fn store_in(mut self, progress: &mut Progress) {
        self.drop_oldest();
        progress.others.retain(|name, _| !name.starts_with(IN_CURSOR));
        progress.others.extend(self.to_properties(IN_CURSOR));
    }

    /// Whether the original of a copy is lost.
    pub(crate) fn include(&self, incarnation: Option<u64>, source: Position) -> bool {
        let after = incarnation.and_then(|incarnation| self.after.get(&incarnation));
        after.is_some_and(|after| Some(source) > *after)
    }

    fn drop_oldest(&mut self) {
        while self.after.len() > INCARNATIONS_MAX {
            self.after.pop_first();
        }
    }

    /// Each property is named `PREFIX LOG/KIND/POSITION`. The kind is a word or an incarnation.
    pub(super) fn to_properties(&self, prefix: &str) -> Properties {
        let property = |kind: &str, position: Option<Position>, value: u64| {
            let position = position.map_or_else(String::new, |position| position.to_string());
            (format!("{prefix}{}/{kind}/{position}", self.log), value.cast_signed())
        };
        let mut properties = Properties::from([property(KEPT, self.last_kept, self.since)]);
        if self.remote_log != 0 {
            properties.extend([property(REMOTE_LOG, None, self.remote_log)]);
        }
        for (incarnation, after) in &self.after {
            properties.extend([property(&incarnation.to_string(), *after, 0)]);
        }
        properties
    }

    /// The error is the name of an invalid property.
    pub(super) fn from_properties(
        prefix: &str,
        properties: &Properties,
    ) -> Result<Option<Self>, String> {
        let records = LostByOrigin::from_properties(prefix, properties)?;
        Ok(records.0.into_values().next_back())
    }
}

impl LostByOrigin {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &LostEntries)> {
        self.0.iter().map(|((origin, _), lost)| (origin, lost))
    }

    pub(crate) fn of(&self, origin: &str) -> impl Iterator<Item = &LostEntries> {
        self.0.iter().filter(move |(key, _)| *key.0 == *origin).map(|(_, lost)| lost)
    }

    pub(crate) fn get(&self, origin: &str, log: u64) -> Option<&LostEntries> {
        let mut records = self.0.iter();
        records.find(|(key, _)| (&*key.0, key.1) == (origin, log)).map(|(_, lost)| lost)
    }

    /// Whether a stored copy is of a message that its origin has lost.
    pub(crate) fn include(&self, facts: &Facts<'_>) -> bool {
        let Some(origin) = facts.replicated_from().filter(|_| !self.0.is_empty()) else {
            return false;
        };
        Id::of(facts).is_some_and(|id| {
            let lost = self.get(origin, id.log);
            lost.is_some_and(|lost| lost.include(incarnation_of(facts, origin), id.position))
        })
    }

    /// Returns false if the topic has this record already, or a later one.
    pub(super) fn insert(&mut self, origin: &Arc<str>, lost: &LostEntries) -> bool {
        if self.get(origin, lost.log).is_some_and(|known| known.since > lost.since || known == lost)
        {
            return false;
        }
        self.0.insert((origin.clone(), lost.log), lost.clone());
        let logs = Vec::from_iter(self.0.keys().filter(|key| key.0 == *origin).cloned());
        if logs.len() > LOGS_MAX {
            self.0.remove(&logs[0]);
        }
        true
    }

    pub(super) fn retain_origin(&mut self, origin: &str) {
        self.0.retain(|key, _| *key.0 == *origin);
    }

    /// The origin and a slash follow the prefix.
    pub(super) fn to_properties(&self, prefix: &str) -> impl Iterator<Item = (String, i64)> {
        self.0
            .iter()
            .flat_map(move |((origin, _), lost)| lost.to_properties(&format!("{prefix}{origin}/")))
    }

    /// The error is the name of an invalid property.
    pub(super) fn from_properties(prefix: &str, properties: &Properties) -> Result<Self, String> {
        let mut records = Self::default();
        for (name, value) in properties {
            if let Some(rest) = name.strip_prefix(prefix) {
                records.parse(rest, *value).ok_or_else(|| name.clone())?;
            }
        }
        records.0.values_mut().for_each(LostEntries::drop_oldest);
        Ok(records)
    }

    fn parse(&mut self, name: &str, value: i64) -> Option<()> {
        // The origin's name may contain a slash.
        let mut parts = name.rsplitn(4, '/');
        let (position, kind) = (parts.next()?, parts.next()?);
        let log = parts.next()?.parse().ok().filter(|log| *log <= NUMBER_MAX)?;
        let position = match position {
            "" => None,
            text => {
                Some(Id { log, position: text.parse().ok()?, checksum: None }.checked()?.position)
            }
        };
        let key = (parts.next().unwrap_or_default().into(), log);
        let lost = self.0.entry(key).or_insert_with(|| LostEntries { log, ..Default::default() });
        match kind {
            KEPT => (lost.last_kept, lost.since) = (position, value.try_into().ok()?),
            REMOTE_LOG => lost.remote_log = value.try_into().ok()?,
            incarnation => drop(lost.after.insert(incarnation.parse().ok()?, position)),
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failback::{Arrival, History, Request};
    use crate::session::{Incarnation, Watermark};

    /// Later releases must read both.
    const IN_A_CURSOR: &str = r#"{"source.lost/5/1/3:4":0,"source.lost/5/2/":0,"source.lost/5/kept/3:2":3,"source.lost/5/remote/":8}"#;
    const IN_A_HISTORY: &str =
        r#"{"history/log":0,"history/lost/north/2/0/1/3:4":0,"history/lost/north/2/0/kept/":2}"#;

    fn at(text: &str) -> Position {
        text.parse().unwrap()
    }

    fn progress_with(properties: &str) -> Progress {
        Progress { others: serde_json::from_str(properties).unwrap(), ..Progress::default() }
    }

    #[test]
    fn records_keep_their_format() {
        let lost = LostEntries::of(&progress_with(IN_A_CURSOR)).unwrap();
        let after = [(1, Some(at("3:4"))), (2, None)].into();
        let last_kept = Some(at("3:2"));
        assert_eq!(lost, LostEntries { log: 5, remote_log: 8, since: 3, last_kept, after });
        let mut written = Progress::default();
        lost.store_in(&mut written);
        assert_eq!(serde_json::to_string(&written.others).unwrap(), IN_A_CURSOR);

        let stored = serde_json::from_str(IN_A_HISTORY).unwrap();
        let history = History::from_properties(&stored).unwrap().unwrap();
        assert!(history.lost.get("north/2", 0).unwrap().include(Some(1), at("3:5")));
        assert_eq!(history.response("north/2"), stored);
        assert_eq!(history.response("west").len(), 1);
    }

    #[test]
    fn record_with_a_time_shows_only_that_a_rejoin_has_run() {
        let progress = progress_with(r#"{"source.lost/":5,"source.lost/3:4":1700000000000}"#);
        assert_eq!((LostEntries::are_noted(&progress), LostEntries::of(&progress)), (true, None));
    }

    /// West has sent these entries, each in its incarnation. Its handshake then reports that it has lost those of
    /// incarnation 1 after 3:1.
    fn mark_after(sent: &[(u64, &str)], remote_log: u64) -> Option<Position> {
        let (west, mut history, mut watermark) = ("west".into(), History::default(), None);
        let record = |history: &mut History, Watermark { incarnation, position, checksum }| {
            let arrival = Arrival::plain(&west, position, checksum);
            history.record((&west, incarnation), &arrival, position);
        };
        for &(incarnation, position) in sent {
            let (incarnation, position) = (Incarnation(incarnation), at(position));
            record(
                &mut history,
                *watermark.insert(Watermark { incarnation, position, checksum: 0 }),
            );
        }
        let (mut progress, last_kept) = (Progress::default(), Some(at("3:1")));
        LostEntries { log: 0, remote_log, since: 2, last_kept, after: [(1, last_kept)].into() }
            .store_in(&mut progress);
        let request = Request::new(&progress, (0, 0), |_| true);
        history.open(&west, &request, (Incarnation(2), watermark), None);
        // A topic reads its last entry again when it opens.
        record(&mut history, watermark?);
        history.marks.last("west", 0).map(|id| id.position)
    }

    #[test]
    fn origin_watermark_returns_to_the_last_entry_that_the_source_has() {
        for (case, sent, remote_log, expected) in [
            ("lost copies", &[(1, "3:1"), (1, "9:0")][..], 0, "3:1"),
            ("new copies before the report", &[(1, "9:0"), (2, "5:0")], 0, "5:0"),
            ("a remote that was restored too", &[(1, "3:0")], 0, "3:0"),
            ("a record for another log of the remote", &[(1, "9:0")], 7, "9:0"),
        ] {
            assert_eq!(mark_after(sent, remote_log), Some(at(expected)), "{case}");
        }
    }
}
