//! The retry and dead-letter topics that Pulsar's clients name after a subscription.

const SUFFIXES: [&str; 2] = ["-RETRY", "-DLQ"];

/// `TOPIC-SUBSCRIPTION` of a retry or dead-letter topic. Older clients leave the topic's own name out.
pub(super) fn stem(topic: &str) -> Option<&str> {
    SUFFIXES.iter().find_map(|suffix| topic.strip_suffix(suffix))
}

/// Whether the name can be that of a retry or dead-letter topic for a subscription of `parent`.
pub(super) fn may_belong_to(topic: &str, parent: &str) -> bool {
    stem(topic).and_then(|stem| stem.strip_prefix(parent)).is_some_and(|rest| rest.starts_with('-'))
}
