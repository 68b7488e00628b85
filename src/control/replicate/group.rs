//! The replications of one `replicate` command.

use std::collections::HashMap;
use std::time::Duration;

use georepl::Error;
use georepl::manager::{Manager, Options, Progress, Remote, Replication};
use tokio::time::{Instant, sleep_until};

use super::selection::Selection;
use crate::control::failure::Failure;
use crate::control::framing::{Inbox, Outbox};
use crate::control::owner::Owner;
use crate::control::protocol::{ReplicateRequest, Replicated, Reply, Until};
use crate::control::request::{PROGRESS_INTERVAL, report};

/// A progress report lists every topic, so many topics make reports less frequent.
const PROGRESS_DELAY_PER_TOPIC: Duration = Duration::from_micros(200);

/// Dropping it stops the replications.
pub(super) struct Group<'a> {
    manager: &'a Manager,
    remote: &'a Remote,
    options: Options,
    until: Until,
    /// Set if topics that are created later join the group.
    selection: Option<Selection>,
    members: Vec<Member>,
    /// The index of each topic in `members`.
    index: HashMap<String, usize>,
}

struct Member {
    topic: String,
    options: Options,
    /// An error means that the manager refused the topic, usually because it is busy.
    started: Result<Replication, Error>,
    /// The counters of a deleted topic with the same name.
    earlier: Progress,
}

impl<'a> Group<'a> {
    pub(super) fn start(
        manager: &'a Manager,
        remote: &'a Remote,
        request: &ReplicateRequest,
        selection: Option<Selection>,
    ) -> Self {
        let (options, until) = (request.options(), request.until);
        let selection = selection.filter(|_| until == Until::Stopped);
        let (members, index) = Default::default();
        let mut group = Self { manager, remote, options, until, selection, members, index };
        request.topics.iter().for_each(|topic| group.add(topic.clone(), options));
        group
    }

    /// Reports progress until all replications have finished, the client leaves, or the owner
    /// shuts down.
    pub(super) async fn follow(
        &mut self,
        owner: &Owner,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<(), Failure> {
        if let (None, Some(Member { started: Err(refused), .. })) =
            (self.started().next(), self.members.first())
        {
            return Err(refused.clone().into());
        }
        let mut next_report = Instant::now() + PROGRESS_INTERVAL;
        let outcome = loop {
            let retries = self.until == Until::Stopped
                && (self.selection.is_some() || self.started().count() < self.members.len());
            let Self { members, selection, .. } = self;
            tokio::select! {
                Ok(created) = Selection::next_of(selection.as_mut()) => {
                    self.add_created(created);
                    continue;
                }
                () = finished(members), if !retries => return Ok(()),
                () = inbox.end() => break Ok(()),
                () = owner.closing() => break Err(owner.shut_down("run the command again")),
                () = sleep_until(next_report) => {}
            }
            let topics = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
            next_report = Instant::now() + PROGRESS_INTERVAL.max(PROGRESS_DELAY_PER_TOPIC * topics);
            if retries {
                self.restart();
            }
            if let Err(error) = outbox.send(&Reply::Progress(report(self.report()))).await {
                break Err(error.into());
            }
        };
        self.started().for_each(Replication::stop);
        finished(&self.members).await;
        if outcome.is_err() {
            // The client adds these counts to those of the next owner.
            let _ = outbox.send(&Reply::Progress(report(self.report()))).await;
        }
        outcome
    }

    pub(super) fn report(&self) -> Replicated {
        let (from, to) = (self.manager.region().name().to_string(), self.remote.name().to_owned());
        Replicated { from, to, topics: self.members.iter().map(Member::progress).collect() }
    }

    fn add(&mut self, topic: String, options: Options) {
        let started = self.manager.start(&topic, self.remote, options);
        self.index.insert(topic.clone(), self.members.len());
        self.members.push(Member { topic, options, started, earlier: Progress::default() });
    }

    fn add_created(&mut self, created: Vec<String>) {
        let for_new_topic = self.options.for_new_topic();
        for topic in created {
            match self.index.get(&topic) {
                Some(&known) => self.members[known].options = for_new_topic,
                None => self.add(topic, for_new_topic),
            }
        }
    }

    /// Starts the topics that were refused, or deleted and created again.
    fn restart(&mut self) {
        for member in &mut self.members {
            let exists = self.selection.as_ref().map(|it| it.contains(&member.topic));
            match (&member.started, exists) {
                (Err(_), None | Some(true)) => {}
                (Ok(replication), Some(true)) if replication.has_finished() => {
                    member.earlier = member.progress();
                }
                _ => continue,
            }
            member.started = self.manager.start(&member.topic, self.remote, member.options);
        }
    }

    fn started(&self) -> impl Iterator<Item = &Replication> {
        self.members.iter().flat_map(|member| &member.started)
    }
}

async fn finished(members: &[Member]) {
    for member in members {
        if let Ok(replication) = &member.started {
            replication.finished().await;
        }
    }
}

impl Member {
    fn progress(&self) -> Progress {
        let mut progress = self.started.as_ref().map_or_else(
            |refused| {
                let mut progress = not_started(&self.topic, &refused.to_string());
                progress.failed = Some(refused.to_string());
                progress
            },
            Replication::progress,
        );
        progress.include(&self.earlier);
        progress
    }
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        self.started().for_each(Replication::stop);
    }
}

pub(super) fn not_started(topic: &str, why: &str) -> Progress {
    let mut progress = Progress::default();
    (progress.topic, progress.why) = (topic.to_owned(), why.to_owned());
    progress
}
