//! Secrets, which are read from files or the environment because command lines are public.

use std::env::VarError;
use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use georepl::{Error, peer};
use serde::{Deserialize, Serialize};

/// A password, token or key. It has no `Display`, and `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Secret(String);

impl Secret {
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }

    /// Removes what Windows editors add to a one-line file.
    pub(crate) fn without_bom_and_cr(&self) -> Self {
        let text = self.0.strip_prefix('\u{feff}').unwrap_or(&self.0);
        Self(text.strip_suffix('\r').unwrap_or(text).to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Where a secret is, written `file:PATH` or `env:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reference {
    /// A UTF-8 file. Its byte order mark and its final LF or CRLF are not part of the value.
    File(PathBuf, Supplier),
    /// An environment variable.
    Environment(String),
}

/// Gives the connections a file's content in place of the file, if it is set. The daemon sets one that holds
/// back unusable content. A supplier is no part of a reference's identity.
#[derive(Clone, Default)]
pub(crate) struct Supplier(Option<Arc<Supply>>);

type Supply = dyn Fn() -> Result<String, String> + Send + Sync;

impl PartialEq for Supplier {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Supplier {}

impl fmt::Debug for Supplier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Supplier(..)")
    }
}

impl Reference {
    /// Makes [`rotating`](Self::rotating) and [`current`](Self::current) take a file's content from `supply`.
    pub(crate) fn supply_with(
        &mut self,
        supply: impl Fn() -> Result<String, String> + Send + Sync + 'static,
    ) {
        if let Self::File(_, supplier) = self {
            *supplier = Supplier(Some(Arc::new(supply)));
        }
    }

    /// The secret for one connection.
    pub(crate) fn current(&self, what: &str) -> Result<Secret, Error> {
        match self {
            Self::File(_, Supplier(Some(supply))) => supply().map(Secret).map_err(Error::invalid),
            _ => self.fetch(what),
        }
    }

    /// Reads the secret. `what` names it in an error.
    pub(crate) fn fetch(&self, what: &str) -> Result<Secret, Error> {
        let secret = self.fetch_verbatim(what)?;
        Ok(match self {
            Self::File(..) => secret.without_bom_and_cr(),
            Self::Environment(_) => secret,
        })
    }

    /// Keeps a file's byte order mark and final `\r`. Version 0.1.0 did so, and they are part of
    /// the ACLs and ledger passwords that it stored.
    pub(crate) fn fetch_verbatim(&self, what: &str) -> Result<Secret, Error> {
        let text = match self {
            Self::File(path, _) => fs::read_to_string(path)
                .map(|text| text.strip_suffix('\n').unwrap_or(&text).to_owned())
                .map_err(|error| {
                    let is_binary = error.kind() == ErrorKind::InvalidData;
                    let remedy = if is_binary {
                        "; save it as UTF-8 text, and a certificate or key as PEM"
                    } else {
                        ""
                    };
                    format!("cannot read the {what} from {}: {error}{remedy}", path.display())
                }),
            Self::Environment(name) => std::env::var(name).map_err(|error| match error {
                // Its message has the value.
                VarError::NotUnicode(_) => format!("the {what} in ${name} is not UTF-8"),
                error => format!(
                    "cannot read the {what} from ${name}: {error} in process {}; a region's owner reads the secrets of its commands, so set it there or use file:",
                    std::process::id()
                ),
            }),
        };
        text.map(Secret).map_err(Error::invalid)
    }

    /// The secret for a client or listener, which reads a file again for each connection.
    pub(crate) fn rotating(&self, what: &str) -> Result<peer::Secret, Error> {
        let secret = self.fetch(what)?;
        Ok(match self {
            Self::File(_, Supplier(Some(supply))) => peer::Secret::Callback(supply.clone()),
            Self::File(path, _) => peer::Secret::File(path.clone()),
            Self::Environment(_) => peer::Secret::Text(secret.expose().into()),
        })
    }

    /// Makes a file path absolute, for a process with another working directory.
    pub(crate) fn absolute(self) -> Self {
        match self {
            Self::File(path, supplier) => {
                Self::File(std::path::absolute(&path).unwrap_or(path), supplier)
            }
            Self::Environment(_) => self,
        }
    }
}

impl FromStr for Reference {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':').filter(|it| !it.1.is_empty()) {
            Some((kind, path)) if kind.eq_ignore_ascii_case("file") => {
                Ok(Self::File(path.into(), Supplier::default()))
            }
            Some((kind, name)) if kind.eq_ignore_ascii_case("env") => {
                Ok(Self::Environment(name.to_owned()))
            }
            _ => {
                Err("use file:PATH or env:NAME; other users could see a secret on the command line")
            }
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path, _) => write!(f, "file:{}", path.display()),
            Self::Environment(name) => write!(f, "env:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_fetched_from_where_they_are_and_never_shown() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("password");
        fs::write(&path, "s3cret\n").unwrap();
        let place: Reference = format!("file:{}", path.display()).parse().unwrap();
        let secret = place.fetch("password").unwrap();
        assert_eq!(secret.expose(), "s3cret");
        assert!(!format!("{place:?} {place} {secret:?}").contains("s3cret"));
        let missing: Reference = "env:GEOREPL_NOBODY_SETS_THIS".parse().unwrap();
        let refused = missing.fetch("password").unwrap_err();
        assert_eq!(refused.kind(), georepl::ErrorKind::InvalidInput);
        assert!(
            refused.to_string().contains("the password from $GEOREPL_NOBODY_SETS_THIS"),
            "{refused}"
        );
        for bad in ["s3cret", "file:", "env:", "pass:s3cret"] {
            let refused = bad.parse::<Reference>().unwrap_err();
            assert!(!refused.contains("s3cret"), "{refused}");
        }
    }
}
