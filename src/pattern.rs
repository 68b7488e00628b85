//! Patterns for topic names.

use std::collections::HashSet;
use std::fmt;

use georepl_replicator::partition_of;
use wildmatch::WildMatch;

use crate::error::Error;

/// A glob for topic names. `*` matches any text, including `/`, and `?` matches one character.
///
/// | Glob | Stands for |
/// |---|---|
/// | `persistent://shop/eu/*` | Itself |
/// | `shop/eu/*` | `persistent://shop/eu/*` |
/// | `orders` | `persistent://public/default/orders` |
///
/// A short form also matches a topic that is stored under that literal name.
///
/// A pattern that matches a partitioned topic also matches its partitions.
///
/// ```
/// let pattern = georepl::manager::Pattern::new("shop/*/orders")?;
/// assert!(pattern.matches("persistent://shop/eu/orders"));
/// assert!(pattern.matches("persistent://shop/eu/orders-partition-3"));
/// assert!(!pattern.matches("persistent://shop/eu/orders-archive"));
/// # Ok::<(), georepl::Error>(())
/// ```
#[derive(Clone)]
pub struct Pattern {
    literal: WildMatch,
    /// The full form, if the glob is a short one.
    full: Option<WildMatch>,
    exceptions: Vec<Self>,
    /// It comes from a rule, which may wait for its first topic.
    pub(crate) may_match_nothing: bool,
}

impl Pattern {
    /// Parses a glob.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if it is empty or has control characters.
    pub fn new(glob: &str) -> Result<Self, Error> {
        let pattern = Self::unchecked(glob);
        pattern.check().map(|()| pattern)
    }

    /// Leaves out the topics that another pattern matches. Its text stays the same, so a rule ignores this.
    #[doc(hidden)]
    #[must_use]
    pub fn without(mut self, exception: Self) -> Self {
        self.exceptions.push(exception);
        self
    }

    /// Whether the pattern matches a topic's full name.
    pub fn matches(&self, topic: &str) -> bool {
        let matches = |name| self.full.iter().chain([&self.literal]).any(|it| it.matches(name));
        (matches(topic) || partition_of(topic).is_some_and(|(name, _)| matches(name)))
            && !self.exceptions.iter().any(|it| it.matches(topic))
    }

    pub(crate) fn exceptions(&self) -> &[Self] {
        &self.exceptions
    }

    pub(crate) fn ignoring_exceptions(&self) -> Self {
        Self { exceptions: Vec::new(), ..self.clone() }
    }

    /// Whether any name can match both globs. It ignores the exceptions.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let forms = |pattern: &Self| {
            let (short, full) = (pattern.to_string(), Self::expand(&pattern.to_string()));
            [format!("{full}-partition-*"), short, full]
        };
        let (ours, theirs) = (forms(self), forms(other));
        ours[1..].iter().any(|glob| theirs.iter().any(|other| intersect(glob, other)))
            || theirs[1..].iter().any(|other| intersect(&ours[0], other))
    }

    /// The full form of a topic name or a glob.
    #[doc(hidden)]
    pub fn expand(short: &str) -> String {
        if short == "*" || short.contains("://") {
            short.to_owned()
        } else if short.contains('/') {
            format!("persistent://{short}")
        } else {
            format!("persistent://public/default/{short}")
        }
    }

    /// A glob that starts like every full name that the pattern matches.
    pub(crate) fn full_glob(&self) -> String {
        let glob = self.to_string();
        let is_literal =
            glob.split_once(['*', '?']).is_some_and(|it| "persistent://".starts_with(it.0));
        if is_literal { glob } else { Self::expand(&glob) }
    }

    /// A pattern for all topics of the namespaces that this one can match.
    pub(crate) fn widened(&self) -> Self {
        let glob = self.full_glob();
        // The scheme, the tenant and the namespace. A `*` at the end also matches the topic.
        let parts = String::from_iter(glob.split_inclusive('/').take(4));
        let namespaces = &parts[..parts.rfind(['/', '*']).map_or(0, |it| it + 1)];
        Self::unchecked(&format!("{}*", namespaces.trim_end_matches('*')))
    }

    /// What is probably wrong with a pattern that matches no topic, and how to write it instead.
    pub fn likely_mistake(&self) -> Option<&'static str> {
        let glob = self.full_glob();
        let path = glob.strip_prefix("persistent://");
        let is_regex = glob.contains(['^', '$', '|', '(', '[', '{', '\\'])
            || ["/.*", ".+"].iter().any(|it| glob.contains(it))
            || glob.starts_with(".*");
        Some(match path {
            _ if is_regex => {
                "it is not a regular expression: `*` matches any text, and `?` one character"
            }
            _ if glob.contains(',') => {
                "a comma does not separate patterns: give each one by itself"
            }
            _ if glob.contains(char::is_whitespace) => "it contains a space",
            Some(path)
                if path.ends_with('/')
                    || (path.matches('/').count() < 2 && !path.contains('*')) =>
            {
                "it names a tenant or a namespace: end it with `/*` to select their topics"
            }
            None if !glob.starts_with(['*', '?']) && !glob.starts_with("persistent") => {
                "full topic names start with persistent://tenant/namespace/"
            }
            _ if glob.ends_with(".*") => {
                "if it is meant as a regular expression, write `*` for `.*`"
            }
            _ => return None,
        })
    }

    /// A warning for a pattern that matches no topic.
    pub fn describe_unmatched(&self) -> String {
        let is_short = self.full_glob().starts_with("persistent://public/default/");
        let usual = match is_short {
            _ if !self.exceptions.is_empty() => "check it and --except with georepl topic list",
            true => {
                "if it should, check its spelling; a name without `/` is in public/default, and `TENANT/*` selects a tenant"
            }
            false => "if it should, check its spelling with georepl topic list",
        };
        format!("the pattern {self:?} matches no topic; {}", self.likely_mistake().unwrap_or(usual))
    }

    pub(crate) fn unchecked(glob: &str) -> Self {
        let full = Some(Self::expand(glob)).filter(|it| it != glob);
        Self {
            literal: WildMatch::new(glob),
            full: full.as_deref().map(WildMatch::new),
            exceptions: Vec::new(),
            may_match_nothing: false,
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let glob = self.to_string();
        if glob.is_empty() || glob.contains(char::is_control) {
            return Err(Error::invalid(format!(
                "invalid topic pattern {glob:?}; use a glob such as persistent://tenant/namespace/*"
            )));
        }
        Ok(())
    }
}

/// Whether some text matches both globs.
fn intersect(first: &str, second: &str) -> bool {
    let [first, second] = [first, second].map(|glob| Vec::from_iter(glob.chars()));
    let (mut seen, mut pending) = (HashSet::new(), vec![(0, 0)]);
    while let Some((left, right)) = pending.pop() {
        if !seen.insert((left, right)) {
            continue;
        }
        match (first.get(left), second.get(right)) {
            (None, None) => return true,
            // A `*` ends here, or takes the other glob's next character.
            (Some('*'), Some(_)) | (Some(_), Some('*')) => {
                pending.extend([(left + 1, right), (left, right + 1)]);
            }
            (Some('*'), None) => pending.push((left + 1, right)),
            (None, Some('*')) => pending.push((left, right + 1)),
            (Some(a), Some(b)) if a == b || [a, b].contains(&&'?') => {
                pending.push((left + 1, right + 1))
            }
            _ => {}
        }
    }
    false
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.literal.fmt(f)
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_string().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn globs_overlap_only_if_a_name_can_match_both() {
        for (first, second, expected) in [
            ("persistent://shop/*", "persistent://public/default/*-DLQ", false),
            ("persistent://shop/*", "persistent://*/*-DLQ", true),
            ("persistent://shop/*/a?", "persistent://shop/eu/*b", true),
            ("persistent://shop/eu/a*", "persistent://shop/eu/b*", false),
            ("persistent://shop/eu/a", "persistent://shop/eu/a-partition-1", true),
            ("shop/*", "customers", false),
            ("*", "customers", true),
        ] {
            let [first, second] = [first, second].map(Pattern::unchecked);
            assert_eq!(
                [first.overlaps(&second), second.overlaps(&first)],
                [expected; 2],
                "{first} {second}"
            );
        }
    }

    #[test]
    fn widened_pattern_keeps_its_namespaces() {
        for (glob, expected) in [
            ("persistent://shop/eu/orders-*", "persistent://shop/eu/*"),
            ("persistent://shop/eu-*/orders", "persistent://shop/eu-*/*"),
            ("persistent://shop/eu-*", "persistent://shop/eu-*"),
            ("*orders", "*"),
        ] {
            assert_eq!(Pattern::unchecked(glob).widened().to_string(), expected);
        }
    }
}
