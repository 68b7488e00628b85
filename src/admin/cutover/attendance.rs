//! Tells when the applications have stopped. It does no I/O.
//!
//! An unload also leaves a topic without clients. They come back with a delay that doubles, so they get as much time
//! again as they may have been away.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::facts::{Load, Survey};
use super::growth::{Growth, QUIET_MAX, QUIET_MIN};
use super::mode::Request;
use super::report::Blocker;
use super::verdict::{applications, growing};

/// The longest delay of Pulsar's clients.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const RECONNECTION: Duration = Duration::from_secs(2);
/// A broker disconnects the clients up to this long before an unload shows.
const CLOSING: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub(super) struct Attendance {
    /// The partitions that have had a connected application.
    present: BTreeMap<String, Presence>,
    growth: BTreeMap<String, Growth>,
    pub(super) first_survey: Option<Instant>,
}

#[derive(Clone)]
struct Presence {
    clients: Vec<Blocker>,
    load: Load,
    surveyed: Instant,
    /// When it last had a client.
    seen: Instant,
    expected_until: Instant,
    /// How many clients an unload would disconnect, or has disconnected.
    expected: usize,
}

impl Attendance {
    /// Adds to a survey what only the earlier ones show.
    pub(super) fn on_survey(
        &mut self,
        topic: &str,
        now: Instant,
        survey: &mut Survey,
        request: Request<'_>,
    ) {
        if !request.mode.waits() {
            return;
        }
        self.first_survey.get_or_insert(now);
        let mut clients = applications(topic, survey, request);
        clients.retain(|it| !request.accepts(it.reason));
        survey.may_reconnect = self.on_clients(topic, now, survey.load, clients);
        if request.awaits_producers() {
            let quiet_max = if request.mode.awaits_declaration() { QUIET_MIN } else { QUIET_MAX };
            let end = survey.state.end;
            let growth = self.growth.entry(topic.into()).or_insert_with(|| Growth::new(end));
            growth.on_survey(now, end, survey.has_producer(), quiet_max);
            survey.is_growing = growth.is_in_use;
        }
    }

    /// Returns whether an application may be about to reconnect.
    fn on_clients(&mut self, topic: &str, now: Instant, load: Load, clients: Vec<Blocker>) -> bool {
        let mut new = Presence {
            expected: clients.len(),
            clients,
            load,
            surveyed: now,
            seen: now,
            expected_until: now,
        };
        match self.present.get(topic) {
            None if new.clients.is_empty() => return false,
            None => {}
            Some(old) => {
                let ((old_ledger, old_entries), (ledger, entries)) = (old.load, load);
                let was_unloaded = ledger != old_ledger && entries <= old_entries;
                let was_expected = old.surveyed < (old.seen + CLOSING).max(old.expected_until);
                new.expected_until = match was_unloaded && was_expected {
                    true => now + (now - old.seen).min(BACKOFF_MAX) + RECONNECTION,
                    false if new.clients.len() >= old.expected => now,
                    false => old.expected_until,
                };
                if new.clients.is_empty() || new.expected_until > now {
                    new.expected = old.expected;
                }
                if new.clients.is_empty() {
                    new.seen = old.seen;
                }
            }
        }
        let may_reconnect = new.expected_until > now;
        self.present.insert(topic.into(), new);
        may_reconnect
    }

    /// The partitions whose last survey does not show that their applications have stopped.
    pub(super) fn awaited(&self) -> Vec<String> {
        let awaited = self
            .present
            .iter()
            .filter(|(_, it)| !it.clients.is_empty() || it.expected_until > it.surveyed);
        let topics = BTreeSet::from_iter(awaited.map(|(topic, _)| topic).chain(self.growing()));
        topics.into_iter().cloned().collect()
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = Blocker> {
        let connected = self.present.values().flat_map(|it| it.clients.iter().cloned());
        connected.chain(self.growing().map(|topic| growing(topic)))
    }

    fn growing(&self) -> impl Iterator<Item = &String> {
        self.growth.iter().filter(|(_, it)| it.is_in_use).map(|(topic, _)| topic)
    }

    /// The partitions that have had a connected application.
    pub(super) fn used(&self) -> Vec<String> {
        self.present.keys().cloned().collect()
    }

    pub(super) fn last_seen(&self) -> Option<Instant> {
        let grown = self.growth.values().filter_map(|it| it.grown);
        self.present.values().map(|it| it.seen).chain(grown).max()
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::BlockerReason;
    use super::*;

    /// A producer is there at second 0, and at none of these surveys.
    fn is_awaited_after(surveys: &[(u64, Load)]) -> bool {
        let (mut attendance, start) = (Attendance::default(), Instant::now());
        attendance.on_clients(
            "t",
            start,
            (7, 100),
            vec![Blocker::new(BlockerReason::ProducerConnected, None, "p")],
        );
        for &(second, load) in surveys {
            attendance.on_clients("t", start + Duration::from_secs(second), load, Vec::new());
        }
        assert_eq!(attendance.last_seen(), Some(start));
        attendance.awaited() == ["t"]
    }

    #[test]
    fn stop_is_believed_again_once_all_clients_have_returned() {
        for (returned, is_awaited) in [(1, true), (2, false)] {
            let (mut attendance, start) = (Attendance::default(), Instant::now());
            for (second, ledger, clients) in [(0, 7, 2), (30, 8, 0), (35, 8, returned), (36, 8, 0)]
            {
                let clients =
                    vec![Blocker::new(BlockerReason::ProducerConnected, None, "p"); clients];
                attendance.on_clients(
                    "t",
                    start + Duration::from_secs(second),
                    (ledger, 0),
                    clients,
                );
            }
            assert_eq!(attendance.awaited() == ["t"], is_awaited);
        }
    }

    #[test]
    fn only_an_unload_gives_the_clients_time_to_return() {
        assert!(is_awaited_after(&[]));
        assert!(!is_awaited_after(&[(1, (7, 100))]));
        assert!(!is_awaited_after(&[(1, (8, 120))]), "a rollover");
        assert!(is_awaited_after(&[(20, (8, 0)), (41, (8, 0))]));
        assert!(!is_awaited_after(&[(20, (8, 0)), (42, (8, 0))]));
        assert!(is_awaited_after(&[(1, (7, 100)), (2, (8, 0))]), "the topic was closing");
        assert!(!is_awaited_after(&[(30, (7, 100)), (31, (8, 0))]), "they had stopped before");
    }
}
