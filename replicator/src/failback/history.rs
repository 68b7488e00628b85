//! The receiver's side: what a topic holds of each origin, and the state of its restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use georepl_cursor::Position;

use super::Properties;
use super::id::{Id, NUMBER_MAX};
use super::lost::{LostByOrigin, LostEntries};
use super::marks::{Audience, Mark, Marks, find_position, position_property};
use super::tally::Tallies;
use crate::message::Facts;
use crate::session::{Incarnation, Watermark};
use crate::text_cause::TextCause;

/// A log ID is also the first incarnation of its cursors. This leaves room for the earlier log's seeks.
pub(super) const LOG_STEP: u64 = 1 << 20;

const PREFIX: &str = "history/";
const LOG: &str = "history/log";
const RESTORER: &str = "history/restorer/";
const RESTORING: &str = "history/restoring/";
const FIRST_RETURNED: &str = "history/returned/";
const MARK: &str = "history/mark/";
const RESTORED: &str = "history/restored/";
const TALLY: &str = "history/tally/";
const TALLIED: &str = "history/tallied/";
const TRIMMED: &str = "history/trimmed";
const SENDER_LOG: &str = "history/sender/";
const UNIDENTIFIED: &str = "history/unidentified/";
const INSTANCE: &str = "history/instance/";
const FIRST_LOG: &str = "history/first-log/";
const RESTORED_FIRST_LOG: &str = "history/restored-first-log";
const LOST: &str = "history/lost/";
const FIRST_INCARNATION: &str = "history/since/";

/// A topic's origin watermarks. They cover only durable entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// The topic's own log ID.
    pub(crate) log: u64,
    /// The cluster that this topic was restored from.
    pub(super) restorer: Option<Arc<str>>,
    /// While the restore is in progress: the restorer's position of its last entry.
    restoring: Option<Position>,
    pub(super) marks: Marks,
    /// The marks at the end of the restore. Until then, those that the restorer has announced.
    pub(super) restored: Marks,
    /// The messages of other origins that the restore has delivered.
    pub(super) tallies: Tallies,
    /// While the restore is in progress: the restorer's position of the last entry in the tallies.
    tallied: Option<Position>,
    /// Whether the restorer had trimmed its topic.
    pub(super) follows_trimmed: bool,
    /// This topic's position of the first message that was returned to it.
    pub(super) first_returned: Option<Position>,
    /// The origins of which it has messages that no mark covers.
    pub(super) unidentified: BTreeSet<Arc<str>>,
    /// For each sender, the instance ID of the region that its watermark belongs to.
    pub(super) instances: BTreeMap<Arc<str>, u64>,
    /// For each sender, the instance ID of the region that wrote its log 0. A topic that is created
    /// in a replaced region has that log ID too.
    pub(super) first_logs: BTreeMap<Arc<str>, u64>,
    /// The same for this topic's restored messages of its own cluster, or 0.
    pub(super) restored_first_log: u64,
    /// For each sender, the incarnation of its first handshake.
    first_incarnations: BTreeMap<Arc<str>, u64>,
    /// The log ID of each sender that was restored.
    pub(super) sender_logs: BTreeMap<Arc<str>, u64>,
    /// The copies whose originals their origin has lost.
    pub(crate) lost: LostByOrigin,
}

/// What a sender adds to its handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Request {
    /// The instance ID of its region, or 0.
    pub(super) instance: u64,
    /// The log ID of its topic.
    pub(super) log: u64,
    /// The position of the restore's last entry, until that is acknowledged.
    pub(super) restoring: Option<Position>,
    /// In the first handshake of a restore: the restorer's marks, which also cover what it has trimmed.
    pub(super) begins: Option<Marks>,
    /// With `begins`: whether it has trimmed any entry.
    pub(super) follows_trimmed: bool,
    /// With `begins`: the instance ID of the region that wrote its copies of the remote's log 0.
    pub(super) first_log: u64,
    /// What its last rejoin has found.
    pub(super) lost: Option<LostEntries>,
}

/// What a received entry means for the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Arrival {
    origin: Arc<str>,
    mark: Option<(Audience, Id)>,
    /// Its position at the sender.
    source: Position,
    is_restored: bool,
    is_returned: bool,
    /// The sender knows that the origin has lost the message.
    is_lost: bool,
}

/// Lets only a sender that knows of all returned messages return another one.
///
/// Several regions may have a message that the restore lacked. The others get a gap, and their next
/// handshake shows that it has arrived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Returns {
    accepted: u64,
    durable: u64,
    /// By sender: how many it has sent or seen in its handshake.
    seen: BTreeMap<Arc<str>, u64>,
}

impl Arrival {
    /// An entry without any of georepl's extensions: the sender's own, from its first log.
    pub(crate) fn plain(sender: &Arc<str>, source: Position, checksum: u32) -> Self {
        let id = Id { log: 0, position: source, checksum: Some(checksum) }.checked();
        let mark = id.map(|id| (Audience::Any, id));
        let origin = sender.clone();
        Self { origin, mark, source, is_restored: false, is_returned: false, is_lost: false }
    }

    pub(crate) fn of(
        facts: &Facts<'_>,
        sender: &Arc<str>,
        source: Position,
        checksum: u32,
    ) -> Self {
        let audience =
            facts.via().next().map_or(Audience::Any, |_| Audience::List(facts.audience()));
        let id = Id::with_source(facts, || Some((source, Some(checksum))));
        let foreign = facts.replicated_from().filter(|origin| *origin != &**sender);
        let tag = facts.origin_tag();
        Self {
            origin: foreign.map_or_else(|| sender.clone(), Arc::from),
            mark: id.map(|id| (audience, id)),
            source,
            is_restored: facts.is_restored(),
            is_returned: tag.is_returned,
            is_lost: tag.is_lost,
        }
    }

    pub(crate) const fn is_returned(&self) -> bool {
        self.is_returned
    }
}

impl Returns {
    /// Call it when the sender gets its response.
    pub(crate) fn opened(&mut self, sender: &Arc<str>) {
        match self.durable {
            0 => drop(self.seen.remove(sender)),
            durable => drop(self.seen.insert(sender.clone(), durable)),
        }
    }

    pub(crate) fn allows(&self, sender: &str) -> bool {
        self.seen.get(sender).copied().unwrap_or(0) == self.accepted
    }

    pub(crate) fn accepted(&mut self, sender: &Arc<str>) {
        self.accepted += 1;
        self.seen.insert(sender.clone(), self.accepted);
    }

    pub(crate) fn durable(&mut self) {
        self.durable += 1;
    }
}

impl History {
    /// How the refusal of a terminated topic ends if it was restored. Its log ID follows.
    const RESTORED_AS: &str = "; it was restored with log ID ";

    /// A terminated topic responds to no handshake, so its refusal has to reveal a restore.
    pub(crate) fn describe_terminated(&self, refusal: &str) -> String {
        match self.log {
            0 => refusal.to_owned(),
            log => format!("{refusal}{}{log}", Self::RESTORED_AS),
        }
    }

    pub(super) fn log_in_refusal(refusal: &str) -> Option<u64> {
        refusal.rsplit_once(Self::RESTORED_AS)?.1.parse().ok()
    }

    /// The cluster whose restore of this topic is in progress.
    pub(crate) fn restoring_from(&self) -> Option<&Arc<str>> {
        self.restorer.as_ref().filter(|_| self.restoring.is_some())
    }

    /// It changes when a restore of this topic begins or ends, and when a restored sender connects.
    pub(crate) fn restore_state(&self) -> (u64, bool, u64) {
        let senders = self.sender_logs.values().fold(0, |sum, log| log.wrapping_add(sum));
        (self.log, self.restoring.is_some(), senders)
    }

    /// Refuses every sender but the restorer until the restore has ended.
    pub(crate) fn admit(&self, sender: &str) -> Result<(), String> {
        match self.restoring_from() {
            Some(restorer) if **restorer != *sender => Err(format!(
                "{} {restorer}; wait for that restore, or run it again if it was interrupted; if \
                 it cannot be completed, delete the topic at the remote and restore it again",
                TextCause::BeingRestored
            )),
            _ => Ok(()),
        }
    }

    /// Takes an admitted sender's handshake. Returns whether a restore begins, which must end the
    /// sessions of all other senders.
    pub(crate) fn open(
        &mut self,
        sender: &Arc<str>,
        request: &Request,
        (incarnation, watermark): (Incarnation, Option<Watermark>),
        empty_at_us: Option<u64>,
    ) -> bool {
        self.first_incarnations.entry(sender.clone()).or_insert(incarnation.0);
        if request.log != 0 {
            self.sender_logs.insert(sender.clone(), request.log);
        }
        // In the watermark's incarnation another region is an error, which every handshake must report.
        if request.instance != 0
            && (watermark.is_none_or(|it| it.incarnation < incarnation)
                || !self.instances.contains_key(sender))
        {
            self.instances.insert(sender.clone(), request.instance);
        }
        if let Some(lost) = request.lost.as_ref().filter(|lost| lost.remote_log == self.log) {
            self.note_lost(sender, lost, watermark);
        }
        let Some((announced, now_us)) = request.begins.as_ref().zip(empty_at_us) else {
            if request.restoring.is_none() {
                self.abandon_restore();
            }
            return false;
        };
        let logs = announced.iter().map(|mark| mark.id.log).chain([self.log]);
        self.log = now_us.max(logs.max().unwrap_or(0) + LOG_STEP).min(NUMBER_MAX);
        (self.restorer, self.restoring) = (Some(sender.clone()), request.restoring);
        (self.restored, self.follows_trimmed) = (announced.clone(), request.follows_trimmed);
        self.restored_first_log = request.first_log;
        if self.restoring.is_none() {
            self.complete_restore();
        }
        true
    }

    /// Moves the sender's origin watermarks to the last message that the sender still has.
    fn note_lost(&mut self, sender: &Arc<str>, lost: &LostEntries, watermark: Option<Watermark>) {
        if !self.lost.insert(sender, lost) {
            return;
        }
        let LostEntries { log, since, last_kept, .. } = *lost;
        // The position of a lost copy can also be below that of a kept one.
        if let Some(position) = last_kept
            && watermark.is_some_and(|last| lost.include(Some(last.incarnation.0), last.position))
        {
            let id = Id { log, position, checksum: None };
            if !self.marks.raise(&Mark { origin: sender.clone(), audience: Audience::Any, id }) {
                self.unidentified.insert(sender.clone());
            }
        }
        let sent_since = watermark.filter(|last| last.incarnation.0 >= since);
        self.marks.lower(sender, log, last_kept.max(sent_since.map(|last| last.position)));
        self.restored.lower(sender, log, last_kept);
    }

    /// Whether the origin has lost the message that `sender` has sent in this incarnation.
    fn is_lost(&self, (sender, incarnation): (&str, Incarnation), arrival: &Arrival) -> bool {
        let incarnation = match *arrival.origin == *sender {
            true => Some(incarnation.0),
            false => arrival.is_restored.then_some(0),
        };
        arrival.is_lost
            || arrival.mark.is_some_and(|(_, id)| {
                let lost = self.lost.get(&arrival.origin, id.log);
                lost.is_some_and(|lost| lost.include(incarnation, id.position))
            })
    }

    /// Takes a durable entry at the position `at` or later. An entry may be recorded twice.
    pub(crate) fn record(&mut self, link: (&str, Incarnation), arrival: &Arrival, at: Position) {
        let (sender, _) = link;
        if !self.is_lost(link, arrival) {
            self.identify(sender, arrival);
        }
        if arrival.is_returned {
            self.first_returned.get_or_insert(at);
        }
        if self.restorer.as_deref() == Some(sender)
            && self.restoring.take_if(|last| *last <= arrival.source).is_some()
        {
            self.complete_restore();
        }
    }

    /// Raises the entry's origin watermark, or notes that it has none.
    fn identify(&mut self, sender: &str, arrival: &Arrival) {
        let Arrival { origin, mark, source, is_restored, .. } = arrival;
        let raise =
            |(audience, id)| self.marks.raise(&Mark { origin: origin.clone(), audience, id });
        let is_marked = mark.is_some_and(raise);
        if **origin == *sender
            && mark.is_some_and(|(_, id)| id.log == 0)
            && !self.sender_logs.contains_key(sender)
            && let Some(instance) = self.instances.get(sender)
        {
            self.first_logs.insert(origin.clone(), *instance);
        }
        let is_restorer = self.restorer.as_deref() == Some(sender);
        if let Some((_, id)) = mark.filter(|_| is_marked && is_restorer && **origin != *sender)
            && self.restoring.is_some()
            && self.tallied < Some(*source)
        {
            self.tallies.count(origin, id.log, id.position);
            self.tallied = Some(*source);
        }
        // The end of a restore that was not announced is unknown.
        if !is_marked || (*is_restored && !is_restorer && **origin != *sender) {
            self.unidentified.insert(origin.clone());
        }
    }

    /// Ends a restore that will not deliver its last entry. The announced marks do not apply then.
    pub(crate) fn abandon_restore(&mut self) {
        if self.restoring.take().is_some() {
            self.restored = self.marks.clone();
        }
    }

    fn complete_restore(&mut self) {
        for mark in self.restored.iter() {
            if !self.marks.raise(mark) {
                self.unidentified.insert(mark.origin.clone());
            }
        }
        self.restored = self.marks.clone();
    }

    /// Whether the sender's watermark was written by another region of the same name.
    pub(crate) fn knows_other_instance(&self, sender: &str, instance: u64) -> bool {
        instance != 0 && self.instances.get(sender).is_some_and(|known| *known != instance)
    }

    /// Whether this restored topic of the cluster `name` and `other` have copies of two different
    /// logs with the ID 0.
    pub(super) fn conflicts_with(&self, other: &Self, name: &str) -> bool {
        let is_other = |id: &u64| ![0, *id].contains(&self.restored_first_log);
        other.first_logs.get(name).is_some_and(is_other)
            && [self, other].iter().all(|side| side.marks.last(name, 0).is_some())
    }

    /// Whether the sender has connected from a log before this one.
    pub(super) fn knew_before(&self, sender: &str, log: u64) -> bool {
        self.first_incarnations.get(sender).is_some_and(|first| *first < log)
    }

    /// The response to a sender's handshake.
    pub(crate) fn response(&self, sender: &str) -> Properties {
        self.shown_to(sender).to_properties()
    }

    /// The history without what concerns only the other senders.
    pub(crate) fn shown_to(&self, sender: &str) -> Self {
        let mut history = self.clone();
        history.instances.retain(|cluster, _| **cluster == *sender);
        history.first_incarnations.retain(|cluster, _| **cluster == *sender);
        history.first_logs.retain(|cluster, _| **cluster == *sender);
        history.sender_logs.clear();
        history.lost.retain_origin(sender);
        history
    }

    /// Replaces the history among a cursor's properties.
    pub(crate) fn store_in(&self, properties: &mut Properties) {
        properties.retain(|name, _| !name.starts_with(PREFIX));
        properties.extend(self.to_properties());
    }

    fn to_properties(&self) -> Properties {
        let named =
            |prefix: &str, name: &str, value: u64| (format!("{prefix}{name}"), value.cast_signed());
        let mut properties = Properties::from([named(LOG, "", self.log)]);
        properties.extend(self.restorer.iter().map(|name| named(RESTORER, name, 0)));
        properties.extend(self.restoring.map(|last| position_property(RESTORING, last)));
        properties.extend(self.first_returned.map(|at| position_property(FIRST_RETURNED, at)));
        properties.extend(self.marks.to_properties(MARK));
        properties.extend(self.restored.to_properties(RESTORED));
        properties.extend(self.unidentified.iter().map(|name| named(UNIDENTIFIED, name, 0)));
        properties.extend(self.instances.iter().map(|(name, id)| named(INSTANCE, name, *id)));
        properties.extend(self.tallies.to_properties(TALLY));
        properties.extend(self.tallied.map(|last| position_property(TALLIED, last)));
        properties.extend(self.follows_trimmed.then(|| named(TRIMMED, "", 1)));
        properties.extend(self.sender_logs.iter().map(|(name, log)| named(SENDER_LOG, name, *log)));
        properties.extend(self.first_logs.iter().map(|(name, id)| named(FIRST_LOG, name, *id)));
        let restored = Some(self.restored_first_log).filter(|id| *id != 0);
        properties.extend(restored.map(|id| named(RESTORED_FIRST_LOG, "", id)));
        properties.extend(self.lost.to_properties(LOST));
        let first = self.first_incarnations.iter();
        properties.extend(first.map(|(name, it)| named(FIRST_INCARNATION, name, *it)));
        properties
    }

    /// `None` if the writer keeps no history. The error is the name of an invalid property.
    pub(crate) fn from_properties(properties: &Properties) -> Result<Option<Self>, String> {
        let Some(log) = properties.get(LOG) else { return Ok(None) };
        let named = |prefix: &'static str| {
            properties.iter().filter_map(move |(name, value)| {
                Some((Arc::from(name.strip_prefix(prefix)?), value.cast_unsigned()))
            })
        };
        Ok(Some(Self {
            log: u64::try_from(*log).ok().filter(|log| *log <= NUMBER_MAX).ok_or(LOG)?,
            restorer: named(RESTORER).next().map(|(name, _)| name),
            restoring: find_position(RESTORING, properties),
            marks: Marks::from_properties(MARK, properties)?,
            restored: Marks::from_properties(RESTORED, properties)?,
            first_returned: find_position(FIRST_RETURNED, properties),
            unidentified: named(UNIDENTIFIED).map(|(name, _)| name).collect(),
            instances: named(INSTANCE).collect(),
            tallies: Tallies::from_properties(TALLY, properties)?,
            tallied: find_position(TALLIED, properties),
            follows_trimmed: properties.contains_key(TRIMMED),
            sender_logs: named(SENDER_LOG).collect(),
            first_logs: named(FIRST_LOG).collect(),
            restored_first_log: named(RESTORED_FIRST_LOG).next().map_or(0, |(_, id)| id),
            first_incarnations: named(FIRST_INCARNATION).collect(),
            lost: LostByOrigin::from_properties(LOST, properties)?,
        }))
    }
}

impl Request {
    const BEGINS: &str = "begins";
    const FIRST_LOG: &str = "first-log";
    const INSTANCE: &str = "instance";
    /// Protocol 1 requires this field of a sender that reads the history in the response.
    const VERSION: &str = "version";
    const LOG: &str = "log";
    const LOST: &str = "lost/";
    const TRIMMED: &str = "trimmed";
    const MARK: &str = "mark/";
    const RESTORING: &str = "restoring/";

    pub(crate) fn to_properties(&self) -> Properties {
        let mut properties = Properties::new();
        let numbers = [
            (Self::VERSION, 1),
            (Self::INSTANCE, self.instance),
            (Self::LOG, self.log),
            (Self::FIRST_LOG, self.first_log),
            (Self::TRIMMED, self.follows_trimmed.into()),
        ];
        for (name, number) in numbers.into_iter().filter(|(_, number)| *number != 0) {
            properties.insert(name.to_owned(), number.cast_signed());
        }
        properties.extend(self.restoring.map(|last| position_property(Self::RESTORING, last)));
        properties.extend(self.lost.iter().flat_map(|lost| lost.to_properties(Self::LOST)));
        if let Some(marks) = &self.begins {
            properties.insert(Self::BEGINS.to_owned(), 1);
            properties.extend(marks.to_properties(Self::MARK));
        }
        properties
    }

    /// The error is the name of an invalid property.
    pub(crate) fn from_properties(properties: &Properties) -> Result<Self, String> {
        let marks = Marks::from_properties(Self::MARK, properties)?;
        Ok(Self {
            instance: properties.get(Self::INSTANCE).map_or(0, |id| id.cast_unsigned()),
            log: properties.get(Self::LOG).map_or(0, |log| log.cast_unsigned()),
            first_log: properties.get(Self::FIRST_LOG).map_or(0, |id| id.cast_unsigned()),
            follows_trimmed: properties.contains_key(Self::TRIMMED),
            restoring: find_position(Self::RESTORING, properties),
            begins: properties.contains_key(Self::BEGINS).then_some(marks),
            lost: LostEntries::from_properties(Self::LOST, properties)?,
        })
    }
}
