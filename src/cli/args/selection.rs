//! Takes the topics from `GEOREPL_MATCH` and `GEOREPL_EXCEPT` for a command that selects none.

use std::ffi::OsString;

use clap::Command;
use clap::parser::ValueSource;

/// The IDs of the arguments that select topics.
const SELECTORS: [&str; 3] = ["topics", "patterns", "all"];

/// The flags to add to `args`, which follow the name of `command`.
pub(super) fn from_environment(command: &Command, args: &[OsString]) -> Vec<OsString> {
    let flags = |flag: &str, variable: &str| {
        let text = std::env::var(variable).unwrap_or_default();
        let globs = text.lines().filter(|it| !it.trim().is_empty());
        Vec::from_iter(globs.map(|glob| OsString::from(format!("{flag}={glob}"))))
    };
    let patterns = flags("--match", "GEOREPL_MATCH");
    let takes_patterns = command.get_arguments().any(|it| it.get_long() == Some("match"));
    if patterns.is_empty() || !takes_patterns || has_selection(command, args) {
        return Vec::new();
    }
    [patterns, flags("--except", "GEOREPL_EXCEPT")].concat()
}

/// The real parse reports the errors.
fn has_selection(command: &Command, args: &[OsString]) -> bool {
    let lenient = command.clone().no_binary_name(true).ignore_errors(true);
    let Ok(given) = lenient.try_get_matches_from(args) else { return true };
    let mut selectors = given.ids().map(|id| id.as_str()).filter(|id| SELECTORS.contains(id));
    selectors.any(|id| given.value_source(id) == Some(ValueSource::CommandLine))
}
