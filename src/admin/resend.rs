//! Asks a remote what it has lost, and sends that again.

use georepl_cursor::{ManagedLedger, Position, Progress, ReadError, StartAt};
use georepl_replicator::__private::{Received, Standing, checksum_of};
use georepl_replicator::failback;
use georepl_replicator::source::LogSource;

use super::Admin;
use super::asking::{Answers, describe_standing};
use super::remotes::RemoteChange;
use crate::error::Error;
use crate::finding::counted;
use crate::manager::watermarks::{Answer, Checked};
use crate::region::{Action, Contact, Request};
use crate::source::region::{lookup, loss, moves};
use crate::source::{Link, Mode, Move, Resend};

impl Admin {
    /// Asks the remote what it has of these topics, or of all if none is given, and seeks each to the
    /// first entry that the remote has lost. The report has those entries as its `backlog`, and names the topics that
    /// keep a hole. After finding a loss, it also asks about the topics that were not selected.
    ///
    /// The question goes to the [`Remote`](crate::manager::Remote) that the manager has last replicated to under this
    /// name, so keep that value.
    /// A topic that it cannot ask about is among the report's `failed`. Without such a remote, it still
    /// resends the losses that the cursors have stored.
    ///
    /// For a Pulsar source, it deletes the remote's topics and seeks all their partitions to the start. A topic is
    /// among the `failed` instead if it has anything that the source lacks, or if an application has used it.
    ///
    /// # Errors
    /// [`Unconfirmed`](crate::ErrorKind::Unconfirmed) if there is anything to resend, or as for
    /// [`pause_remote`](Self::pause_remote).
    pub async fn resend(
        &self,
        remote: &str,
        topics: &[String],
        mode: Mode,
    ) -> Result<RemoteChange, Error> {
        #[cfg(feature = "pulsar")]
        if self.source().is_pulsar() {
            return Box::pin(self.recopy(remote, topics, mode)).await;
        }
        let (mut report, _) = self.plan_change(remote, topics).await?;
        let topics = std::mem::take(&mut report.changed);
        let answers = &self.ask(remote, &topics).await;
        let plan = |topic: String| {
            Box::pin(async move { self.plan_resend((&topic, remote), answers.get(&topic)).await })
        };
        let plans = self.for_topics(&topics, plan).await?;
        report.backlog = 0;
        for (topic, plan) in topics.into_iter().zip(plans) {
            match plan {
                Ok(Some(plan)) => {
                    report.backlog += plan.entries;
                    report.lost += plan.deleted;
                    report.holes.extend(plan.hole.map(|hole| (topic.clone(), hole)));
                    report.changed.push(topic);
                }
                Ok(None) => report.unchanged.push(topic),
                Err(error) => drop(report.failed.insert(topic, error.to_string())),
            }
        }
        let is_refused = mode == Mode::Guarded && !report.changed.is_empty();
        let for_others = if is_refused { Mode::DryRun } else { mode };
        report.unselected = self.ask_about_others(remote, answers, for_others).await?;
        if is_refused {
            mode.guard(describe_cost(&report))?;
        }
        if !mode.applies() {
            return Ok(report);
        }
        self.record_unplanned(&mut report, answers).await?;
        if report.changed.is_empty() {
            return Ok(RemoteChange { done: true, ..report });
        }
        // The next suggested command must lead to the remote that has been asked.
        if let Some(asked) = &self.remote
            && let Some(address) = &*asked.unrecorded_address.lock().await
        {
            self.try_region()?
                .record_address(remote, address, Contact::Agreed)
                .await
                .map_err(Error::other)?;
        }
        let resend = async |topic: String| match self
            .at_owner(Request::new(Action::Resend, &topic, remote))
            .await?
        {
            true => Ok(true),
            false => Err(Error::other("its owner has found no loss; run this again")),
        };
        let mut report = self.carry_out(report, resend).await?;
        report.holes.retain(|topic, _| !report.failed.contains_key(topic));
        Ok(report)
    }

    /// Resends a topic of this process, from a new answer. Returns whether it had a loss.
    pub(super) async fn resend_here(
        &self,
        link @ (topic, remote): Link<'_>,
    ) -> Result<bool, Error> {
        let answer = self.ask_and_record(link).await?;
        let Some(plan) = self.plan_resend(link, answer.as_ref()).await? else { return Ok(false) };
        // A replicator that has started before the record does not know of the loss.
        if let Some(replication) = self.manager.replication(topic, remote) {
            replication.reloaded().await;
        }
        let access = self.manager.slots().access(topic, remote).await?;
        let cursor = self.cursor_for(topic, remote, Mode::Force).await?;
        // Another resend has been faster.
        if cursor.progress().loss.is_none() {
            return Ok(false);
        }
        cursor.store(&failback::announce_resend).await?;
        self.move_with(&access, link, Move::Seek(plan.to), Mode::Force).await.map(|_| true)
    }

    /// Stores the losses that an operator has to resolve, and removes those that are over.
    async fn record_unplanned(
        &self,
        report: &mut RemoteChange,
        answers: &Answers,
    ) -> Result<(), Error> {
        let topics = Vec::from_iter(report.unchanged.iter().chain(report.failed.keys()).cloned());
        let errors = self.record_answers(&report.remote, &topics, answers).await?;
        for (topic, error) in topics.into_iter().zip(errors) {
            report.failed.extend(error.map(|error| (topic, error.to_string())));
        }
        report.unchanged.retain(|topic| !report.failed.contains_key(topic));
        Ok(())
    }

    /// `None` if the remote has lost nothing. Without an answer, only a stored loss counts.
    async fn plan_resend(
        &self,
        (topic, remote): Link<'_>,
        answer: Option<&Answer>,
    ) -> Result<Option<Resend>, Error> {
        let checked = match answer {
            Some(Ok(None)) => return Ok(None),
            Some(Ok(checked)) => checked.as_ref(),
            Some(Err(error)) => return Err(error.clone()),
            None => None,
        };
        let Some(logs) = self.source().logs() else {
            return self.plan_in_region((topic, remote), checked).await;
        };
        if let Some(checked) = checked {
            self.hold_loss((topic, remote), checked).await?;
        }
        let stored = logs.cursor((topic, remote), Mode::DryRun).await?.progress();
        let progress = known_progress(stored, checked, remote)?;
        logs.plan_resend((topic, remote), &progress, |kept| checksum_at(kept, checked)).await
    }

    async fn plan_in_region(
        &self,
        (topic, remote): Link<'_>,
        checked: Option<&Checked>,
    ) -> Result<Option<Resend>, Error> {
        let region = self.try_region()?;
        let ledger = region.observe(topic).await?;
        let cursor = lookup::cursor_for(&ledger, remote, Mode::DryRun).await?;
        let progress = known_progress(cursor.progress(), checked, remote)?;
        let kept = failback::last_kept(&progress).map_err(Error::other)?;

        let is_empty =
            checked.is_some_and(|it| it.received.is_empty) && ledger.start() < ledger.end();
        // The remote would refuse a refill of a topic that its producers have created again.
        let is_recreated = checked.is_some_and(|checked| !checked.received.is_empty)
            && !loss::was_refilled_by(&cursor);
        if progress.loss.map_or(is_empty, |loss| loss.left.is_none() && !is_recreated)
            && let Some(advice) = loss::needs_refill(region, &cursor, remote).await?
        {
            return Err(Error::other(advice));
        }
        if progress.loss.is_none() {
            return Ok(None);
        }
        let to = match kept.filter(|kept| !ledger.is_trimmed(*kept)) {
            Some(kept) => {
                require_same_entry(&ledger, kept, checksum_at(kept, checked)).await?;
                StartAt::Position(Position::new(kept.ledger, kept.entry.next()))
            }
            None => StartAt::Earliest,
        };
        let entries = cursor.mark_delete_offset().since(moves::offset_of(&ledger, to)?);
        let (hole, deleted) = loss::unrecoverable(&ledger, &progress).await.unzip();
        Ok(Some(Resend { to, entries, deleted: deleted.unwrap_or(0), hole }))
    }
}

/// Fails unless it is known whether the remote has lost entries that a seek can resend.
fn check_standing(standing: Option<Standing>, has_loss: bool, remote: &str) -> Result<(), Error> {
    let cause = match standing {
        Some(Standing::Lost) => None,
        Some(standing) => describe_standing(standing, remote),
        None if has_loss => None,
        None => Some(format!(
            "cannot ask {remote}, because its address is unknown; give it with --to, or start the daemon"
        )),
    };
    cause.map_or(Ok(()), |cause| Err(Error::other(cause)))
}

/// The cursor's progress with the remote's answer, or else the `stored` one.
fn known_progress(
    stored: Progress,
    checked: Option<&Checked>,
    remote: &str,
) -> Result<Progress, Error> {
    let progress = checked.map_or(stored, |checked| checked.comparison.progress.clone());
    failback::last_kept(&progress).map_err(Error::other)?;
    let standing = checked.map(|checked| checked.comparison.standing);
    check_standing(standing, progress.loss.is_some(), remote).map(|()| progress)
}

/// The checksum of the remote's last entry, if that is `kept`.
fn checksum_at(kept: Position, checked: Option<&Checked>) -> Option<u32> {
    let Received { watermark, checksum, .. } = checked?.received;
    checksum.filter(|_| watermark.is_some_and(|last| last.position == kept))
}

async fn require_same_entry(
    topic: &ManagedLedger,
    kept: Position,
    theirs: Option<u32>,
) -> Result<(), Error> {
    match topic.read_at(kept).await {
        Ok(own) if theirs.is_none_or(|theirs| theirs == checksum_of(&own.payload)) => Ok(()),
        Ok(_) | Err(ReadError::NoSuchEntry { .. }) => Err(Error::other(Resend::OTHER_ENTRY)),
        Err(error) => Err(error.into()),
    }
}

fn describe_cost(report: &RemoteChange) -> String {
    let (entries, topics) =
        (counted(report.backlog, "entry"), counted(report.changed.len(), "topic"));
    let mut cost = format!("{entries} of {topics} would be sent again");
    if let Some(topic) = report.holes.keys().next() {
        let others = match report.holes.len() - 1 {
            0 => String::new(),
            others => format!(" and {}", counted(others, "other topic")),
        };
        cost += &format!(
            "; {topic}{others} would keep a hole, because the source has deleted lost entries"
        );
    }
    if !report.unselected.is_empty() {
        let topics = counted(report.unselected.len(), "other topic");
        cost += &format!("; the selection leaves out {topics} with a loss");
    }
    cost
}
