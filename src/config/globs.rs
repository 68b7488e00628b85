//! The values of `--match`, `--except` and `--map`.

use georepl::__private::may_match_nothing;
use georepl::Error;
use georepl::manager::{NameMap, Pattern};
use serde::{Deserialize, Serialize};

/// Globs for full topic names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Globs {
    pub(crate) matching: Vec<String>,
    pub(crate) except: Vec<String>,
    /// If the topics are those of a configuration's rules. Each rule has its own exceptions, so
    /// `matching` and `except` alone may select more.
    pub(crate) planned: Vec<Planned>,
}

/// What a configuration selects for one remote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Planned {
    pub(crate) rules: Vec<Globs>,
    pub(crate) map: Renames,
    /// Globs for subscription names.
    pub(crate) subscriptions: Vec<String>,
}

impl Globs {
    /// Exceptions alone select all other topics.
    pub(crate) fn new(mut matching: Vec<String>, except: Vec<String>) -> Self {
        if matching.is_empty() && !except.is_empty() {
            matching.push("*".into());
        }
        Self { matching, except, planned: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.matching.is_empty()
    }

    /// Whether `--match` and `--except` can select the same topics.
    pub(crate) fn is_exact(&self) -> bool {
        self.rules().flat_map(|rule| &rule.except).all(|glob| self.except.contains(glob))
    }

    /// With these topics as further globs.
    pub(crate) fn and(&self, topics: &[String]) -> Self {
        Self { matching: [topics, &self.matching].concat(), ..self.clone() }
    }

    pub(crate) fn parse(&self) -> Result<Vec<Pattern>, Error> {
        if self.planned.is_empty() {
            return self.parse_with(&[]);
        }
        let by_rule: Result<Vec<_>, _> =
            self.rules().map(|rule| rule.parse_with(&self.except)).collect();
        Ok(by_rule?.into_iter().flatten().map(may_match_nothing).collect())
    }

    fn rules(&self) -> impl Iterator<Item = &Self> {
        self.planned.iter().flat_map(|planned| &planned.rules)
    }

    fn parse_with(&self, more_exceptions: &[String]) -> Result<Vec<Pattern>, Error> {
        let mut patterns = Vec::new();
        for glob in &self.matching {
            let mut pattern = Pattern::new(glob)?;
            for exception in self.except.iter().chain(more_exceptions) {
                pattern = pattern.without(Pattern::new(exception)?);
            }
            patterns.push(pattern);
        }
        Ok(patterns)
    }
}

/// The values of `--map`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Renames(pub(crate) Vec<String>);

impl Renames {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn parse(&self) -> Result<NameMap, Error> {
        NameMap::new(self.0.iter().map(|text| text.parse()).collect::<Result<Vec<_>, _>>()?)
    }
}
