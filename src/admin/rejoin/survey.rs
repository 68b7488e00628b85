//! Asks the remote about all topics, and sorts those that a rejoin has selected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use georepl_replicator::__private::{Received, Standing};

use super::Rejoin;
use crate::admin::Admin;
use crate::admin::asking::{Answers, describe_others, describe_standing};
use crate::error::{Error, ErrorKind};
use crate::manager::Remote;
use crate::manager::watermarks::{Checked, remote_only};

/// What the remote has of this source.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) answers: Answers,
    /// The remote's topics that the source lacks. `None` if the remote cannot list its topics.
    pub(super) only_at_remote: Option<Vec<(Arc<str>, Received)>>,
    /// The source's topics that the remote has a watermark for, each with its name there.
    copied: BTreeMap<String, Arc<str>>,
    /// The source's topics that the rejoin covers.
    selected: BTreeSet<String>,
    /// The operator has named the topics, so one that was never replicated is a mistake.
    are_named: bool,
}

/// The selected topics, by what remains to be done with them.
pub(super) struct Sorted<'a> {
    /// Has every topic without a conflict.
    pub(super) report: Rejoin,
    /// The topics of which the remote knows a later state.
    pub(super) conflicts: Vec<(&'a str, &'a Checked)>,
    /// The topics that need no seek and have copies, each with its name at the remote.
    pub(super) with_copies: Vec<(&'a str, &'a Arc<str>)>,
}

impl Admin {
    /// Selects the `named` topics, or all that match this admin's patterns.
    pub(super) async fn survey_for_rejoin(
        &self,
        remote: &Remote,
        named: &[String],
    ) -> Result<Survey, Error> {
        let answers = self.ask(remote.name(), &self.all_topics().await?).await;
        let mut errors = answers.values().filter_map(|answer| answer.as_ref().err());
        if let Some(outage) = errors.find(|error| error.kind() == ErrorKind::Unreachable) {
            return Err(outage.clone());
        }
        let copied = BTreeMap::from_iter(answers.iter().filter_map(|(topic, answer)| {
            let checked = answer.as_ref().ok()?.as_ref()?;
            checked.received.watermark.map(|_| (topic.clone(), checked.remote_topic.clone()))
        }));
        let mut survey =
            Survey { answers, copied, are_named: !named.is_empty(), ..Survey::default() };
        self.add_topics_without_cursor(remote, &mut survey).await?;

        let lacking = survey.only_at_remote.iter().flatten();
        let lacking = BTreeSet::from_iter(lacking.map(|(name, _)| remote.names.revert(name)));
        let selected = match named {
            [] => self.select(survey.answers.keys().chain(&lacking).cloned().collect())?,
            named => self.partitions_of(named).await?,
        };
        survey.selected = selected.into_iter().filter(|topic| !lacking.contains(topic)).collect();
        Ok(survey)
    }

    /// A topic may have got its cursor after the backup, or may not be in the backup at all.
    async fn add_topics_without_cursor(
        &self,
        remote: &Remote,
        Survey { answers, copied, only_at_remote, .. }: &mut Survey,
    ) -> Result<(), Error> {
        let known = Vec::from_iter(answers.iter().filter_map(|(topic, answer)| match answer {
            Ok(checked) => checked.as_ref().map(|checked| checked.remote_topic.clone()),
            Err(_) => Some(remote.topic_name(topic).into()),
        }));
        let Some(found) = remote_only::list(self.source().name(), remote, &known).await? else {
            return Ok(());
        };
        let only_at_remote = only_at_remote.insert(Vec::new());
        for (name, received) in found {
            let topic = remote.names.revert(&name);
            match answers.get_mut(&topic) {
                Some(answer @ Ok(None)) => {
                    let link = (&*topic, remote.name());
                    copied.insert(topic.clone(), name.clone());
                    *answer = Checked::without_cursor(self.source(), link, name, received).await;
                }
                _ => only_at_remote.push((name, received)),
            }
        }
        Ok(())
    }
}

impl Survey {
    pub(super) fn sort(&self, remote: &str) -> Sorted<'_> {
        let Self { answers, only_at_remote, copied, selected, are_named } = self;
        let names = |found: &[(Arc<str>, Received)]| {
            found.iter().map(|(name, _)| name.to_string()).collect()
        };
        let mut report = Rejoin {
            remote: remote.to_owned(),
            only_at_remote: only_at_remote.as_deref().map(names),
            unselected: describe_others(answers, &Vec::from_iter(selected.clone()), remote),
            ..Rejoin::default()
        };
        let (mut conflicts, mut with_copies) = (Vec::new(), Vec::new());
        for topic in selected {
            let cause = match answers.get(topic) {
                Some(Ok(Some(checked))) => match checked.comparison.standing {
                    Standing::Ahead => {
                        conflicts.push((&**topic, checked));
                        continue;
                    }
                    standing => describe_standing(standing, remote),
                },
                Some(Err(error)) => Some(error.to_string()),
                _ if copied.contains_key(topic) => None,
                _ if *are_named => Some(crate::source::never_replicated(topic, remote).to_string()),
                _ => continue,
            };
            if let Some(cause) = cause {
                report.failed.insert(topic.clone(), cause);
            } else {
                report.unchanged.push(topic.clone());
                with_copies.extend(copied.get(topic).map(|name| (&**topic, name)));
            }
        }
        Sorted { report, conflicts, with_copies }
    }
}
