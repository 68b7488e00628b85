//! Turns the `[retention]` table into the region's default retention.

use std::sync::Arc;
use std::time::Duration;

use georepl::cursor::Retention;
use georepl::manager::Pattern;
use georepl::{Error, Region};
use serde_json::json;

use crate::config::file::{Config, Limit, Size, Text};
use crate::config::full_pattern;

/// The first matching pattern applies.
pub(super) type Rules = Vec<(Pattern, Retention)>;

/// Daemons of different versions compare it. `None` if the rules keep everything.
pub(super) fn digest(rules: &Rules) -> Option<String> {
    let limits = |it: &Retention| (it.time.map(|it| it.as_millis()), it.bytes);
    let text =
        json!(Vec::from_iter(rules.iter().map(|it| (it.0.to_string(), limits(&it.1))))).to_string();
    rules
        .iter()
        .any(|it| it.1 != Retention::FOREVER)
        .then(|| format!("{:08x}", crc32c::crc32c(text.as_bytes())))
}

pub(super) fn rules(config: &Config) -> Result<Rules, Error> {
    let Some(table) = &config.retention else { return Ok(Vec::new()) };
    let mut rules = Vec::new();
    for (number, rule) in (1..).zip(&table.rules) {
        let error =
            |key: &str, why: &str| config.error(&format!("retention.rule[{number}]{key}"), why);
        if rule.time.is_none() && rule.size.is_none() {
            return Err(error("", r#"set time or size, or time = "unlimited" to keep everything"#));
        }
        if rule.patterns.0.is_empty() {
            return Err(error(".match", "expected at least one pattern"));
        }
        for glob in &rule.patterns.0 {
            Pattern::new(glob).map_err(|why| error(".match", &why.to_string()))?;
            let pattern = Pattern::new(&full_pattern(glob))?;
            if let Some(mistake) = mistake(glob, &pattern, &rules) {
                return Err(error(".match", &format!("{glob:?} is refused; {mistake}")));
            }
            rules.push((pattern, retention(rule.time, rule.size)));
        }
    }
    rules.push((Pattern::new("*")?, retention(table.time, table.size)));
    Ok(rules)
}

/// A misspelt pattern leaves its topics to a later rule, which may delete their messages.
pub(super) async fn warn_of_unmatched(region: Arc<Region>, mut rules: Rules) {
    rules.pop();
    if rules.is_empty() {
        return;
    }
    // `enforce_retention` reports a listing that fails.
    let Ok(topics) = region.topics().await else { return };
    for (pattern, _) in rules {
        if !topics.is_empty() && !topics.iter().any(|it| pattern.matches(&full_pattern(it))) {
            tracing::warn!("retention.rule: {pattern} matches no topic yet; check its spelling");
        }
    }
}

/// The topics that a pattern misses by mistake would get another retention, and lose messages.
fn mistake(glob: &str, pattern: &Pattern, earlier: &[(Pattern, Retention)]) -> Option<String> {
    let full = pattern.to_string();
    let dot =
        if glob.ends_with(".*") { ", and `.?*` for a dot with any text after it" } else { "" };
    if glob != "*" && !glob.contains('/') {
        return Some(format!(
            "write public/default/{glob} for topics there, or TENANT/NAMESPACE/*{dot}"
        ));
    }
    if full.trim_start_matches("persistent:/").contains("//") {
        return Some("it has an empty tenant or namespace".into());
    }
    if let Some((other, _)) = earlier.iter().find(|it| it.0.matches(&full)) {
        return Some(format!(
            "{other} comes first and matches the same topics; put this one before it"
        ));
    }
    pattern.likely_mistake().map(|it| format!("{it}{dot}"))
}

fn retention(time: Option<Text<Limit<Duration>>>, size: Option<Text<Limit<Size>>>) -> Retention {
    Retention {
        time: time.and_then(|it| it.0.0),
        bytes: size.and_then(|it| it.0.0).map(|it| it.0.get()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_stable() {
        let week = Retention { time: Some(Duration::from_secs(604_800)), bytes: None };
        let of = |retention| digest(&vec![(Pattern::new("*").unwrap(), retention)]);
        let expected = format!("{:08x}", crc32c::crc32c(br#"[["*",[604800000,null]]]"#));
        assert_eq!([of(week), of(Retention::FOREVER)], [Some(expected), None]);
    }
}
