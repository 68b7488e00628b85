//! The replications of one `replicate` command.

use std::collections::HashMap;
use std::time::Duration;

use georepl::__private::{Finding, advice, group, scope};
use georepl::manager::{Manager, Options, Progress, Remote, Replication};
use georepl::{Error, ErrorKind};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::selection::Selection;
use crate::control::failure::Failure;
use crate::control::framing::{Inbox, Outbox};
use crate::control::owner::{Owner, RETRY_DELAY};
use crate::control::protocol::{ReplicateRequest, Replicated, Reply, Until};
use crate::control::request::{PROGRESS_INTERVAL, report};

/// The process may be killed, so it stores the counts of dropped entries so often.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(1);
const CLOSING_WAIT: Duration = Duration::from_secs(10);
const RECHECK_AFTER: Duration = Duration::from_secs(5);
/// How long the start waits for operations such as `seek` or `resume` on its topics.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(15);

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
    /// All replications have finished by themselves.
    has_ended: bool,
}

struct Member {
    topic: String,
    options: Options,
    /// An error means that the manager refused the topic, usually because it is busy.
    started: Result<Replication, Error>,
    /// The counters of its earlier runs, or of a deleted topic with the same name.
    earlier: Progress,
}

impl<'a> Group<'a> {
    pub(super) fn new(
        manager: &'a Manager,
        remote: &'a Remote,
        request: &ReplicateRequest,
        selection: Option<Selection>,
    ) -> Self {
        let (options, until) = (request.options(manager.has_pulsar_source()), request.until);
        let selection = selection.filter(|_| until == Until::Stopped);
        let (members, index) = Default::default();
        Self { manager, remote, options, until, selection, members, index, has_ended: false }
    }

    /// Starts the topics, and waits for an operation that has locked one. Cancel-safe.
    pub(super) async fn start(&mut self, topics: &[String]) {
        let Self { manager, remote, options, .. } = *self;

        let deadline = Instant::now() + OPERATION_TIMEOUT;
        for topic in topics.iter().filter(|topic| manager.is_in_shard(topic)) {
            self.add(topic.clone(), options);
            let member = self.members.last_mut().expect("it was just added");
            while member.waits_for_operation(manager, remote) && Instant::now() < deadline {
                sleep(RETRY_DELAY).await;
                member.started = manager.start(topic, remote, options);
            }
        }
    }

    /// Stops the replications. The future waits until they have finished.
    pub(super) fn stop(&self) -> impl Future<Output = ()> {
        self.started().for_each(Replication::stop);
        finished(&self.members)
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
        let (mut next_hand_over, mut unlisted, mut has_rechecked) = (next_report, None, false);
        let outcome = loop {
            let retries = self.until == Until::Stopped
                && (self.selection.is_some() || self.started().count() < self.members.len());
            let Self { members, selection, .. } = self;
            tokio::select! {
                listed = Selection::next_of(selection.as_mut()) => {
                    let cause = listed.as_ref().err().map(Error::to_string);
                    if let Some(cause) = cause.as_ref().filter(|_| cause != unlisted) {
                        let warnings = [format!("new topics are not replicated, because the listing fails: {cause}")];
                        // The next report notices a closed connection.
                        let _ = outbox.send(&Reply::Progress(json!({ "warnings": warnings }))).await;
                    }
                    unlisted = cause;
                    self.add_created(listed.unwrap_or_default());
                    continue;
                }
                () = finished(members), if !retries => {
                    if let Some(topic) = stopped_by_another(&self.members).await {
                        // An owner that shuts down stops its replications first.
                        match timeout(CLOSING_WAIT, owner.closing()).await {
                            Ok(()) => break Err(owner.shut_down("run the command again")),
                            Err(_) => break Err(Failure::failed(format!(
                                "{topic} was stopped before its backlog was replicated; run the command again"
                            ))),
                        }
                    }
                    if std::mem::replace(&mut has_rechecked, true) {
                        self.has_ended = true;
                        return Ok(());
                    }
                    self.recheck();
                    continue;
                }
                () = inbox.end() => break Ok(()),
                () = owner.closing() => break Err(owner.shut_down("run the command again")),
                () = sleep_until(next_report) => {}
            }
            next_report = Instant::now() + progress_interval(self.members.len());
            if next_hand_over <= Instant::now() {
                self.manager.hand_over_dropped().await;
                next_hand_over = Instant::now() + HAND_OVER_INTERVAL;
            }
            if retries {
                self.restart();
            }
            if let Err(error) = outbox.send(&Reply::Progress(report(self.report()))).await {
                break Err(error.into());
            }
        };
        self.stop().await;
        if outcome.is_err() {
            // The client adds these counts to those of the next owner.
            let _ = outbox.send(&Reply::Progress(report(self.report()))).await;
        }
        outcome
    }

    pub(super) fn report(&self) -> Replicated {
        let (from, to) = (self.manager.name().to_string(), self.remote.name().to_owned());
        Replicated {
            from,
            to,
            topics: self.members.iter().map(Member::progress).collect(),
            policies: Vec::new(),
        }
    }

    /// Whether each topic's backlog is replicated.
    pub(super) fn is_done(&self) -> bool {
        self.has_ended && self.members.iter().all(|it| it.progress().failed.is_none())
    }

    /// One warning for each notice.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut findings = Vec::new();
        for replication in self.started() {
            let notices =
                replication.notices().into_iter().map(String::from).chain(replication.repeats());
            findings
                .extend(notices.map(|it| Finding::new("notice", it).topic(replication.topic())));
        }
        let mut warnings =
            Vec::from_iter(group(&findings).iter().flat_map(|group| group.lines(usize::MAX)));
        let (misplaced, scope) =
            (Vec::from_iter(self.started().flat_map(advice)), scope(self.manager));
        warnings.extend(group(&misplaced).iter().map(|alike| alike.summary(&scope)));
        warnings
    }

    fn add(&mut self, topic: String, options: Options) {
        let started = self.manager.start(&topic, self.remote, options);
        self.index.insert(topic.clone(), self.members.len());
        self.members.push(Member { topic, options, started, earlier: Progress::default() });
    }

    pub(super) fn add_created(&mut self, created: Vec<String>) {
        let for_new_topic = self.options.for_new_topic();
        for topic in created {
            match self.index.get(&topic) {
                Some(&known) => self.members[known].options = for_new_topic,
                None if self.manager.is_in_shard(&topic) => self.add(topic, for_new_topic),
                None => {}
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

    /// Runs the topics again whose backlog the remote may have expired while it got the others.
    fn recheck(&mut self) {
        for member in &mut self.members {
            let is_due = |it: &Replication| {
                it.since_expiry_check() > Some(RECHECK_AFTER) && it.progress().failed.is_none()
            };
            if member.started.as_ref().is_ok_and(is_due) {
                member.earlier = member.progress();
                member.started = self.manager.start(&member.topic, self.remote, member.options);
            }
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

/// A topic that has neither drained nor failed. Call it after all have finished.
async fn stopped_by_another(members: &[Member]) -> Option<String> {
    for member in members {
        if let Ok(replication) = &member.started
            && replication.drained().await.is_err()
            && replication.progress().failed.is_none()
        {
            return Some(member.topic.clone());
        }
    }
    None
}

impl Member {
    /// Whether the topic is busy, but not with another replication.
    fn waits_for_operation(&self, manager: &Manager, remote: &Remote) -> bool {
        self.started.as_ref().is_err_and(|refused| refused.kind() == ErrorKind::Busy)
            && manager.replication(&self.topic, remote.name()).is_none()
    }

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
    progress.backlog_unknown = true;
    progress
}

/// A progress report lists every topic, so many topics make reports less frequent.
fn progress_interval(topics: usize) -> Duration {
    match topics {
        0..=20 => PROGRESS_INTERVAL,
        21..=1_000 => Duration::from_secs(1),
        _ => Duration::from_millis(topics as u64),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::future::maybe_done;
    use georepl::replicator::EmbeddedTopics;
    use georepl::{Admin, Region};

    use super::*;

    const ORDERS: &str = "persistent://public/default/orders";

    #[tokio::test]
    async fn start_waits_for_an_operation_on_its_topic() {
        let directory = tempfile::tempdir().unwrap();
        let west = Arc::new(Region::open(directory.path().join("west")).await.unwrap());
        let east = Remote::region(Arc::new(Region::builder().name("east").in_memory()));
        west.topic(ORDERS).await.unwrap();
        let (manager, options) = (Manager::new(west), Options::new().until_drained());
        manager.start(ORDERS, &east, options).unwrap().finished().await;

        let admin = Admin::new(manager.clone());
        // Each round polls the operation further, until it is suspended with the topic locked.
        let mut polls = 0;
        let operation = loop {
            let mut operation = Box::pin(maybe_done(async {
                admin.pause(ORDERS, "east").await.unwrap();
                admin.resume(ORDERS, "east").await.unwrap();
            }));
            polls += 1;
            for _ in 0..polls {
                tokio::task::yield_now().await;
                let _ = futures::poll!(&mut operation);
            }
            let Ok(too_early) = manager.start(ORDERS, &east, options) else { break operation };
            tokio::join!(operation, too_early.finished());
        };
        let request = json!({
            "to": "pulsar://127.0.0.1:1#east",
            "topics": [ORDERS],
            "until": Until::End,
            "create_topics": false,
            "settings": crate::control::protocol::ReplicateSettings::default(),
        });
        let request = serde_json::from_value(request).unwrap();
        let mut group = Group::new(&manager, &east, &request, None);
        tokio::join!(biased; group.start(&request.topics), operation);
        assert_eq!(group.started().count(), 1);
    }
}
