//! Decides which log lines have the same cause.

use std::collections::BTreeSet;
use std::fmt::{Debug, Write};

use tracing::field::{Field, Visit};
use tracing::{Event, Level};

/// The modules whose every line is logged. Each line there records an operator's action, a loss or a change of
/// state, and no retry repeats it.
pub(super) const RECORD_MODULES: [&str; 17] = [
    "georepl::control::autorecovery",
    "georepl::control::dispatch",
    "georepl::control::failure",
    "georepl::control::ledgers::write",
    "georepl::daemon::resources",
    "georepl::daemon::retention",
    "georepl::daemon::service",
    "georepl::daemon::stalls",
    "georepl::log_repeats",
    "georepl::manager::supervisor::region",
    "georepl::source::pulsar",
    "georepl_replicator::driver::commands",
    "georepl_replicator::producer::embedded::opening",
    "georepl_replicator::pulsar::source",
    "georepl_replicator::pulsar::source::session",
    "georepl_storage::autorecovery::repair",
    "georepl_storage::bookie::durable::entry_file",
];
/// The same, with their submodules.
pub(super) const RECORD_TREES: [&str; 2] =
    ["georepl::admin", "georepl_replicator::pulsar::failover"];
/// A module that also logs retries gives its records a target with one of these segments.
const RECORD_SEGMENTS: [&str; 2] = ["losses", "notices"];

/// The fields that say what a cause has affected.
const SUBJECT_FIELDS: [&str; 4] = ["topic", "cursor", "ledger", "address"];
/// The fields that tell two causes apart, also by a digit.
const IDENTITY_FIELDS: [&str; 3] = ["remote", "bookie", "file"];

/// The operating system's words for an exhausted resource. That is one cause, whichever operations it fails.
const EXHAUSTIONS: [&str; 3] = ["no space left", "disk quota exceeded", "too many open files"];

/// Whether the lines with this target are never summarized.
pub(super) fn is_record(target: &str) -> bool {
    RECORD_MODULES.contains(&target)
        || RECORD_TREES.iter().any(|tree| target.starts_with(tree))
        || target.split("::").any(|segment| RECORD_SEGMENTS.contains(&segment))
}

/// One warning or error.
pub(super) struct Occurrence {
    /// The statement that has logged it, or the exhausted resource.
    pub(super) site: &'static str,
    /// The line without what differs between topics and between retries.
    pub(super) cause: String,
    /// The whole line.
    pub(super) text: String,
    pub(super) topic: Option<String>,
    pub(super) is_error: bool,
}

#[derive(Default)]
struct Fields(Vec<(&'static str, String)>);

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.push((field.name(), value.to_owned()));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.push((field.name(), format!("{value:?}")));
    }
}

impl Occurrence {
    pub(super) fn of(event: &Event<'_>) -> Self {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let is_error = *event.metadata().level() == Level::ERROR;
        Self::new(event.metadata().name(), is_error, &fields.0)
    }

    pub(super) fn new(site: &'static str, is_error: bool, fields: &[(&str, String)]) -> Self {
        let is_subject = |name: &str| SUBJECT_FIELDS.contains(&name);
        let subjects = fields.iter().filter(|(name, _)| is_subject(name));
        let subjects = Vec::from_iter(subjects.map(|(_, value)| value.as_str()));
        // A set, because a line can list several bookies with the same failure.
        let (mut words, mut text) = (BTreeSet::new(), String::new());
        for (name, value) in fields {
            // Writing to a string cannot fail.
            let _ = match *name {
                "message" => write!(text, "{value}"),
                _ => write!(text, " {name}={value}"),
            };
            if IDENTITY_FIELDS.contains(name) {
                words.insert(value.as_str());
            } else if !is_subject(name) {
                let all = value.split_whitespace();
                let all = all.map(|word| word.trim_matches(|c: char| !c.is_alphanumeric()));
                words.extend(all.filter(|word| !varies(word, &subjects)));
            }
        }
        let topic = fields.iter().find(|(name, _)| *name == "topic").map(|field| field.1.clone());
        let lowercase = text.to_lowercase();
        let (site, cause) = match EXHAUSTIONS.into_iter().find(|words| lowercase.contains(words)) {
            // A warning must not hide the first error.
            Some(exhaustion) => (exhaustion, is_error.to_string()),
            None => (site, Vec::from_iter(words).join(" ")),
        };
        Self { site, cause, text, topic, is_error }
    }
}

/// Whether a word is a figure, or belongs to a subject of the line, as a metadata key or a bookie's name does.
fn varies(word: &str, subjects: &[&str]) -> bool {
    let is_name = word.contains(|c: char| c == '/' || c.is_ascii_digit());
    word.starts_with(|c: char| c.is_ascii_digit())
        || subjects.contains(&word)
        || (is_name && !subjects.is_empty())
}
