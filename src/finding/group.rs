//! Puts the findings together that one line or one remedy can stand for.

use std::collections::BTreeMap;

use super::remedy::{self, Scope, Step};
use super::{Finding, counted, root};

const NAMES_MAX: usize = 3;

/// Findings with the same kind, remote and remedies. It is not empty.
pub struct Group<'a>(Vec<&'a Finding>);

/// Groups and their members keep the order of the findings, so pass the worst first.
pub fn group<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Group<'a>> {
    let groups = split(findings, |it| (&it.cause.kind, &it.subject.remote, &it.remedies));
    groups.into_iter().map(Group).collect()
}

impl Group<'_> {
    pub fn first(&self) -> &Finding {
        self.0[0]
    }

    /// One line for each cause, and one for those beyond the limit.
    pub fn lines(&self, limit: usize) -> Vec<String> {
        self.lines_with_hint(limit, "")
    }

    /// The hint follows the line for those beyond the limit.
    pub fn lines_with_hint(&self, limit: usize, hint: &str) -> Vec<String> {
        let mut causes = split(self.0.iter().copied(), |it| {
            let has_backlog = it.backlog.map(|entries| entries > 0);
            (
                without_own_name(it),
                it.subject.topic.is_some(),
                &it.subject.subscription,
                has_backlog,
            )
        });
        let rest = causes.split_off(limit.min(causes.len())).concat();
        let mut lines = Vec::from_iter(causes.iter().map(|alike| describe(alike, limit)));
        if !rest.is_empty() {
            let rest = counted(rest.len(), "more finding");
            lines.push(format!("and {rest} of this kind{hint}"));
        }
        lines
    }

    /// One line for each finding.
    pub fn all_lines(&self) -> Vec<String> {
        self.0.iter().map(|it| describe(&[it], usize::MAX)).collect()
    }

    /// The remedies for all members. Commands that name more topics than the limit are left to `why`.
    pub fn steps(&self, scope: &Scope, limit: usize) -> Vec<Step> {
        remedy::render(&self.0, scope, limit)
    }

    /// The first causes and the remedies, for a log.
    pub fn summary(&self, scope: &Scope) -> String {
        let mut parts = self.lines(NAMES_MAX);
        parts.extend(self.steps(scope, NAMES_MAX).iter().map(Step::to_string));
        parts.join("; ")
    }
}

/// A broker's or a peer's message may name the topic that it is about, also under another namespace.
pub(crate) fn without_own_name(finding: &Finding) -> String {
    let Some((_, name)) = finding.subject.topic.as_deref().and_then(|it| it.rsplit_once('/'))
    else {
        return finding.identity().into();
    };
    let is_end =
        |rest: &&str| !rest.starts_with(|it: char| it.is_alphanumeric() || "-_".contains(it));
    let parts = finding.identity().split('/').map(|part| {
        [name, root(name)]
            .iter()
            .find_map(|it| part.strip_prefix(it).filter(is_end))
            .unwrap_or(part)
    });
    Vec::from_iter(parts).join("/")
}

fn describe(alike: &[&Finding], limit: usize) -> String {
    let Finding { subject, detail, .. } = alike[0];
    let mut parts = Vec::new();
    if subject.topic.is_some() {
        let to = subject.remote.as_ref().map(|it| format!(" to {it}")).unwrap_or_default();
        parts.push(names(alike, limit.min(NAMES_MAX)) + &to);
    }
    parts.extend(subject.subscription.as_ref().map(|it| format!("subscription {it}")));
    let backlog: Option<u64> = alike.iter().map(|it| it.backlog).sum();
    parts.extend(backlog.map(|it| format!("{} behind", counted(it, "entry"))));
    if alike.iter().any(|it| it.detail != *detail) {
        let name = subject.topic.as_deref().and_then(|it| it.rsplit('/').next());
        parts.push(name.map_or_else(|| "for example".into(), |it| format!("for example in {it}")));
    }
    parts.push(detail.clone());
    parts.join(": ")
}

/// The first few topics. Several partitions of one count as that topic.
fn names(alike: &[&Finding], limit: usize) -> String {
    let topics = split(alike.iter().filter_map(|it| it.subject.topic.as_deref()), |it| *it);
    let topics = split(topics.into_iter().map(|it| it[0]), |it| root(it));
    let name = |partitions: &Vec<&str>| match partitions[..] {
        [only] => only.to_owned(),
        _ => format!("{} ({} partitions)", root(partitions[0]), partitions.len()),
    };
    let first = Vec::from_iter(topics.iter().take(limit).map(name)).join(", ");
    match topics.len().saturating_sub(limit) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The items with each key, in the order in which the keys first appear.
pub fn split<T, K: Ord>(items: impl IntoIterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<Vec<T>> {
    let (mut indexes, mut sets) = (BTreeMap::new(), Vec::<Vec<T>>::new());
    for item in items {
        let index = *indexes.entry(key(&item)).or_insert(sets.len());
        match sets.get_mut(index) {
            Some(set) => set.push(item),
            None => sets.push(vec![item]),
        }
    }
    sets
}
