//! Keeps a topic from being trimmed until it has the replication cursors that it needs.
//!
//! Only a cursor makes retention keep an entry, and a manager creates cursors some time after a
//! topic has opened. Every trim therefore asks [`Holds`] first. A topic is held in four cases:
//!
//! | Case | Ends when |
//! |---|---|
//! | A rule or a started replication names a remote | The remote has its cursor |
//! | The rules have a policy | The policy has answered, and its remotes have their cursors |
//! | A topic watch has not handled the topic yet | Its caller asks for the next change |
//! | A command has a [`PatternHold`] or a stored wait for it | The remote has its cursor, or the command has ended |
//!
//! The rules are also [stored](super::stored_rules), so the first two cases apply after a restart
//! and in every other process. So does a stored wait.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::{ManagedLedger, WeakManagedLedger, full_name};
use georepl_storage::{MetadataError, MetadataStore, Version};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::stored_rules::{Awaited, StoredRules, now_ms};
use crate::pattern::Pattern;

/// Replication cursors have Pulsar's names.
pub(crate) const CURSOR_PREFIX: &str = "pulsar.repl.";
pub(crate) const OTHER_RULES: &str = "another process has applied other rules to the region, and each replicates its topics by its own; give all daemons the same rules";
/// How often a region on BookKeeper reads the rules that other processes have stored.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub(crate) struct Holds(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    stored: (Option<Version>, StoredRules),
    /// The rules of this process's manager.
    applied: Option<StoredRules>,
    round: Round,
    /// The remotes of the topics for which the policy has answered in this round.
    routes: HashMap<Arc<str>, Vec<String>>,
    /// Each [`Hold`] has a clone of the value.
    holds: BTreeMap<Key, Arc<Notify>>,
    patterns: Vec<Arc<[Pattern]>>,
    /// The topics whose trim was refused.
    refused: HashMap<Arc<str>, WeakManagedLedger>,
    /// Those of them whose hold has been logged.
    explained: HashSet<Arc<str>>,
}

/// A topic's full name, and the remote whose cursor it needs. Without one it is held in any case.
type Key = (Arc<str>, Option<Arc<str>>);

/// Identifies a change of the rules or the policy. A lookup of an earlier round does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Round(u64);

/// Holds a topic until it is dropped.
pub(crate) struct Hold {
    holds: Holds,
    key: Key,
    /// `None` only during the drop.
    opened: Option<Arc<Notify>>,
}

/// Holds the matching topics until it is dropped.
pub(super) struct PatternHold(Holds, Arc<[Pattern]>);

impl State {
    fn holds_of(&self, topic: &Arc<str>) -> impl Iterator<Item = (&Key, &Arc<Notify>)> {
        self.holds.range((topic.clone(), None)..).take_while(move |(key, _)| key.0 == *topic)
    }

    fn is_held(&self, topic: &Arc<str>) -> bool {
        self.holds_of(topic).any(|(key, _)| key.1.is_none())
    }

    fn has_pattern(&self, topic: &str) -> bool {
        self.patterns.iter().flat_map(|it| it.iter()).any(|it| it.matches(topic))
    }

    fn stored_wait(&self, topic: &str, cursors: &[String]) -> Option<&Awaited> {
        let mut waits = self.stored.1.awaited_for(topic, now_ms());
        waits.find(|it| it.name.as_ref().is_none_or(|it| !has_cursor(cursors, it)))
    }

    /// Logs a hold that nothing in this process is about to end, and returns whether it did.
    fn explain(&self, topic: &Arc<str>, cursors: &[String]) -> bool {
        if self.is_held(topic) || self.has_pattern(topic) {
            return false;
        }
        let mut starting = self.holds_of(topic).map(|(key, _)| key.1.as_deref());
        match self.stored_wait(topic, cursors) {
            Some(wait) if starting.any(|it| it == wait.name.as_deref()) => return false,
            Some(Awaited { patterns, to, .. }) => tracing::warn!(
                topic = &**topic,
                "the topic is not trimmed, because replicate --follow awaits {patterns:?} for {to}; \
                 if that command was killed, run it again and stop it, or wait 24 h"
            ),
            None if self.applied.is_some() || starting.next().is_some() => return false,
            None => tracing::warn!(
                topic = &**topic,
                "the topic is not trimmed, because the region's replication rules have not been \
                 applied to it; start the daemon or manager, or run georepl remote remove"
            ),
        }
        true
    }

    fn awaits_cursor(&self, topic: &Arc<str>, cursors: &[String]) -> bool {
        let by_rules =
            self.applied.iter().chain([&self.stored.1]).flat_map(|it| it.remotes_of(topic));
        let by_holds = self.holds_of(topic).filter_map(|(key, _)| key.1.as_deref());
        self.has_pattern(topic)
            || self.stored_wait(topic, cursors).is_some()
            || !by_rules.chain(by_holds).all(|remote| has_cursor(cursors, remote))
    }

    fn may_trim(&self, topic: &Arc<str>, cursors: &[String]) -> bool {
        let routes = self.routes.get(topic);
        let by_policy = || routes.is_some_and(|all| all.iter().all(|it| has_cursor(cursors, it)));
        !self.awaits_cursor(topic, cursors)
            && !self.is_held(topic)
            && (!self.applied.as_ref().unwrap_or(&self.stored.1).policy || by_policy())
    }
}

fn has_cursor(cursors: &[String], remote: &str) -> bool {
    cursors.iter().any(|it| it.strip_prefix(CURSOR_PREFIX) == Some(remote))
}

impl Holds {
    /// Holds a topic until it has the remote's cursor, or without a remote in any case.
    pub(crate) fn hold(&self, topic: &Arc<str>, remote: Option<Arc<str>>) -> Hold {
        let key = (normalized(topic), remote);
        let opened = Some(self.0.lock().holds.entry(key.clone()).or_default().clone());
        Hold { holds: self.clone(), key, opened }
    }

    pub(super) fn hold_matching(&self, patterns: Vec<Pattern>) -> PatternHold {
        let hold = PatternHold(self.clone(), patterns.into());
        self.0.lock().patterns.push(hold.1.clone());
        hold
    }

    /// The named remotes of the stored waits for a topic.
    pub(crate) fn awaited_remotes(&self, topic: &str) -> Vec<String> {
        let (topic, state) = (normalized(&topic.into()), self.0.lock());
        state.stored.1.awaited_for(&topic, now_ms()).filter_map(|it| it.name.clone()).collect()
    }

    /// Whether a remote's missing cursor keeps the topic's entries.
    pub(crate) fn awaits_cursor(&self, ledger: &ManagedLedger) -> bool {
        let cursors = ledger.cursors();
        self.0.lock().awaits_cursor(&normalized(&ledger.name().into()), &cursors)
    }

    /// Forgets the policy's answers, and replaces this process's rules if there are new ones.
    pub(crate) fn begin_round(&self, rules: Option<StoredRules>) -> Round {
        self.change(None, |state| {
            state.applied = rules.or_else(|| state.applied.take());
            state.routes.clear();
            state.round.0 += 1;
            state.round
        })
    }

    /// Records the policy's answer for a topic, or that there is none.
    pub(crate) fn set_routes(&self, round: Round, topic: &Arc<str>, remotes: Option<Vec<String>>) {
        self.change(Some(topic), |state| match remotes.filter(|_| round == state.round) {
            Some(remotes) => drop(state.routes.insert(topic.clone(), remotes)),
            None => drop(state.routes.remove(topic)),
        });
    }

    /// The rules of this process's manager.
    pub(super) fn applied(&self) -> StoredRules {
        self.0.lock().applied.clone().unwrap_or_default()
    }

    /// Whether the stored rules differ from this process's. Another process has applied them, or
    /// this one is about to store its own.
    pub(crate) fn has_other_rules(&self) -> bool {
        let state = self.0.lock();
        state.applied.as_ref().is_some_and(|applied| !applied.has_routes_of(&state.stored.1))
    }

    pub(super) fn change_applied(&self, change: impl FnOnce(&mut StoredRules)) {
        self.change(None, |state| state.applied.as_mut().map(change));
    }

    /// Call it before anything else uses a topic that has just opened.
    pub(super) fn guard(&self, ledger: &ManagedLedger) {
        let (holds, topic) = (self.clone(), normalized(&ledger.name().into()));
        self.0.lock().holds_of(&topic).for_each(|(_, opened)| opened.notify_one());
        ledger.set_trim_guard(move |ledger| {
            let (cursors, mut state) = (ledger.cursors(), holds.0.lock());
            if state.may_trim(&topic, &cursors) {
                state.refused.remove(&topic);
                state.explained.remove(&topic);
                return true;
            }
            state.refused.insert(topic.clone(), ledger.downgrade());
            if !state.explained.contains(&topic) && state.explain(&topic, &cursors) {
                state.explained.insert(topic.clone());
            }
            false
        });
    }

    /// Reads the stored rules.
    pub(super) async fn load(&self, store: &dyn MetadataStore) -> Result<(), MetadataError> {
        let read = StoredRules::read(store).await?;
        if read.0 > self.0.lock().stored.0 {
            self.change(None, |state| {
                // Another read may have overtaken this one.
                if read.0 > state.stored.0 {
                    state.stored = read;
                }
            });
        }
        Ok(())
    }

    /// Follows the rules that other processes store. The last known ones apply after a failure.
    pub(super) async fn follow(self, store: Arc<dyn MetadataStore>) {
        let mut polls_with_others = 0_u32;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            polls_with_others =
                if self.has_other_rules() { polls_with_others.saturating_add(1) } else { 0 };
            if polls_with_others == 2 {
                tracing::warn!("{OTHER_RULES}");
            }
            if let Err(error) = self.load(&*store).await {
                tracing::debug!("cannot read the region's replication rules: {error}");
            }
        }
    }

    /// Changes the state, and repeats the refused trim of one topic or of all.
    fn change<T>(&self, topic: Option<&Arc<str>>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let result = change(&mut state);
        let refused: Vec<_> = match topic {
            Some(topic) => state.refused.remove(topic).into_iter().collect(),
            None => std::mem::take(&mut state.refused).into_values().collect(),
        };
        drop(state);
        refused.iter().filter_map(WeakManagedLedger::upgrade).for_each(|it| it.trim_if_due());
        result
    }
}

impl Hold {
    /// Waits until this process opens or creates the topic. It may also report an earlier opening.
    pub(crate) async fn topic_opened(&self) {
        self.opened.as_ref().expect("it is set until the drop").notified().await;
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.change(Some(&self.key.0), |state| {
            if self.opened.take().is_some_and(|opened| Arc::strong_count(&opened) == 2) {
                state.holds.remove(&self.key);
            }
        });
    }
}

impl Drop for PatternHold {
    fn drop(&mut self) {
        self.0.change(None, |state| state.patterns.retain(|it| !Arc::ptr_eq(it, &self.1)));
    }
}

pub(super) fn normalized(topic: &Arc<str>) -> Arc<str> {
    full_name(topic).ok().filter(|full| full != &**topic).map_or_else(|| topic.clone(), Arc::from)
}
