//! What belongs to a plan's selection and not to one topic. The reconciler and the commands share it.
//!
//! A mistyped exception sends topics that should stay, and a mistyped subscription glob leaves a standby
//! without a position. No replication notices either, so they are findings of the selection.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use super::names::NameMap;
use super::pulsar;
use super::remote::Remote;
use crate::finding::Finding;
use crate::pattern::Pattern;
use crate::source::TopicSource;

const INTERVAL: Duration = Duration::from_secs(60);

/// A pattern, an exception or a mapping that has no effect.
pub(crate) struct Unmatched {
    pub(crate) finding: Finding,
    /// A new topic that matches this gives it an effect. `None` if no topic can.
    pub(crate) resolved_by: Option<Pattern>,
}

impl Unmatched {
    fn new(kind: &str, detail: String, resolved_by: Option<Pattern>) -> Self {
        Self { finding: Finding::new(kind, detail), resolved_by }
    }
}

/// `topics` are the source's, including those that an exception leaves out. Without patterns, all are
/// selected. Without topics, only what can never apply is certain: it has no `resolved_by`.
pub(crate) fn unmatched(patterns: &[Pattern], names: &NameMap, topics: &[&str]) -> Vec<Unmatched> {
    let mut found =
        Vec::from_iter(patterns.iter().filter_map(|pattern| unmatched_pattern(pattern, topics)));

    // The flags give every exception to every pattern, so one pattern is enough for it to apply.
    let mut exceptions = BTreeMap::<String, (&Pattern, Vec<Pattern>)>::new();
    for pattern in patterns {
        for exception in pattern.exceptions() {
            let (_, of) =
                exceptions.entry(exception.to_string()).or_insert((exception, Vec::new()));
            of.push(pattern.ignoring_exceptions());
        }
    }
    found.extend(
        exceptions
            .values()
            .filter_map(|(exception, of)| unmatched_exception(exception, of, topics)),
    );

    let is_selected =
        |topic: &str| patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches(topic));
    for rename in names.renames() {
        if !topics.iter().any(|topic| rename.applies_to(topic) && is_selected(topic)) {
            let renamed = rename.pattern();
            let can_apply =
                patterns.is_empty() || patterns.iter().any(|pattern| pattern.overlaps(&renamed));
            found.push(Unmatched::new(
                "map",
                rename.describe_unmatched(),
                can_apply.then_some(renamed),
            ));
        }
    }
    found
}

/// A source may have no topic yet, so `*` is no finding.
fn unmatched_pattern(pattern: &Pattern, topics: &[&str]) -> Option<Unmatched> {
    if topics.iter().any(|topic| pattern.matches(topic)) {
        return None;
    }
    let whole = pattern.ignoring_exceptions();
    let detail = match topics.iter().any(|topic| whole.matches(topic)) {
        true => format!("`except` excludes every topic that the pattern {pattern:?} matches"),
        false if pattern.to_string() == "*" => return None,
        false => whole.describe_unmatched(),
    };
    Some(Unmatched::new("match", detail, Some(pattern.clone())))
}

/// An exception with a wildcard may be meant for later topics, so it is a finding only if it looks mistaken.
fn unmatched_exception(
    exception: &Pattern,
    patterns: &[Pattern],
    topics: &[&str],
) -> Option<Unmatched> {
    let matched =
        || topics.iter().filter(|topic| patterns.iter().any(|pattern| pattern.matches(topic)));
    if matched().any(|topic| exception.matches(topic)) {
        return None;
    }
    let glob = exception.full_glob();
    let short = glob.strip_prefix("persistent://public/default/");
    let anywhere = short.map(|name| Pattern::unchecked(&format!("*/{name}")));
    let can_apply = patterns.iter().any(|pattern| pattern.overlaps(exception));
    let hint = match (exception.likely_mistake(), anywhere) {
        (Some(mistake), _) => mistake.into(),
        (None, Some(anywhere)) if !can_apply || matched().any(|topic| anywhere.matches(topic)) => {
            format!(
                "a name without `/` is in public/default, so write {anywhere:?} for any namespace"
            )
        }
        _ if !can_apply => "no name can match both the exception and its pattern".into(),
        _ if !glob.contains(['*', '?']) => "check its spelling".into(),
        _ => return None,
    };
    let detail = format!(
        "the exception {exception:?} matches no topic that is selected, and leaves none out; {hint}"
    );
    Some(Unmatched::new("except", detail, can_apply.then(|| exception.clone())))
}

/// Every finding of a selection. `selected` are the topics that it has now.
pub(crate) async fn review(
    source: &dyn TopicSource,
    patterns: &[Pattern],
    names: &NameMap,
    subscriptions: &[String],
    selected: &[String],
) -> Vec<Finding> {
    let mut listed = None;
    if patterns.iter().any(|pattern| !pattern.exceptions().is_empty()) {
        let whole = Vec::from_iter(patterns.iter().map(Pattern::ignoring_exceptions));
        listed = source.topics(&whole, &|_| true).await.ok();
    }
    let topics = Vec::from_iter(listed.as_deref().unwrap_or(selected).iter().map(String::as_str));
    let mut found = Vec::from_iter(
        unmatched(patterns, names, &topics).into_iter().map(|unmatched| unmatched.finding),
    );
    let globs = pulsar::unmatched_subscriptions(source, subscriptions, selected).await;
    found.extend(globs.iter().map(|glob| unmatched_subscription(glob)));
    found
}

fn unmatched_subscription(glob: &str) -> Finding {
    let detail = format!(
        "the subscription glob {glob:?} matches no subscription; check its spelling, and give each name by itself"
    );
    Finding::new("subscriptions", detail)
}

/// Copies the selected namespaces that have no topic, and so no replication. It also calls `report` with
/// the subscription globs that still match nothing.
pub(crate) async fn follow(
    source: &dyn TopicSource,
    remote: &Remote,
    report: Option<&(dyn Fn(Vec<Finding>) + Sync)>,
) -> Infallible {
    let (patterns, mut globs) = (remote.selected.patterns(), remote.carry.subscriptions.clone());
    globs.retain(|glob| glob != "*" && report.is_some());
    while (remote.carry.policies || !globs.is_empty()) && !patterns.is_empty() {
        // The listing of the topics reports the same failures.
        if let Some(report) = report.filter(|_| !globs.is_empty())
            && let Ok(topics) = source.topics(&patterns, &|_| true).await
        {
            globs = pulsar::unmatched_subscriptions(source, &globs, &topics).await;
            report(globs.iter().map(|glob| unmatched_subscription(glob)).collect());
        }
        if remote.carry.policies {
            let _ = pulsar::copy_namespaces(source, remote, &patterns).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exception_or_a_mapping_that_looks_mistaken_is_a_finding() {
        let topics = ["persistent://shop/eu/orders", "persistent://shop/eu/orders-DLQ"];
        for (glob, exception, rename, expected) in [
            ("shop/*", "shop/*-DLQ", "shop=store", &[][..]),
            ("shop/*", "shop/*/tmp-*", "shop/eu=a/b", &[]),
            ("shop/*", "*-DLQ", "shop=store", &[("except", false)]),
            ("*", "*-DLQ", "shop=store", &[("except", true)]),
            ("shop/*", "shop/eu/ordres", "shop=store", &[("except", true)]),
            ("shop/*", "shpo/*", "shpo=store", &[("except", false), ("map", false)]),
            ("shop/*", "shop/*-DLQ", "shop/eu/orders-DLQ=a/b/c", &[("map", true)]),
            ("shop/*", "shop/eu/*", "shop/us=a/b", &[("match", true), ("map", true)]),
        ] {
            let [glob, exception] =
                [glob, exception].map(|glob| Pattern::unchecked(&Pattern::expand(glob)));
            let names = NameMap::new([rename.parse().unwrap()]).unwrap();
            let found = unmatched(&[glob.without(exception.clone())], &names, &topics);
            let kinds =
                found.iter().map(|found| (&*found.finding.cause.kind, found.resolved_by.is_some()));
            assert_eq!(Vec::from_iter(kinds), expected, "{exception} {rename}");
        }
    }
}
