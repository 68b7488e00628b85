//! The syntax that BookKeeper, Pulsar and peer addresses share: `URL?option=value&option=value#name`.
//!
//! An error never repeats an option's value or an unknown option's name, because either may be a secret.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU16;

use super::secret::Reference;

/// The option that lets secrets cross a network without TLS, in every kind of address.
pub(super) const ALLOW_PLAINTEXT: &str = "allow-plaintext";

/// Why an address is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(pub(super) String);

/// The parts of an address.
pub(super) struct Address<'a> {
    pub(super) url: &'a str,
    pub(super) options: Vec<(&'a str, &'a str)>,
    pub(super) name: Option<String>,
}

impl<'a> Address<'a> {
    pub(super) fn split(text: &'a str) -> Self {
        let split =
            |text: &'a str, at| text.split_once(at).map_or((text, None), |(a, b)| (a, Some(b)));
        let (text, name) = split(text, '#');
        let (url, options) = split(text, '?');
        let options = options.into_iter().flat_map(|options| options.split('&'));
        let options = options.map(|option| option.split_once('=').unwrap_or((option, "")));
        Self { url, options: options.collect(), name: name.map(str::to_owned) }
    }
}

/// Writes the part of an address after its URL.
pub(super) fn write_suffix(
    f: &mut fmt::Formatter<'_>,
    options: impl Iterator<Item = String>,
    name: Option<&str>,
) -> fmt::Result {
    for (index, option) in options.enumerate() {
        write!(f, "{}{option}", if index == 0 { '?' } else { '&' })?;
    }
    name.map_or(Ok(()), |name| write!(f, "#{name}"))
}

/// Checks the cluster name after the `#`.
pub(super) fn check_name(name: Option<&str>) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-:._".contains(c);
    if name.is_some_and(|name| name.is_empty() || !name.chars().all(is_allowed)) {
        return Err(
            "invalid cluster name after the `#`; use letters, digits and `-:._`, and put options before it".into()
        );
    }
    Ok(())
}

/// The text before `://`, unless that is part of a longer path.
pub(super) fn scheme(text: &str) -> Option<&str> {
    text.split_once("://").map(|(scheme, _)| scheme).filter(|scheme| !scheme.contains('/'))
}

/// Whether the scheme is `kind` or starts with `kind+`.
pub(super) fn has_scheme(text: &str, kind: &str) -> bool {
    scheme(text).is_some_and(|scheme| {
        scheme.split('+').next().is_some_and(|it| it.eq_ignore_ascii_case(kind))
    })
}

/// The text with its scheme in lower case.
pub(crate) fn normalized(text: &str) -> String {
    let scheme = scheme(text).unwrap_or_default();
    format!("{}{}", scheme.to_ascii_lowercase(), &text[scheme.len()..])
}

/// Parses an option such as `allow-plaintext=true`.
pub(super) fn boolean((name, value): (&str, &str)) -> Result<bool, String> {
    value.parse().map_err(|_| format!("{name} in the address must be true or false"))
}

/// Parses an option such as `timeout=5` or `timeout=5s`.
pub(super) fn seconds((name, value): (&str, &str)) -> Result<NonZeroU16, String> {
    let duration = humantime::parse_duration(value).ok().filter(|it| it.subsec_nanos() == 0);
    let seconds = duration.and_then(|it| NonZeroU16::new(it.as_secs().try_into().ok()?));
    seconds.or_else(|| value.parse().ok()).ok_or_else(|| {
        format!("{name} in the address must be 1 to 65535 whole seconds, such as 5 or 5s")
    })
}

/// The options of an address whose values are secret references. The process that connects reads them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SecretOptions(BTreeMap<&'static str, Reference>);

impl SecretOptions {
    /// Sets one of the options in `secret`. `others` completes the list that an error shows.
    pub(super) fn set(
        &mut self,
        (name, value): (&str, &str),
        secret: &[&'static str],
        others: &str,
    ) -> Result<(), String> {
        let Some(name) = secret.iter().find(|known| **known == name) else {
            return Err(format!(
                "unknown option in the address; use {}, {others}",
                secret.join(", ")
            ));
        };
        let value = value.parse().map_err(|why| format!("{name} in the address: {why}"))?;
        match self.0.insert(name, value) {
            Some(_) => Err(format!("{name} appears twice in the address")),
            None => Ok(()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Reference> {
        self.0.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &str) -> Option<&mut Reference> {
        self.0.get_mut(name)
    }

    pub(super) fn references(&self) -> Vec<Reference> {
        self.0.values().cloned().collect()
    }

    /// The options that refer to certificates, each with its private key.
    pub(super) fn certificates(&self) -> Vec<(&'static str, &Reference, Option<&Reference>)> {
        let key = |name: &str| self.0.get(&*format!("{}key", name.strip_suffix("cert")?));
        let options = self.0.iter().map(|(name, reference)| (*name, reference, key(name)));
        options.filter(|(name, ..)| name.ends_with("ca") || name.ends_with("cert")).collect()
    }

    /// Checks the options for CA certificates, client certificate and key. `required` means that TLS is in use.
    pub(super) fn check_tls(
        &self,
        [ca, cert, key]: [&str; 3],
        required: bool,
    ) -> Result<(), String> {
        self.check_pair(cert, key)?;
        let has = |name| self.0.contains_key(name);
        if (required || has(cert)) && !has(ca) {
            return Err(format!("TLS needs CA certificates; add {ca}=file:PATH to the address"));
        }
        Ok(())
    }

    pub(super) fn check_pair(&self, cert: &str, key: &str) -> Result<(), String> {
        match self.0.contains_key(cert) == self.0.contains_key(key) {
            true => Ok(()),
            false => Err(format!("{cert} and {key} in the address must be given together")),
        }
    }

    /// `name=reference` for each option that is set, in the order of `names`.
    pub(super) fn written(&self, names: &[&str]) -> impl Iterator<Item = String> {
        names.iter().filter_map(|name| Some(format!("{name}={}", self.get(name)?)))
    }

    /// Makes file paths absolute, for a process with another working directory.
    pub(super) fn absolute(self) -> Self {
        Self(self.0.into_iter().map(|(name, secret)| (name, secret.absolute())).collect())
    }
}
