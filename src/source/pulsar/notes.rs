//! What replications and operators record with an anchor. `docs/reference/pulsar-records.md` has the encoding.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use georepl_cursor::{Place, Position};
use georepl_replicator::pulsar::__private::{Activity, Checkpoint};
use georepl_replicator::pulsar::PulsarCursor;
use georepl_replicator::pulsar::failover::{FirstSync, Synced, TopicStart};
use georepl_replicator::pulsar::source::{
    CursorError, Omissions, READ_PATH, RESTORED, SENDERS, STALLED, stall_note,
};
use georepl_storage::LedgerId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Remedy};
use crate::source::{Stop, age, cut, now_ms};

/// Stands for the subscriptions that could not be read, until the next sync.
pub(crate) const UNREAD: &str = "*";
/// The anchor's record must stay small while no replication runs.
const OPERATIONS_MAX: usize = 8;

/// The notes of one anchor. A field has its default if its note is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notes {
    /// When an operator paused the replication.
    paused: Option<String>,
    stalled: Option<String>,
    /// The entries that operators have skipped, until a replication has reported them.
    pub(super) skipped: u64,
    /// What operators have done, until a replication has logged it.
    pub(super) operations: Vec<String>,
    /// The replication has filtered entries, which a later backup or `--forward` lacks.
    pub(crate) has_filtered: bool,
    /// The anchor replaces a lost one, and has to move to the remote's last copy.
    pub(crate) must_resume: bool,
    pub(crate) restore: RestoreWatch,
    /// The last run was a backup that has succeeded and ended.
    pub(crate) is_backed_up: bool,
    /// The connected process has yet to compact the remote's topic like the source's.
    pub(crate) will_compact: bool,
    /// The entries of the backlog that only the connected process still has.
    pub(crate) evicted: u64,
    /// Why the remote has rejected a schema version.
    pub(crate) schema_problem: Option<String>,
    /// Why a policy was not copied.
    pub(crate) policy_problem: Option<String>,
    /// The last entry that the remote has from a restore or through another cluster.
    pub(crate) seed: Option<String>,
    /// Around the entries that a late start or an operator has skipped.
    pub(crate) unsent: Option<Range<Place>>,
    /// No sync has compared the entries from here on.
    pub(crate) unsynced: Option<Place>,
    /// The shard of the last process that replicated the topic, with its selection.
    pub(crate) shard: Option<String>,
    /// Whether entries come from the bookies, or why they do not.
    pub(super) read_path: Option<String>,
    /// The source's name in the copies.
    sender: Option<String>,
    /// The other clusters, apart from the remote, whose messages the replication has met.
    pub(crate) senders: Vec<String>,
    /// The topic when its subscriptions were first read.
    pub(crate) topic_start: Option<TopicStart>,
    pub(crate) first_sync: Option<FirstSync>,
    /// Where the copies are at the remote.
    pub(crate) copies: Option<Checkpoint>,
    /// The result of the latest sync.
    pub(crate) subscriptions: BTreeMap<String, Synced>,
    /// The last results of the subscriptions that the latest sync has not selected.
    pub(crate) unselected: BTreeMap<String, Synced>,
    /// What a replication has last seen at the source after a switch.
    pub(crate) after_switch: Activity,
    /// The notes of a later release, and those that do not parse. They stay as they are stored.
    unknown: BTreeMap<String, String>,
}

/// An anchor that replaces a lost one watches for restored entries, whose originals the remote may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RestoreWatch {
    #[default]
    Off,
    Watching,
    /// The remote has not been searched for this entry yet.
    Found(Position),
}

impl Notes {
    fn fields(&mut self) -> Vec<(&'static str, &mut dyn Note)> {
        vec![
            ("paused", &mut self.paused),
            (STALLED, &mut self.stalled),
            ("skipped", &mut self.skipped),
            ("operations", &mut self.operations),
            (Omissions::NOTE, &mut self.has_filtered),
            ("resume", &mut self.must_resume),
            (RESTORED, &mut self.restore),
            ("backed-up", &mut self.is_backed_up),
            ("will-compact", &mut self.will_compact),
            ("evicted", &mut self.evicted),
            ("schemas", &mut self.schema_problem),
            ("policies", &mut self.policy_problem),
            ("seed", &mut self.seed),
            ("unsent", &mut self.unsent),
            ("unsynced", &mut self.unsynced),
            ("shard", &mut self.shard),
            (READ_PATH, &mut self.read_path),
            ("sender", &mut self.sender),
            (SENDERS, &mut self.senders),
            ("first", &mut self.topic_start),
            ("first-sync", &mut self.first_sync),
            ("copies", &mut self.copies),
            ("subscriptions", &mut self.subscriptions),
            ("unselected", &mut self.unselected),
            ("after-switch", &mut self.after_switch),
        ]
    }

    pub(crate) fn parse(stored: &BTreeMap<String, String>) -> Self {
        let mut notes = Self::default();
        let mut unknown = stored.clone();
        for (key, field) in notes.fields() {
            if stored.get(key).is_some_and(|text| field.read(text).is_some()) {
                unknown.remove(key);
            }
        }
        Self { unknown, ..notes }
    }

    pub(crate) async fn of(cursor: &PulsarCursor) -> Self {
        Self::parse(&cursor.notes().await)
    }

    /// Stores the notes that `change` has changed, in one write. A failure closes the cursor.
    pub(crate) async fn update(
        cursor: &PulsarCursor,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), CursorError> {
        let before = Self::of(cursor).await;
        let mut after = before.clone();
        change(&mut after);
        cursor.set_notes(after.changes_since(before)).await
    }

    fn changes_since(mut self, mut before: Self) -> Vec<(&'static str, Option<String>)> {
        let mut changes = Vec::new();
        for ((key, new), (_, old)) in self.fields().into_iter().zip(before.fields()) {
            let text = new.write();
            if text != old.write() {
                changes.push((key, text));
            }
        }
        changes
    }

    /// Whether they leave nothing for the next run to do or to check.
    pub(super) fn are_settled(&self) -> bool {
        let Self {
            shard,
            read_path,
            sender,
            senders,
            topic_start,
            first_sync,
            copies,
            subscriptions,
            unselected,
            after_switch,
            ..
        } = self.clone();
        let results = Self {
            shard,
            read_path,
            sender,
            senders,
            topic_start,
            first_sync,
            copies,
            subscriptions,
            unselected,
            after_switch,
            ..Self::default()
        };
        *self == results
    }

    pub(crate) fn paused_for(&self) -> Option<Duration> {
        self.paused.as_deref().map(age)
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.paused = is_paused.then(|| now_ms().to_string());
    }

    pub(crate) fn stall(&self) -> Option<Stop> {
        let (since, rest) = self.stalled.as_ref()?.split_once(' ')?;
        let (name, why) = rest.split_once(' ')?;
        Some(Stop { ago: age(since), reason: Some(name.to_owned()), why: why.to_owned() })
    }

    pub(crate) fn is_stalled_by(&self, reason: &str) -> bool {
        self.stall().is_some_and(|stall| stall.reason.as_deref() == Some(reason))
    }

    /// Whether the backlog has restored entries for which the remote has not been searched.
    pub(crate) const fn has_restored(&self) -> bool {
        matches!(self.restore, RestoreWatch::Found(_))
    }

    /// One that needs an operator comes before a transient one.
    pub(crate) fn subscription_problem(&self) -> Option<Error> {
        let results = self.subscriptions.iter();
        let problems =
            results.filter_map(|(name, it)| Some((it.is_transient, name, it.problem.as_ref()?)));
        let (is_transient, name, problem) = problems.min()?;
        let error = Error::new(
            ErrorKind::of_failure(is_transient),
            format!("subscription {name}: {problem}"),
        );
        Some(match self.subscriptions[name].missing {
            0 => error,
            _ => {
                // Only the sync to a Pulsar remote stores that note, and a backup cannot be copied again.
                let recopy = self.first_sync.map(|_| Remedy::Recopy);
                error
                    .clone()
                    .with_finding(Finding::with_figures("undelivered", error).remedy(recopy))
            }
        })
    }

    /// For a replication that no longer syncs subscriptions. Their positions stay for a later one.
    pub(crate) fn forget_subscription_problems(&mut self) {
        self.subscriptions.remove(UNREAD);
        for result in self.subscriptions.values_mut() {
            result.problem = None;
            result.is_transient = false;
        }
    }

    /// For a remote that is empty, and gets every entry again.
    pub(crate) fn forget_remote(&mut self) {
        (self.seed, self.unsent, self.unsynced) = (None, None, None);
        (self.first_sync, self.copies) = (None, None);
        (self.has_filtered, self.must_resume) = (false, false);
        self.subscriptions.clear();
        self.unselected.clear();
        self.after_switch = Activity::default();
    }

    /// Records that no sync compares the entries after `from`, as in a run without subscriptions.
    pub(crate) fn add_unsynced(&mut self, from: Place) {
        let from = self.unsynced.map_or(from, |earlier| earlier.min(from));
        self.unsynced = (!self.subscriptions.is_empty()).then_some(from);
    }

    /// Records a move, forward past `dropped` entries or back, for the subscriptions that need them.
    pub(crate) fn add_move(&mut self, moved: Range<Place>, dropped: u64) {
        let unsent = match self.unsent.take() {
            Some(old) if dropped > 0 => Some(old.start.min(moved.start)..moved.end),
            Some(old) => Some(old.start..old.end.min(moved.end)),
            None => (dropped > 0).then_some(moved),
        };
        self.unsent = unsent.filter(|range| !range.is_empty());
        // The next sync replaces this upper bound.
        for result in self.subscriptions.values_mut() {
            result.missing += dropped;
        }
    }

    pub(super) fn add_operation(&mut self, what: String) {
        self.operations.push(what);
        self.operations.drain(..self.operations.len().saturating_sub(OPERATIONS_MAX));
    }
}

/// A failure closes the cursor, which reports it.
pub(crate) async fn record_stall(cursor: &PulsarCursor, reason: &str, why: &str) {
    let _ = Notes::update(cursor, |notes| notes.stalled = Some(stall_note(reason, cut(why)))).await;
}

/// A failure closes the cursor, which reports it.
pub(crate) async fn clear_stall(cursor: &PulsarCursor) {
    let _ = Notes::update(cursor, |notes| notes.stalled = None).await;
}

/// The stored form of a field.
trait Note {
    /// `None` if the text does not parse.
    fn read(&mut self, text: &str) -> Option<()>;

    /// `None` for the default, which is not stored.
    fn write(&self) -> Option<String>;
}

impl Note for Option<String> {
    fn read(&mut self, text: &str) -> Option<()> {
        *self = Some(text.into());
        Some(())
    }

    fn write(&self) -> Option<String> {
        self.clone()
    }
}

impl Note for bool {
    fn read(&mut self, _: &str) -> Option<()> {
        *self = true;
        Some(())
    }

    fn write(&self) -> Option<String> {
        self.then(String::new)
    }
}

impl Note for Vec<String> {
    fn read(&mut self, text: &str) -> Option<()> {
        *self = text.lines().map(String::from).collect();
        Some(())
    }

    fn write(&self) -> Option<String> {
        (!self.is_empty()).then(|| self.join("\n"))
    }
}

impl Note for RestoreWatch {
    fn read(&mut self, text: &str) -> Option<()> {
        *self = if text.is_empty() { Self::Watching } else { Self::Found(text.parse().ok()?) };
        Some(())
    }

    fn write(&self) -> Option<String> {
        match self {
            Self::Off => None,
            Self::Watching => Some(String::new()),
            Self::Found(entry) => Some(entry.to_string()),
        }
    }
}

impl Note for Option<Place> {
    fn read(&mut self, text: &str) -> Option<()> {
        *self = Some(place_of(serde_json::from_str(text).ok()?));
        Some(())
    }

    fn write(&self) -> Option<String> {
        self.map(|place| json!(pair_of(place)).to_string())
    }
}

impl Note for Option<Range<Place>> {
    fn read(&mut self, text: &str) -> Option<()> {
        let (start, end) = serde_json::from_str(text).ok()?;
        *self = Some(place_of(start)..place_of(end));
        Some(())
    }

    fn write(&self) -> Option<String> {
        self.as_ref().map(|range| json!([pair_of(range.start), pair_of(range.end)]).to_string())
    }
}

/// A field that is stored as its JSON.
trait Json: Serialize + DeserializeOwned + Default + PartialEq {}

impl Json for u64 {}
impl Json for Activity {}
impl Json for Option<Checkpoint> {}
impl Json for Option<TopicStart> {}
impl Json for Option<FirstSync> {}
impl Json for BTreeMap<String, Synced> {}

impl<T: Json> Note for T {
    fn read(&mut self, text: &str) -> Option<()> {
        *self = serde_json::from_str(text).ok()?;
        Some(())
    }

    fn write(&self) -> Option<String> {
        (*self != Self::default()).then(|| json!(self).to_string())
    }
}

/// A place as records store it: the ledger, and the entries before it there.
pub(crate) const fn pair_of(place: Place) -> (u64, u64) {
    (place.ledger.get(), place.entries)
}

pub(crate) const fn place_of(pair: (u64, u64)) -> Place {
    Place { ledger: LedgerId(pair.0), entries: pair.1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notes_of(release: &str) -> BTreeMap<String, String> {
        let file =
            format!("{}/tests/fixtures/released/{release}/anchor.json", env!("CARGO_MANIFEST_DIR"));
        let mut record: serde_json::Value = std::fs::read_to_string(file).unwrap().parse().unwrap();
        serde_json::from_value(record["notes"].take()).unwrap()
    }

    #[test]
    fn notes_of_release_0_1_2_are_read() {
        let notes = Notes::parse(&notes_of("0.1.2"));
        assert_eq!((notes.skipped, notes.evicted), (2, 96));
        assert_eq!(notes.unsent, Some(place_of((14, 4))..place_of((14, 6))));
        assert_eq!(notes.unsynced, Some(place_of((14, 3))));
        assert_eq!(notes.subscriptions["billing"].through, Some(place_of((2, 2))));
        assert!(notes.is_stalled_by("remote-not-writable") && notes.paused_for().is_some());
    }

    #[test]
    fn notes_of_releases_0_1_4_and_0_1_5_are_all_known() {
        for stored in ["0.1.4", "0.1.5"].map(notes_of) {
            let notes = Notes::parse(&stored);
            assert!(notes.will_compact && notes.copies.is_some());
            assert_ne!(notes.after_switch, Activity::default());
            assert_eq!(notes.unknown, BTreeMap::new());
        }
    }

    #[test]
    fn notes_of_releases_are_written_unchanged() {
        for stored in ["0.1.2", "0.1.3", "0.1.4", "0.1.5"].map(notes_of) {
            let written = Notes::parse(&stored).changes_since(Notes::default()).into_iter();
            assert_eq!(
                BTreeMap::from_iter(written.map(|(key, text)| (key.to_owned(), text.unwrap()))),
                stored
            );
        }
    }

    #[test]
    fn change_leaves_the_notes_of_a_later_release_alone() {
        let stored = r#"{"later":"x","skipped":"4","subscriptions":"{\"app\":{\"missing\":2,\"later\":1}}"}"#;
        let before = Notes::parse(&serde_json::from_str(stored).unwrap());
        assert_eq!(before.subscriptions["app"].missing, 2);
        let after = Notes { skipped: 0, ..before.clone() };
        assert!(!after.are_settled());
        assert_eq!(after.changes_since(before), [("skipped", None)]);
    }
}
