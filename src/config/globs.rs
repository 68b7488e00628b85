//! The values of `--match`, `--except` and `--map`.

use georepl::Error;
use georepl::manager::{NameMap, Pattern};
use serde::{Deserialize, Serialize};

/// Globs for full topic names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub(crate) struct Globs {
    pub(crate) matching: Vec<String>,
    pub(crate) except: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Encoded {
    Plain(Vec<String>),
    /// Since version 7.
    WithExceptions {
        r#match: Vec<String>,
        except: Vec<String>,
    },
}

impl Globs {
    /// Exceptions alone select all other topics.
    pub(crate) fn new(mut matching: Vec<String>, except: Vec<String>) -> Self {
        if matching.is_empty() && !except.is_empty() {
            matching.push("*".into());
        }
        Self { matching, except }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.matching.is_empty()
    }

    /// With these topics as further globs.
    pub(crate) fn and(&self, topics: &[String]) -> Self {
        Self { matching: [topics, &self.matching].concat(), except: self.except.clone() }
    }

    pub(crate) fn parse(&self) -> Result<Vec<Pattern>, Error> {
        let mut patterns = Vec::new();
        for glob in &self.matching {
            let mut pattern = Pattern::new(glob)?;
            for exception in &self.except {
                pattern = pattern.without(Pattern::new(exception)?);
            }
            patterns.push(pattern);
        }
        Ok(patterns)
    }
}

impl From<Encoded> for Globs {
    fn from(encoded: Encoded) -> Self {
        match encoded {
            Encoded::Plain(matching) => Self { matching, except: Vec::new() },
            Encoded::WithExceptions { r#match, except } => Self { matching: r#match, except },
        }
    }
}

impl From<Globs> for Encoded {
    fn from(Globs { matching, except }: Globs) -> Self {
        if except.is_empty() {
            Self::Plain(matching)
        } else {
            Self::WithExceptions { r#match: matching, except }
        }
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
