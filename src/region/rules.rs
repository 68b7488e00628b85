//! Reads and writes the replication rules that a region stores.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::handle::Region;
use super::holds::{Holds, normalized};
use super::stored_rules::{StoredRules, Wait, now_ms};
use crate::error::Error;

impl Region {
    pub(crate) const fn holds(&self) -> &Holds {
        &self.holds
    }

    /// Stores the rules of this process's manager.
    pub(crate) async fn store_rules(&self) -> Result<(), Arc<str>> {
        let applied = self.holds.applied();
        self.update_rules(|stored| stored.replace(applied.clone(), now_ms())).await
    }

    /// Lets these topics, or all if none is given, be trimmed without a cursor for the remote.
    pub(crate) async fn remove_from_rules(
        &self,
        remote: &str,
        topics: &[String],
    ) -> Result<(), Arc<str>> {
        let remove = |rules: &mut StoredRules| rules.remove_remote(remote, topics);
        self.holds.change_applied(remove);
        self.update_rules(remove).await
    }

    /// Keeps the matching topics from being trimmed for this time, by any process. A later call for the same patterns
    /// and address replaces it. The topics that the globs of `except` match are not held.
    #[doc(hidden)]
    pub async fn hold_except(
        &self,
        wait: Wait<'_>,
        except: &[String],
        time: Duration,
    ) -> Result<(), Error> {
        let now = now_ms();
        let until = now.saturating_add(time.as_millis().try_into().unwrap_or(u64::MAX));
        self.update_rules(|rules| rules.set_awaited(wait, except, until, now))
            .await
            .map_err(Error::other)
    }

    /// Whether a manager has left rules with the region.
    pub(crate) async fn has_stored_rules(&self) -> Result<bool, Arc<str>> {
        Ok(self.in_time(StoredRules::read(&*self.store)).await?.1.has_rules())
    }

    /// The remotes for which the stored rules, or the hold of a `replicate --follow`, keep a topic.
    pub(crate) async fn holding_remotes(&self, topic: &str) -> Result<BTreeSet<String>, Arc<str>> {
        let (_, rules) = self.in_time(StoredRules::read(&*self.store)).await?;
        let topic = normalized(&topic.into());
        let awaited = rules.awaited_for(&topic, now_ms()).filter_map(|it| it.name.as_deref());
        Ok(rules.remotes_of(&topic).chain(awaited).map(str::to_owned).collect())
    }

    /// The start time of the rule that holds a topic for the remote. `None` if all entries are due.
    pub(crate) async fn held_since(
        &self,
        (topic, remote): (&str, &str),
    ) -> Result<Option<SystemTime>, Arc<str>> {
        let (_, rules) = self.in_time(StoredRules::read(&*self.store)).await?;
        let topic = normalized(&topic.into());
        let is_awaited =
            rules.awaited_for(&topic, now_ms()).any(|it| it.name.as_deref() == Some(remote));
        let since = rules.since(&topic, remote).filter(|since| *since > 0 && !is_awaited);
        Ok(since.map(|since| UNIX_EPOCH + Duration::from_millis(since + 1)))
    }

    /// From when on the rules have held a topic's entries for the remote. The topic may have been
    /// created while no manager was running. For a rule's own replication, that is `None` unless it
    /// is before the rule's start.
    pub(crate) async fn covered_since(
        &self,
        (topic, remote): (&str, &str),
        is_of_rule: bool,
    ) -> Result<Option<SystemTime>, Arc<str>> {
        let (topic, mut own) = (normalized(&topic.into()), u64::MAX);
        let (_, mut stored) = self.in_time(StoredRules::read(&*self.store)).await?;
        if is_of_rule {
            let applied = self.holds.applied();
            own = applied.since(&topic, remote).unwrap_or(0);
            stored.replace(applied, now_ms());
        }
        let since = stored.since(&topic, remote).filter(|since| *since < own);
        Ok(since.map(|since| UNIX_EPOCH + Duration::from_millis(since + 1)))
    }

    async fn update_rules(&self, change: impl Fn(&mut StoredRules)) -> Result<(), Arc<str>> {
        self.before_write().await?;
        self.in_time(StoredRules::update(&*self.store, change)).await?;
        self.in_time(self.holds.load(&*self.store)).await
    }
}
