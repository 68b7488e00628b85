//! What a report has found. A finding stays a value until it is printed, so that many become one line and
//! one command. This module does no I/O.

mod group;
mod readiness;
mod remedy;
mod selection;

use serde::{Deserialize, Serialize};

pub(crate) use self::group::without_own_name;
pub use self::group::{Group, group, split};
pub(crate) use self::readiness::Verdict;
pub use self::readiness::{Readiness, Standby};
pub use self::remedy::{Remedy, Renamed, Scope, Step, quote};
pub use self::selection::Selection;

/// One observation, and what an operator can do about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    pub subject: Subject,
    pub cause: Cause,
    /// The cause in words, with this subject's figures.
    pub detail: String,
    pub remedies: Vec<Remedy>,
    /// The entries that wait. A line adds up those of its findings.
    #[serde(skip)]
    pub backlog: Option<u64>,
}

/// It is empty for a finding about a whole region or cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    /// A topic, a partition or a namespace.
    pub topic: Option<String>,
    pub remote: Option<String>,
    pub subscription: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cause {
    /// A name such as a reason of `why`, or an aspect of `check`.
    pub kind: String,
    /// Findings of one kind and variant differ only in their figures. `None` if only the detail is
    /// known, as of an error from a broker.
    pub variant: Option<String>,
}

impl Finding {
    pub fn new(kind: &str, detail: impl ToString) -> Self {
        let cause = Cause { kind: kind.into(), variant: None };
        Self { cause, detail: detail.to_string(), ..Self::default() }
    }

    /// For a kind whose details differ only in their figures.
    pub fn with_figures(kind: &str, detail: impl ToString) -> Self {
        Self::new(kind, detail).variant(kind)
    }

    pub fn variant(mut self, variant: impl ToString) -> Self {
        self.cause.variant = Some(variant.to_string());
        self
    }

    pub fn topic<'a>(mut self, topic: impl Into<Option<&'a str>>) -> Self {
        self.subject.topic = topic.into().map(Into::into);
        self
    }

    pub fn remote<'a>(mut self, remote: impl Into<Option<&'a str>>) -> Self {
        self.subject.remote = remote.into().map(Into::into);
        self
    }

    pub fn remedy(mut self, remedy: impl Into<Option<Remedy>>) -> Self {
        self.remedies.extend(remedy.into());
        self
    }

    /// Says first what the cause has led to.
    pub fn context(mut self, effect: &str) -> Self {
        self.detail = format!("{effect}: {}", self.detail);
        self
    }

    /// Adds a second cause for the same subject.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.cause.variant = Some(format!("{}; {}", self.identity(), other.identity()));
        // A stored stop is text, and may quote its first clauses already.
        let new = other.detail.split("; ").skip_while(|clause| self.detail.contains(clause));
        self.detail = Vec::from_iter([&*self.detail].into_iter().chain(new)).join("; ");
        self.remedies.extend(other.remedies);
        self.remedies.sort();
        self.remedies.dedup();
        self
    }

    /// The detail and the remedies as one line, for the fields of a report that are text.
    pub fn text(&self, source: Option<&str>) -> String {
        self.text_in(&Scope::of_source(source))
    }

    pub(crate) fn text_in(&self, scope: &Scope) -> String {
        self.advice(scope).iter().fold(self.detail.clone(), |text, step| format!("{text}; {step}"))
    }

    /// Each remedy's purpose and commands.
    pub(crate) fn advice(&self, scope: &Scope) -> Vec<String> {
        remedy::render(&[self], scope, usize::MAX).iter().map(ToString::to_string).collect()
    }

    /// As [`text`](Self::text), after the subscription if the finding has one.
    pub(crate) fn line(&self, scope: &Scope) -> String {
        match &self.subject.subscription {
            Some(name) => format!("subscription {name}: {}", self.text_in(scope)),
            None => self.text_in(scope),
        }
    }

    fn identity(&self) -> &str {
        self.cause.variant.as_ref().unwrap_or(&self.detail)
    }
}

/// Such as `1 entry` or `2 entries`.
pub fn counted(count: impl TryInto<u64>, noun: &str) -> String {
    match (
        count.try_into().unwrap_or(u64::MAX),
        noun.strip_suffix('y').filter(|_| !noun.ends_with("ey")),
    ) {
        (1, _) => format!("1 {noun}"),
        (count, Some(stem)) => format!("{count} {stem}ies"),
        (count, None) => format!("{count} {noun}s"),
    }
}

/// The partitioned topic of a partition. Any other topic is its own.
pub fn root(topic: &str) -> &str {
    georepl_replicator::partition_of(topic).map_or(topic, |(root, _)| root)
}

#[cfg(test)]
mod tests;
