//! What a supervisor does beside the messages if its region is a backup of Pulsar.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use georepl_cursor::{ManagedCursor, ManagedLedger, Offset, Position};
use georepl_replicator::filter::Scope;
use georepl_replicator::source::LogSource;
use georepl_replicator::{Reason, Replicator};
use georepl_storage::{EntryId, LedgerId};
use tokio::time::sleep;

use super::{Outcome, Supervisor, drain};
use crate::error::Error;
use crate::manager::NOTICES;
use crate::manager::subscriptions::{
    Backup, Destination, LACKS_KEYS, Records, Restore, Step, SubscriptionPositions, may_lack_keys,
    resources,
};
use crate::manager::{Retries, Snapshot, State};
use crate::region::Region;
use crate::source::{RESTORES, RunOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const POSITIONS_INTERVAL: Duration = Duration::from_secs(2);

impl Supervisor {
    /// A restore ends with the subscriptions in the backup.
    pub(super) async fn drain_backup(
        &self,
        cursor: &ManagedCursor,
        replicator: &Replicator,
    ) -> Outcome {
        let (backup, mut relayed) = (cursor.ledger(), Ok(Records::default()));
        if let (Some(region), Some(Destination::Store(_))) =
            (self.source.region(), &self.remote.destination)
            && (self.options.forward || self.options.restore)
        {
            relayed = Records::load(region, self.replication.topic()).await;
        }
        let end = self.first_end.get().copied().unwrap_or_else(|| backup.end());
        let outcome = tokio::select! {
            outcome = drain(replicator) => outcome,
            never = self.relieve_quota(cursor, replicator) => match never {},
        };
        if matches!(outcome, Outcome::Drained)
            && let Err(error) = async { self.relay(relayed?, (backup, end)).await }.await
        {
            return Outcome::Blocked(error.to_string());
        }
        let mut retries = Retries::default();
        while matches!(outcome, Outcome::Drained)
            && let Err(error) = Box::pin(self.finish_restore(cursor)).await
        {
            if !retries.follow(Some(&error)).await {
                return Outcome::Blocked(error.to_string());
            }
        }
        outcome
    }

    /// Acknowledges the consumed messages of a restore while the remote blocks its producer, because
    /// they count against the backlog quota. The end of the restore reports any failure.
    async fn relieve_quota(&self, cursor: &ManagedCursor, replicator: &Replicator) -> Infallible {
        let mut restore = None;
        loop {
            sleep(POLL_INTERVAL).await;
            if !matches!(replicator.why().reason, Reason::RemoteNotWritable { .. }) {
                continue;
            }
            if restore.is_none() {
                restore = Box::pin(self.subscription_restore()).await.ok().flatten();
            }
            if let Some(restore) = &mut restore {
                let _ = Box::pin(restore.catch_up(cursor)).await;
            }
        }
    }

    /// `None` unless this replication restores subscriptions.
    async fn subscription_restore(&self) -> Result<Option<Restore>, Error> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        let destination = remote.destination.as_ref().filter(|_| self.options.restore);
        let Some(region) = self.source.region() else { return Ok(None) };
        Restore::of(region, topic, destination, &remote.topic_name(topic)).await
    }

    /// Prepares a Pulsar remote for the messages of a restore, if there are any to send.
    pub(super) async fn begin_restore(
        &self,
        region: &Region,
        has_messages: bool,
    ) -> Result<(), Error> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        if let Some(Destination::Pulsar(client)) =
            remote.destination.as_ref().filter(|_| has_messages)
        {
            Restore::check_unused((region, topic), client, &remote.topic_name(topic)).await?;
        }
        let Some(restore) = self.subscription_restore().await? else { return Ok(()) };
        restore.create().await
    }

    /// Gives another region the subscriptions and the schemas of a backup whose messages it gets. A
    /// Pulsar remote would get only the messages.
    pub(super) async fn forward_backup(
        &self,
        region: &Region,
        cursor: &ManagedCursor,
    ) -> Result<(), Error> {
        let Self { remote, options, replication, .. } = self;
        let is_relay = options.restore || options.forward;
        let is_unfinished = !options.restore && RunOptions::of(&cursor.progress()).restores;
        let is_store = matches!(remote.destination, Some(Destination::Store(_)));
        // A run that drains the backlog fails for this at its end.
        if !(is_relay || is_store || options.until_drained)
            && let Err(error) = self.require_restore(region, cursor).await
        {
            tracing::warn!(target: NOTICES, topic = replication.topic(), remote = remote.name(), "{error}");
        }
        let may_omit =
            is_unfinished || (cursor.backlog() > 0 && (options.until_drained || is_store));
        let Some(destination) = remote.destination.as_ref().filter(|_| is_relay || may_omit) else {
            return Ok(());
        };
        self.announce().await?;
        let (there, backup) = (remote.topic_name(replication.topic()), cursor.ledger());
        let (progress, entries) = (cursor.progress(), backup.end().since(backup.start()));
        let is_restored = options.restore || Scope::of(&progress, false).restore_before.is_some();
        let records = Records::load(region, replication.topic()).await?;
        if is_relay && !records.is_empty() {
            let instance = region.instance().await.map_err(Error::other)?;
            let is_whole = entries > 0 && backup.trimmed_entries().await == 0;
            let first = backup.position_of(backup.start()).filter(|_| is_whole);
            let (origins, first_ledger) = (records.origins(), first.map(|it| it.ledger.get()));
            self.note_run(Step::Relaying(Backup { origins, instance, first_ledger })).await?;
        }
        for positions in records.positions {
            let remedy = match destination {
                Destination::Store(store) if is_relay => {
                    // An existing copy keeps its positions until it has accepted the entries.
                    if store.is_unused(&there).await? {
                        let is_copy = positions.is_of_copy();
                        store
                            .store_indirect(&there, positions.relayed(backup, backup.end()).await)
                            .await?;
                        self.pass_loop_guard(cursor, is_copy).await?;
                    }
                    self.copy_schemas(&mut None).await?;
                    continue;
                }
                Destination::Store(_) => "its messages are sent only with --forward; add that",
                Destination::Pulsar(_) if is_unfinished => {
                    "its restore has not moved the subscriptions yet; finish it with --restore"
                }
                Destination::Pulsar(_)
                    if options.forward
                        && !is_restored
                        && (positions.has_subscriptions() || progress.last_published.is_none()) =>
                {
                    "--forward would leave out its subscriptions; use --restore instead"
                }
                Destination::Pulsar(_) => continue,
            };
            let error = Error::other(format!("this is a backup of Pulsar, and {remedy}"));
            if options.until_drained || is_store {
                return Err(error);
            }
            tracing::warn!(target: NOTICES, topic = replication.topic(), remote = remote.name(), "{error}");
        }
        Ok(())
    }

    /// A backup's entries may have been restored from the remote, or from an earlier copy of its name.
    /// If the source `is_copy`, only its present entries pass, so that two directories form no loop.
    async fn pass_loop_guard(&self, cursor: &ManagedCursor, is_copy: bool) -> Result<(), Error> {
        let last = match is_copy {
            true => cursor.last_position().await.map_err(Error::other)?,
            false => Some(Position::new(LedgerId(i64::MAX.cast_unsigned()), EntryId(0))),
        };
        cursor.store(&|it| Scope::note_new_remote(it, last)).await.map_err(Error::other)
    }

    /// Call it once a copy of the backup has the entries before `end`, which came with these records.
    async fn relay(&self, records: Records, copied: (&ManagedLedger, Offset)) -> Result<(), Error> {
        if records.is_empty() {
            return Ok(());
        }
        if let Some(Destination::Store(store)) = &self.remote.destination
            && !records.policies.is_empty()
        {
            let names = resources(&self.remote.topic_name(self.replication.topic()))?;
            for (mut record, name) in
                records.policies.into_iter().rev().zip(names.into_iter().rev())
            {
                record.resource = name;
                store.store_policies(record).await?;
            }
        }
        self.relay_positions(records.positions, copied).await?;
        self.note_run(Step::Relayed(records.runs)).await
    }

    /// Gives a copy of the backup the positions that the backup had with its entries before `end`.
    async fn relay_positions(
        &self,
        all: Vec<SubscriptionPositions>,
        (backup, end): (&ManagedLedger, Offset),
    ) -> Result<(), Error> {
        let Some(Destination::Store(store)) = &self.remote.destination else { return Ok(()) };
        let there = self.remote.topic_name(self.replication.topic());
        for positions in all {
            store.store_indirect(&there, positions.relayed(backup, end).await).await?;
        }
        Ok(())
    }

    /// Waits until a replication without `--forward` has filtered entries, and returns whether they are
    /// a backup's. A restore from the remote then finds that it is incomplete.
    pub(super) async fn omits_backup(&self, backup: &ManagedLedger) -> bool {
        let (Some(region), Some(Destination::Store(_))) =
            (self.source.region(), &self.remote.destination)
        else {
            return false;
        };
        let filtered = || self.replication.snapshot().counters.filtered;
        let before = filtered();
        while filtered() == before {
            sleep(POSITIONS_INTERVAL).await;
        }
        // A backup stores its positions before its first entry.
        let all = loop {
            match SubscriptionPositions::load(region, self.replication.topic()).await {
                Ok(all) => break all,
                Err(error) => self.warn(&error),
            }
            sleep(POSITIONS_INTERVAL).await;
        };
        let is_backup = !all.is_empty();
        if let Err(error) = self.relay_positions(all, (backup, backup.end())).await {
            self.warn(&error);
        }
        is_backup
    }

    /// Passes changed positions on, once the remote has the entries that the backup had with them.
    /// It returns if the remote takes none, or an idle topic has none.
    pub(super) async fn follow_backup(
        &self,
        backup: &ManagedLedger,
        cursor: Option<&ManagedCursor>,
    ) {
        let (Some(region), Some(Destination::Store(_))) =
            (self.source.region(), &self.remote.destination)
        else {
            return;
        };
        let (topic, mut sent) = (self.replication.topic(), Records::default());
        let (mut schema, mut has_failed) = (None, false);
        while cursor.is_some() || has_failed || !sent.is_empty() || {
            !Records::load(region, topic).await.is_ok_and(|it| it.is_empty())
        } {
            let pass_on = async {
                let (all, end) = (Records::load(region, topic).await?, backup.end());
                if !all.positions.is_empty() {
                    self.copy_schemas(&mut schema).await?;
                }
                if all == sent {
                    return Ok(());
                }
                // Only a handshake shows that the remote is not ahead of the backup.
                let is_behind = |it: &ManagedCursor| {
                    let Snapshot { connected, state, .. } = self.replication.snapshot();
                    it.mark_delete_offset() < end || !connected || state != State::Replicating
                };
                while cursor.is_some_and(is_behind) {
                    sleep(POLL_INTERVAL).await;
                }
                self.relay(all.clone(), (backup, end)).await?;
                sent = all;
                Ok::<_, Error>(())
            };
            let failure = pass_on.await.err();
            let had_failed = std::mem::replace(&mut has_failed, failure.is_some());
            if let Some(error) = failure.filter(|_| !had_failed) {
                self.warn(&format!("cannot copy the backup's subscription positions: {error}"));
            }
            sleep(POSITIONS_INTERVAL).await;
        }
    }

    /// Fails if a backup of Pulsar has sent nothing to a topic that cannot have had its messages.
    async fn require_restore(&self, region: &Region, cursor: &ManagedCursor) -> Result<(), Error> {
        let (remote, topic, backup) = (&self.remote, self.replication.topic(), cursor.ledger());
        let has_sent = cursor.progress().last_published.is_some() || backup.start() == backup.end();
        let Some(destination) = remote.destination.as_ref().filter(|_| !has_sent) else {
            return Ok(());
        };
        if SubscriptionPositions::load(region, topic).await?.is_empty() {
            return Ok(());
        }
        let first_ms = cursor.timestamp_ms(backup.start()).await.unwrap_or(0);
        match destination.is_unused(&remote.topic_name(topic), first_ms).await? {
            true => Err(Error::other(
                "this is a backup of Pulsar, and none of its messages were sent; add --restore",
            )),
            false => Ok(()),
        }
    }

    /// Gives a Pulsar remote the rest of a backup after its messages.
    async fn finish_restore(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        let is_pulsar = matches!(self.remote.destination, Some(Destination::Pulsar(_)));
        let Some(region) = self.source.region().filter(|_| is_pulsar) else { return Ok(()) };
        if !self.options.restore {
            return self.require_restore(region, cursor).await;
        }
        self.copy_schemas(&mut None).await?;
        // The subscriptions move even if the restore has left entries out.
        let (mut names, mut moved) = (Vec::new(), Ok(()));
        if let Some(restore) = self.subscription_restore().await? {
            names.extend(restore.names().cloned());
            moved = restore.advance(cursor).await.map(|has_unplaced| {
                if has_unplaced {
                    self.replication.add_notice(
                        "the backup does not show whether some messages were consumed, so all subscriptions \
                         deliver them; a copy of a backup lacks that for messages of other clusters",
                    );
                }
            });
        }
        if moved.is_ok() && RunOptions::of(&cursor.progress()).restores {
            cursor.store(&|it| _ = it.others.remove(RESTORES)).await.map_err(Error::other)?;
        }
        let (topic, there) =
            (self.replication.topic(), self.remote.topic_name(self.replication.topic()));
        let known = self.first_end.get().copied().unwrap_or_else(|| cursor.ledger().end());
        let created_ms = match &self.remote.destination {
            Some(Destination::Pulsar(client)) if client.has_admin() => {
                client.usage(&there).await?.0
            }
            _ => 0,
        };
        Restore::check_whole((region, topic), (cursor, known), (self.remote.name(), created_ms))
            .await
            .and(moved)?;
        let stored = SubscriptionPositions::load(region, topic).await?;
        if may_lack_keys(cursor.ledger(), &stored).await {
            self.replication.add_notice(LACKS_KEYS);
        }
        if stored.len() > 1 {
            self.replication.add_notice(
                "the backup has this topic from several clusters, so a subscription gets its backlog in \
                 each as of that one's last run; after a migration, it has consumed the old cluster's",
            );
        }
        if stored.is_empty() {
            self.replication.add_notice(
                "no subscriptions were restored, and the backup may lack messages; only one that was made \
                 with --subscriptions has the positions, and fails if it filters a message",
            );
        } else if let Some(Destination::Pulsar(client)) = &self.remote.destination
            && let Some(difference) = client.schema_difference(&there, &BTreeMap::new()).await?
        {
            return Err(Error::other(difference));
        }
        self.restore_policies(region).await?;
        self.check_kept(&Vec::from_iter(names.iter().map(String::as_str))).await
    }
}
