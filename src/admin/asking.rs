//! Asks a remote what it has, for the operations that depend on that.
//!
//! A restore affects all topics. An operation that finds a loss in one topic therefore asks about the others too, so
//! that their losses are reported and hold retention.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use georepl_replicator::__private::{Fallback, Standing};

use super::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::Remote;
use crate::manager::watermarks::{Answer, Checked, ask, record};
use crate::source::{Link, Mode};

/// A handshake can change the cursor between a question and its record.
const QUESTIONS_MAX: usize = 3;

/// By topic.
pub(super) type Answers = BTreeMap<String, Answer>;

impl Admin {
    /// Asks the remote about all topics, and stores their losses, which then hold retention.
    pub(crate) async fn record_losses(&self, remote: &str) -> Result<(), Error> {
        let topics = self.all_topics().await?;
        let answers = self.ask(remote, &topics).await;
        let unstored = self.record_answers(remote, &topics, &answers).await?;
        if answers.is_empty() {
            return Err(Error::new(ErrorKind::Unreachable, "its address is unknown"));
        }
        let unasked = answers.into_values().filter_map(Result::err);
        unasked.chain(unstored.into_iter().flatten()).next().map_or(Ok(()), Err)
    }

    /// Stores a loss that a report has found in the copy of a broker's log, so that retention keeps the originals. A
    /// region's watch does that by itself.
    pub(super) async fn hold_loss(&self, link: Link<'_>, checked: &Checked) -> Result<(), Error> {
        if self.source().logs().is_some() && checked.comparison.standing == Standing::Lost {
            record(self.source(), self.manager.slots(), link, checked).await?;
        }
        Ok(())
    }

    /// For a command that has connected to the remote itself.
    pub(crate) fn with_remote(self, remote: Remote) -> Self {
        Self { remote: Some(Arc::new(remote)), ..self }
    }

    /// The topics of which a remote with watermarks may have lost entries, each with the cause. Unless it is a dry
    /// run, it stores every loss, also those of other topics.
    pub(super) async fn find_lost(
        &self,
        remote: &str,
        topics: &[String],
        mode: Mode,
    ) -> Result<BTreeMap<String, String>, Error> {
        let mut answers = self.ask(remote, topics).await;
        self.ask_about_others(remote, &answers, mode).await?;
        if mode.applies() {
            self.record_or_warn(remote, topics, &answers).await?;
        }
        answers.retain(|_, answer| match answer {
            // The remote lacks nothing but the backlog.
            Ok(Some(checked)) => checked.comparison.standing != Standing::Ahead,
            Ok(None) => false,
            Err(error) => error.kind() != ErrorKind::InvalidInput,
        });
        Ok(describe_others(&answers, &[], remote))
    }

    /// There is no answer if this process knows no way to the remote.
    pub(super) async fn ask(&self, remote: &str, topics: &[String]) -> Answers {
        let own = self.remote.as_deref().filter(|own| own.name() == remote).cloned();
        let remote = own.or_else(|| self.manager.watches().last_used(remote));
        let Some(remote) = remote.filter(|_| !self.source().is_pulsar()) else {
            return BTreeMap::new();
        };
        let answers = ask(self.source(), &remote, topics, Fallback::Handshakes).await;
        topics.iter().cloned().zip(answers).collect()
    }

    pub(super) async fn ask_and_record(
        &self,
        link @ (topic, remote): Link<'_>,
    ) -> Result<Option<Answer>, Error> {
        for _ in 0..QUESTIONS_MAX {
            let answer = self.ask(remote, &[topic.to_owned()]).await.remove(topic);
            let Some(Ok(Some(checked))) = &answer else { return Ok(answer) };
            if record(self.source(), self.manager.slots(), link, checked).await? {
                return Ok(answer);
            }
        }
        Err(Error::new(ErrorKind::Busy, "its cursor keeps changing; run this again"))
    }

    /// Returns each topic's failure.
    pub(super) async fn record_answers(
        &self,
        remote: &str,
        topics: &[String],
        answers: &Answers,
    ) -> Result<Vec<Option<Error>>, Error> {
        if topics.is_empty() {
            return Ok(Vec::new());
        }
        let store = |topic: String| {
            Box::pin(async move {
                let Some(Ok(Some(checked))) = answers.get(&topic) else { return None };
                // Another daemon asks by itself.
                if let Some(region) = self.source().region()
                    && region.other_owner(&topic).await.is_some()
                {
                    return None;
                }
                record(self.source(), self.manager.slots(), (&topic, remote), checked).await.err()
            })
        };
        self.for_topics(topics, store).await
    }

    /// If one of the `answers` shows a loss, asks about all other topics, and stores their losses unless it is a dry
    /// run. Returns those that need an operator, each with the cause.
    pub(super) async fn ask_about_others(
        &self,
        remote: &str,
        answers: &Answers,
        mode: Mode,
    ) -> Result<BTreeMap<String, String>, Error> {
        let shows_no_loss = |checked: &Checked| match checked.comparison.standing {
            // A remote that has forgotten a handshake has lost the topic, although it had confirmed no entry.
            Standing::New => checked.cursor.progress.incarnation == 0,
            standing => standing == Standing::Intact,
        };
        if answers.values().flatten().flatten().all(shows_no_loss) {
            return Ok(BTreeMap::new());
        }
        let mut others = self.all_topics().await?;
        others.retain(|topic| !answers.contains_key(topic));
        let answers = self.ask(remote, &others).await;
        if mode.applies() {
            self.record_or_warn(remote, &others, &answers).await?;
        }
        Ok(describe_others(&answers, &[], remote))
    }

    /// For topics that an operation does not change. Its report names them anyway.
    pub(super) async fn record_or_warn(
        &self,
        remote: &str,
        topics: &[String],
        answers: &Answers,
    ) -> Result<(), Error> {
        let errors = self.record_answers(remote, topics, answers).await?;
        for (topic, error) in topics.iter().zip(errors) {
            if let Some(error) = error {
                tracing::warn!(topic, remote, "cannot record what the remote has: {error}");
            }
        }
        Ok(())
    }

    /// Also those that the patterns leave out.
    pub(super) async fn all_topics(&self) -> Result<Vec<String>, Error> {
        self.clone().matching([]).topics().await
    }
}

/// What an operator has to do. `None` if both sides agree.
pub(super) fn describe_standing(standing: Standing, remote: &str) -> Option<String> {
    match standing {
        Standing::Intact | Standing::New => None,
        Standing::Lost => Some(format!("{remote} has lost entries; see georepl resend --dry-run")),
        Standing::Restored => Some(format!(
            "one side was restored from another region, and the next replication to {remote} sends what \
             it lacks; see georepl why"
        )),
        Standing::Ahead => Some(format!(
            "the source lost data, and {remote} knows a later state of this topic; see georepl rejoin --dry-run"
        )),
    }
}

/// The topics outside the selection that need an operator or could not be checked, each with the cause.
pub(super) fn describe_others(
    answers: &Answers,
    selected: &[String],
    remote: &str,
) -> BTreeMap<String, String> {
    let selected = BTreeSet::from_iter(selected);
    let describe = |(topic, answer): (&String, &Answer)| {
        let cause = match answer {
            Ok(checked) => describe_standing(checked.as_ref()?.comparison.standing, remote)?,
            Err(error) => error.to_string(),
        };
        Some((topic.clone(), cause))
    };
    answers.iter().filter(|(topic, _)| !selected.contains(topic)).filter_map(describe).collect()
}
