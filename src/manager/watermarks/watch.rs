//! Decides when a remote is asked, and acts on its answers.
//!
//! | When | Topics |
//! |---|---|
//! | The connection is new, or the interval has passed. | Those that this process follows |
//! | The first contact | Also those that only the remote has |
//! | A topic has shown a loss on either side, or a restore. | Also those that nothing replicates now |

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_replicator::__private::{Fallback, Received, Standing};
use georepl_replicator::metrics::ReplicationState;
use georepl_replicator::{OpenError, Reason as Stall};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use super::question::{Answer, CONCURRENT_TOPICS, PAGE_TOPICS, ask};
use super::queue::Queue;
use super::record::record;
use super::remote_only;
use crate::error::{Error, ErrorKind};
use crate::manager::assess::Reason;
use crate::manager::remote::Remote;
use crate::manager::replication::Replication;
use crate::manager::slots::Slots;
use crate::region::Region;
use crate::source::region::{RegionSource, lookup, stops};
use crate::source::{Mode, TopicSource};

/// How often the connection is checked. An open one needs no request for that.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The remote logs each refusal.
const REFUSED_INTERVAL: Duration = Duration::from_secs(30);
/// Many topics prolong the interval, which bounds the load on both sides.
const INTERVAL_PER_TOPIC: Duration = Duration::from_millis(100);
/// A remote without connections cannot restart unnoticed, and its idle replications repeat their
/// handshakes. The question is then needed only for paused ones, after so many intervals.
const INTERVALS_WITHOUT_CONNECTION: u32 = 120;
/// How long a report waits for a remote.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether this process may take ownership of a topic.
type MayOwn = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// What the replications from a region to one remote share.
pub(in crate::manager) struct RemoteWatch {
    region: Arc<Region>,
    pub(super) remote: Remote,
    slots: Slots,
    may_own: MayOwn,
    queue: Queue,
    state: Mutex<State>,
    wake: Notify,
    /// The supervisor that holds it runs the watch, so no task outlives the replications.
    schedule: tokio::sync::Mutex<Schedule>,
    asking_all: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The replications that follow their topics, each with the interval that it wants.
    followers: BTreeMap<String, (Replication, Duration)>,
    /// How often a topic has shown a loss, and how many of those a complete question has followed.
    suspicions: u64,
    answered_suspicions: u64,
    is_answering: bool,
    /// Dropped after the next round.
    refreshes: Vec<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Schedule {
    /// The connection on which the followers were last asked about.
    connection: Option<u64>,
    /// When that was, and the interval until the next time.
    asked: Option<(Instant, Duration)>,
    /// Whether the remote was asked for the topics that only it has. A restore needs a restart, so once is enough.
    has_listed: bool,
}

impl RemoteWatch {
    pub(in crate::manager) fn new(
        region: Arc<Region>,
        remote: Remote,
        slots: Slots,
        may_own: MayOwn,
    ) -> Self {
        let (queue, state, wake, schedule, asking_all) = Default::default();
        Self { region, remote, slots, may_own, queue, state, wake, schedule, asking_all }
    }

    /// Includes the replication in the questions, and runs the watch unless another one does.
    pub(in crate::manager) async fn follow(
        &self,
        replication: Replication,
        interval: Duration,
    ) -> Infallible {
        self.state.lock().followers.insert(replication.topic().into(), (replication, interval));
        let (mut schedule, mut delay) = (self.schedule.lock().await, POLL_INTERVAL.min(interval));
        loop {
            let _ = timeout(delay, self.wake.notified()).await;
            let _refreshes = std::mem::take(&mut self.state.lock().refreshes);
            delay = Box::pin(self.round(&mut schedule)).await;
        }
    }

    /// One topic has shown a loss or a restore, so all others have to be asked about.
    pub(in crate::manager) fn suspect(&self) {
        self.state.lock().suspicions += 1;
        self.wake.notify_one();
    }

    pub(super) fn is_suspect(&self) -> bool {
        let state = self.state.lock();
        state.answered_suspicions < state.suspicions
    }

    /// Whether the periodic question works. Otherwise idle replications repeat their handshakes.
    pub(in crate::manager) fn is_answering(&self) -> bool {
        self.state.lock().is_answering
    }

    /// Checks the connection now, and waits briefly for the question that this makes due.
    pub(super) async fn refresh(&self) {
        let is_running = self.schedule.try_lock().is_err();
        if is_running {
            let (sender, done) = oneshot::channel();
            self.state.lock().refreshes.push(sender);
            self.wake.notify_one();
            let _ = timeout(REFRESH_TIMEOUT, done).await;
        }
    }

    /// What the remote has of one topic. `None` if only a handshake can tell.
    pub(in crate::manager) async fn received(&self, topic: &str) -> Option<Received> {
        self.queue.ask(&self.region, &self.remote, &self.remote.topic_name(topic)).await
    }

    /// Returns the delay until the next round.
    async fn round(&self, schedule: &mut Schedule) -> Duration {
        let connection = self.remote.producer.connection_id(self.region.name()).await;
        let is_new = connection.as_ref().is_ok_and(|id| *id != schedule.connection);
        if is_new || schedule.asked.is_none_or(|(at, interval)| at.elapsed() >= interval) {
            // On the first connection, each replication has had its own handshake.
            let is_reconnected = is_new && schedule.asked.is_some();
            let (followers, mut interval) = self.followers();
            match self.ask_followers(&followers, is_reconnected).await {
                Ok(()) => schedule.connection = connection.clone().unwrap_or_default(),
                Err(error) => tracing::debug!(remote = self.remote.name(), "{error}; will retry"),
            }
            if !schedule.has_listed {
                let listed = remote_only::prepare_for_recreation(&self.region, &self.remote).await;
                schedule.has_listed = !listed.is_err_and(|error| {
                    tracing::debug!(remote = self.remote.name(), "{error}");
                    error.kind() == ErrorKind::Unreachable
                });
            }
            if connection == Ok(None) {
                self.state.lock().is_answering = false;
                interval = interval.saturating_mul(INTERVALS_WITHOUT_CONNECTION);
            }
            schedule.asked = Some((Instant::now(), interval));
        }
        self.ask_all_if_suspect().await;
        match connection {
            Ok(None)
                if !self.is_suspect()
                    && let Some((at, interval)) = schedule.asked =>
            {
                interval.saturating_sub(at.elapsed())
            }
            Err(OpenError::NotWritable(_)) => REFUSED_INTERVAL,
            _ => POLL_INTERVAL,
        }
    }

    /// With the interval for them.
    fn followers(&self) -> (Vec<Replication>, Duration) {
        let followers = &mut self.state.lock().followers;
        followers.retain(|_, (replication, _)| !replication.has_finished());
        let wanted = followers.values().map(|it| it.1).min().unwrap_or_default();
        let least = INTERVAL_PER_TOPIC.mul_f64(followers.len() as f64);
        (followers.values().map(|it| it.0.clone()).collect(), wanted.max(least))
    }

    async fn ask_followers(
        &self,
        followers: &[Replication],
        is_reconnected: bool,
    ) -> Result<(), Error> {
        let topics = |is_wanted: &dyn Fn(Reason) -> bool| {
            let wanted = followers.iter().filter(|it| is_wanted(it.assessment().reason));
            Vec::from_iter(wanted.map(|it| it.topic().to_owned()))
        };
        let own = topics(&|reason| reason != Reason::OwnedElsewhere);
        let mut asked = self.ask_about(&own, Fallback::None).await;
        self.state.lock().is_answering = asked.is_ok();
        if asked.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidInput) {
            let due = if is_reconnected { own } else { topics(&|it| it == Reason::Paused) };
            asked = self.ask_about(&due, Fallback::Handshakes).await;
        }
        if asked? {
            self.suspect();
        }
        Ok(())
    }

    /// After a failure, each topic without a replication has a stop record, so the caller may exit.
    pub(in crate::manager) async fn ask_all_if_suspect(&self) {
        let due = self.state.lock().suspicions;
        let _turn = self.asking_all.lock().await;
        if self.state.lock().answered_suspicions >= due {
            return;
        }
        let suspicions = self.state.lock().suspicions;
        let ask_all =
            async { self.ask_about(&self.all_topics().await?, Fallback::Handshakes).await };
        match ask_all.await {
            Ok(_) => self.state.lock().answered_suspicions = suspicions,
            Err(error) => tracing::debug!(remote = self.remote.name(), "{error}"),
        }
    }

    /// The remote's topics, except those for which another replication or process asks.
    async fn all_topics(&self) -> Result<Vec<String>, Error> {
        let (source, remote) = (&RegionSource(self.region.clone()), self.remote.name());
        let select = |topic: String| async move {
            let is_ours = match self.slots.replication(&topic, remote) {
                Some(_) => self.state.lock().followers.contains_key(&topic),
                None if !(self.may_own)(&topic) => false,
                None => {
                    let outline = source.outline(&topic).await;
                    outline.is_none_or(|(remotes, _)| remotes.iter().any(|it| it == remote))
                }
            };
            (is_ours && self.region.other_owner(&topic).await.is_none()).then_some(topic)
        };
        let selected = stream::iter(self.region.topics().await?).map(select);
        let selected: Vec<_> = selected.buffered(CONCURRENT_TOPICS).collect().await;
        Ok(selected.into_iter().flatten().collect())
    }

    /// Returns whether it has found a new loss. The error is that of a whole request.
    pub(in crate::manager) async fn ask_about(
        &self,
        topics: &[String],
        fallback: Fallback,
    ) -> Result<bool, Error> {
        let (source, mut result) = (RegionSource(self.region.clone()), Ok(false));
        // If the mapping gives a topic's name to another one, the watermark is the other one's.
        let has_own_name = |topic: &&String| self.remote.names.check(topic).is_ok();
        let topics = Vec::from_iter(topics.iter().filter(has_own_name).cloned());
        for page in topics.chunks(PAGE_TOPICS) {
            let answers = match &result {
                Ok(_) => ask(&source, &self.remote, page, fallback).await,
                Err(error) => Vec::from_iter(page.iter().map(|_| Err(Error::clone(error)))),
            };
            for answer in &answers {
                match answer {
                    Ok(Some(checked)) if checked.is_new_loss() => result = result.and(Ok(true)),
                    Err(error) if is_of_request(error) => result = Err(error.clone()),
                    _ => {}
                }
            }
            let act = |index: usize| self.act_or_warn(&page[index], &answers[index]);
            stream::iter(0..page.len()).for_each_concurrent(CONCURRENT_TOPICS, act).await;
        }
        result
    }

    async fn act_or_warn(&self, topic: &str, answer: &Answer) {
        if let Err(error) = Box::pin(self.act(topic, answer)).await {
            let remote = self.remote.name();
            tracing::warn!(topic, remote, "cannot record what the remote has: {error}");
        }
    }

    async fn act(&self, topic: &str, answer: &Answer) -> Result<(), Error> {
        let remote = self.remote.name();
        let standing = match answer {
            Ok(None) => return Ok(()),
            Ok(Some(checked)) => {
                let source = RegionSource(self.region.clone());
                record(&source, &self.slots, (topic, remote), checked).await?;
                Ok(checked.comparison.standing)
            }
            Err(error) => Err(error),
        };
        let Some(replication) = self.slots.replication(topic, remote) else {
            let cause = match standing {
                Ok(Standing::Restored) => "one side was restored since its last handshake".into(),
                Err(error) => format!("another topic has shown a loss; {error}"),
                Ok(_) => return Ok(()),
            };
            let ledger = lookup::topic_for(&self.region, topic, Mode::Force).await?;
            stops::record_unchecked(&ledger, remote, &cause).await;
            return Ok(());
        };
        // The handshake resolves or reports everything but a loss.
        let state = replication.assessment().state;
        let needs_handshake = match standing {
            Ok(Standing::Intact | Standing::Lost) => false,
            // A handshake in progress may be reading the whole topic.
            Ok(Standing::Restored) => {
                state != ReplicationState::Paused
                    && !replication
                        .why()
                        .is_some_and(|why| matches!(why.reason, Stall::Connecting { .. }))
            }
            Err(error) if is_of_request(error) => false,
            Ok(Standing::New | Standing::Ahead) | Err(_) => state == ReplicationState::Idle,
        };
        if needs_handshake {
            self.slots.access(topic, remote).await?.announce_change();
        }
        Ok(())
    }
}

fn is_of_request(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::InvalidInput)
}
