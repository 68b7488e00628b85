//! The short forms of topic patterns.

/// Completes a pattern as the command line completes a topic's name. `*` alone is every topic.
pub(crate) fn full_pattern(pattern: &str) -> String {
    georepl::manager::Pattern::expand(pattern)
}
