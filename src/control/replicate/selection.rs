//! The topics that `--all` and `--match` select.

use std::sync::Arc;

use georepl::Error;
use georepl::manager::{Manager, Pattern, TopicWatch};

use crate::control::protocol::Globs;

pub(super) struct Selection {
    patterns: Vec<Pattern>,
    watch: TopicWatch,
}

impl Selection {
    pub(super) fn new(manager: &Manager, globs: &Globs) -> Result<Self, Error> {
        let patterns = globs.parse()?;
        let mut watch = manager.watch_topics();
        watch.restrict(patterns.clone());
        Ok(Self { patterns, watch })
    }

    /// Waits for the next listing or change, and returns the matching topics that it has added.
    pub(super) async fn next(&mut self) -> Result<Vec<String>, Error> {
        let changed = self.watch.changed().await?;
        let is_selected = |topic: &&Arc<str>| {
            self.contains(topic) && self.patterns.iter().any(|pattern| pattern.matches(topic))
        };
        Ok(changed.iter().filter(is_selected).map(|topic| topic.to_string()).collect())
    }

    /// As [`next`](Self::next). Without a selection it waits forever.
    pub(super) async fn next_of(selection: Option<&mut Self>) -> Result<Vec<String>, Error> {
        match selection {
            Some(selection) => selection.next().await,
            None => std::future::pending().await,
        }
    }

    pub(super) fn unmatched<'a>(
        &'a self,
        topics: &'a [String],
    ) -> impl Iterator<Item = &'a Pattern> {
        self.patterns.iter().filter(|it| !topics.iter().any(|topic| it.matches(topic)))
    }

    pub(super) fn contains(&self, topic: &str) -> bool {
        self.watch.contains(topic)
    }
}
