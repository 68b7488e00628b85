//! Follows the set of a source's topics.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use super::context::Context;
use crate::error::{Error, ErrorKind};
use crate::pattern::Pattern;
use crate::region::{Hold, TopicEvent};
use crate::source::Depth;

/// The replications start first.
const UNMATCHED_DELAY: Duration = Duration::from_secs(5);
const UNMATCHED_SPACING: Duration = Duration::from_millis(100);

/// Reports the topics of a source as they are created and deleted.
///
/// Changes by this process are reported at once. On BookKeeper, on Pulsar and for a broker's own logs
/// it also lists the topics periodically, to find the other changes.
///
/// A topic that this process creates is not trimmed until [`changed`](Self::changed) has returned it
/// and is called again. Start its replications in between.
pub struct TopicWatch {
    context: Arc<Context>,
    /// A Pulsar source lists only these.
    patterns: Vec<Pattern>,
    interval: Arc<Mutex<Duration>>,
    /// Only a region has them.
    events: Option<UnboundedReceiver<TopicEvent>>,
    topics: BTreeSet<Arc<str>>,
    /// For the new topic that the caller is handling.
    hold: Option<Hold>,
    next_scan: Option<Instant>,
    /// Stored here, so that a cancelled call does not restart it.
    scan: Option<BoxFuture<'static, Result<Vec<String>, Error>>>,
}

impl TopicWatch {
    pub(super) fn new(context: Arc<Context>, interval: Arc<Mutex<Duration>>) -> Self {
        let (events, topics) =
            (context.source.region().map(|it| it.topic_events()), BTreeSet::new());
        let patterns = vec![Pattern::unchecked("*")];
        let mut watch = Self {
            context,
            patterns,
            interval,
            events,
            topics,
            hold: None,
            next_scan: None,
            scan: None,
        };
        watch.rescan();
        watch
    }

    /// Lists only the topics of a Pulsar source that match these patterns, which needs fewer
    /// permissions. A region lists all its topics. Returns whether the listing changes.
    pub fn restrict(&mut self, patterns: Vec<Pattern>) -> bool {
        let globs = |patterns: &[Pattern]| Vec::from_iter(patterns.iter().map(Pattern::to_string));
        let changes = self.context.source.is_pulsar() && globs(&patterns) != globs(&self.patterns);
        self.patterns = patterns;
        self.rescan();
        changes
    }

    /// Waits for the next listing or event, and returns the full names of the topics that it has
    /// added or removed, which may be none. The first call returns all topics. Cancel-safe.
    ///
    /// # Errors
    /// The topics cannot be listed. The known topics stay as they are, and the next call retries.
    pub async fn changed(&mut self) -> Result<Vec<Arc<str>>, Error> {
        self.hold = None;
        loop {
            // Events wait during a scan, so that an older listing never overrides them.
            if let Some(scan) = &mut self.scan {
                let listed = scan.await;
                let repeats =
                    listed.is_err() || self.context.source.region().is_none_or(|it| it.is_shared());
                let next = Instant::now().checked_add(*self.interval.lock());
                (self.scan, self.next_scan) = (None, next.filter(|_| repeats));
                let listed: BTreeSet<Arc<str>> = listed?.into_iter().map(Arc::from).collect();
                let changed = listed.symmetric_difference(&self.topics).cloned().collect();
                self.topics = listed;
                return Ok(changed);
            }
            let due = self.next_scan;
            tokio::select! {
                biased;
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => self.rescan(),
                Some(Some(event)) = OptionFuture::from(self.events.as_mut().map(|it| it.recv())) => match event {
                    TopicEvent::Opened(name, hold) if self.topics.insert(name.clone()) => {
                        self.hold = Some(hold);
                        return Ok(vec![name]);
                    }
                    TopicEvent::Deleted(name) if self.topics.remove(&name) => return Ok(vec![name]),
                    _ => {}
                },
                else => std::future::pending().await,
            }
        }
    }

    /// Whether the topic existed at the last [`changed`](Self::changed).
    pub fn contains(&self, topic: &str) -> bool {
        self.topics.contains(topic)
    }

    /// Makes the next [`changed`](Self::changed) return the result of a new listing.
    pub(super) fn rescan(&mut self) {
        let (source, patterns, known) =
            (self.context.source.clone(), self.patterns.clone(), self.topics.clone());
        let scan = async move { source.topics(&patterns, &|name| known.contains(name)).await };
        self.scan = Some(scan.boxed());
    }
}

/// Surveys the anchors of topics that no rule matches, in the rules' namespaces of a Pulsar source. An
/// earlier process may have had a rule for them, and may still be running. It does not return.
pub(super) async fn survey_unmatched(context: &Context) {
    let mut anchored = Vec::<Arc<str>>::new();
    while context.source.is_pulsar() {
        sleep(UNMATCHED_DELAY).await;
        let patterns = context.patterns.lock().clone();
        let namespaces = Vec::from_iter(patterns.iter().map(Pattern::widened));
        let Ok(topics) = context.source.topics(&namespaces, &|_| false).await else { continue };
        for topic in topics.iter().filter(|topic| !patterns.iter().any(|it| it.matches(topic))) {
            let may_have_anchors = match context.source.inspect(topic, Depth::Replications).await {
                Ok(record) => !record.replications.is_empty(),
                // The role may lack access to topics that no rule has ever matched.
                Err(error) => error.kind() == ErrorKind::Unreachable,
            };
            if may_have_anchors {
                context.survey.request(anchored.push_mut(topic.as_str().into()));
            }
            sleep(UNMATCHED_SPACING).await;
        }
        break;
    }
    while !anchored.is_empty() {
        context.survey.sweep_once(anchored.iter().cloned()).await;
    }
    std::future::pending().await
}

impl fmt::Debug for TopicWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicWatch").field("topics", &self.topics.len()).finish_non_exhaustive()
    }
}
