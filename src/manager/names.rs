//! Gives topics other names at a remote.

use std::str::FromStr;
use std::sync::Arc;

use async_trait::async_trait;
use georepl_replicator::__private::{Fallback, Received};
use georepl_replicator::verify::{Copied, CopyReader, Digest, Scan, VerifyError};
use georepl_replicator::{Schema, SchemaError, SchemaSource, Source};

use crate::error::Error;
use crate::pattern::Pattern;

const SCHEME: &str = "persistent://";

/// Renames a tenant, a namespace or a topic. It is written `FROM=TO`, as in `acme/eu=corp/europe`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rename {
    from: String,
    to: String,
}

/// The names that topics have at a remote. The most specific [`Rename`] applies.
///
/// ```
/// let names = georepl::manager::NameMap::new(["acme=corp".parse()?])?;
/// assert_eq!(names.apply("persistent://acme/eu/orders"), "persistent://corp/eu/orders");
/// # Ok::<(), georepl::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameMap(Arc<[Rename]>);

impl FromStr for Rename {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (from, to) = text.split_once('=').unwrap_or_default();
        let [from, to] = [from, to].map(|side| side.strip_prefix(SCHEME).unwrap_or(side));
        let depth = |side: &str| {
            let is_name = |part: &str| !part.is_empty() && !part.contains(['*', '?', '=', ' ']);
            Some(side.split('/').count())
                .filter(|depth| *depth <= 3 && side.split('/').all(is_name))
        };
        if depth(from).is_none() || depth(from) != depth(to) {
            return Err(Error::invalid(
                "expected FROM=TO with two tenants, two namespaces or two topics, such as \
                 acme/eu=corp/europe",
            ));
        }
        Ok(Self { from: from.to_owned(), to: to.to_owned() })
    }
}

impl std::fmt::Display for Rename {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}={}", self.from, self.to)
    }
}

impl Rename {
    /// Also if a more specific one applies too.
    pub(crate) fn applies_to(&self, topic: &str) -> bool {
        rename(topic, [(&*self.from, "")].into_iter()) != topic
    }

    /// The topics to which it applies.
    pub(crate) fn pattern(&self) -> Pattern {
        let rest = if self.from.split('/').count() < 3 { "/*" } else { "" };
        Pattern::unchecked(&format!("{SCHEME}{}{rest}", self.from))
    }

    pub(crate) fn describe_unmatched(&self) -> String {
        format!("the mapping {self} matches no selected topic; check its spelling")
    }
}

impl NameMap {
    /// A map with these renames.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if two of them have the same side.
    pub fn new(renames: impl IntoIterator<Item = Rename>) -> Result<Self, Error> {
        let renames: Arc<[Rename]> = renames.into_iter().collect();
        for (index, a) in renames.iter().enumerate() {
            if let Some(b) = renames[..index].iter().find(|b| a.from == b.from || a.to == b.to) {
                return Err(Error::invalid(format!(
                    "the mappings {b} and {a} conflict; remove one"
                )));
            }
        }
        Ok(Self(renames))
    }

    /// The remote's name for a topic or a partition of the source.
    pub fn apply(&self, topic: &str) -> String {
        rename(topic, self.0.iter().map(|it| (&*it.from, &*it.to)))
    }

    /// The source's name for a topic or a partition of the remote.
    pub fn revert(&self, topic: &str) -> String {
        rename(topic, self.0.iter().map(|it| (&*it.to, &*it.from)))
    }

    /// Looks up the schemas of the remote's topics in `source`.
    pub fn schemas(&self, source: Arc<dyn SchemaSource>) -> Arc<dyn SchemaSource> {
        Arc::new(Renamed(self.clone(), source))
    }

    /// Reads the copies of the source's topics from `remote`.
    pub fn copies(&self, remote: Arc<dyn CopyReader>) -> Arc<dyn CopyReader> {
        Arc::new(Renamed(self.clone(), remote))
    }

    /// Globs for the namespaces into which the remote's copies of a glob's topics can be renamed.
    #[cfg(feature = "pulsar")]
    pub(crate) fn widen(&self, glob: &str) -> Vec<String> {
        let targets = self.0.iter().map(|it| format!("{SCHEME}{}/*", it.to));
        targets.chain([self.apply(glob)]).collect()
    }

    /// A warning for each rename that applies to none of the topics.
    #[doc(hidden)]
    pub fn unmatched(&self, topics: &[String]) -> Vec<String> {
        let is_unmatched = |rename: &&Rename| !topics.iter().any(|topic| rename.applies_to(topic));
        self.0.iter().filter(is_unmatched).map(Rename::describe_unmatched).collect()
    }

    /// The one that [`apply`](Self::apply) uses.
    pub(crate) fn rename_of(&self, topic: &str) -> Option<&Rename> {
        self.0
            .iter()
            .filter(|rename| rename.applies_to(topic))
            .max_by_key(|rename| rename.from.len())
    }

    /// Whether a rename of a topic, of this namespace or of its tenant leads into the remote's namespace.
    #[cfg(feature = "pulsar")]
    pub(crate) fn leads_into(&self, namespace: &str) -> bool {
        let namespace = format!("{namespace}/");
        self.0.iter().any(|rename| {
            rename.to.starts_with(&namespace) || namespace.starts_with(&format!("{}/", rename.to))
        })
    }

    /// `None` if the rename conflicts with one that the map has.
    pub(crate) fn with(&self, rename: Rename) -> Option<Self> {
        Self::new(self.0.iter().cloned().chain([rename])).ok()
    }

    pub(crate) fn renames(&self) -> &[Rename] {
        &self.0
    }

    /// Refuses topics that would share a name at the remote.
    #[doc(hidden)]
    pub fn check_all(&self, topics: &[String]) -> Result<(), Error> {
        topics.iter().try_for_each(|topic| self.check(topic)).map_err(Error::other)
    }

    /// Refuses a topic that would share its name at the remote with another one.
    pub(crate) fn check(&self, topic: &str) -> Result<(), Error> {
        let (renamed, other) = (self.apply(topic), self.revert(&self.apply(topic)));
        if other == topic {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "{topic} and {other} would both be replicated to {renamed}; change the mapping"
        )))
    }
}

fn rename<'a>(topic: &str, pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let Some(path) = topic.strip_prefix(SCHEME) else { return topic.to_owned() };
    let matches = pairs.filter_map(|(from, to)| {
        let rest = path.strip_prefix(from)?;
        let is_partition = georepl_replicator::partition_of(path).is_some_and(|it| it.0 == from);
        let fits = match from.split('/').count() {
            3 => rest.is_empty() || is_partition,
            _ => rest.starts_with('/'),
        };
        fits.then_some((to, rest))
    });
    let specific = matches.min_by_key(|(_, rest)| rest.len());
    specific.map_or_else(|| topic.to_owned(), |(to, rest)| format!("{SCHEME}{to}{rest}"))
}

#[derive(Debug)]
struct Renamed<T>(NameMap, T);

#[async_trait]
impl SchemaSource for Renamed<Arc<dyn SchemaSource>> {
    async fn schema(&self, topic: &str, version: &[u8]) -> Result<Option<Schema>, SchemaError> {
        self.1.schema(&self.0.revert(topic), version).await
    }

    async fn latest_version(&self, topic: &str) -> Result<Option<u64>, SchemaError> {
        self.1.latest_version(&self.0.revert(topic)).await
    }

    async fn schema_of_entry(
        &self,
        topic: &str,
        at: georepl_cursor::Position,
    ) -> Result<Option<Schema>, SchemaError> {
        self.1.schema_of_entry(&self.0.revert(topic), at).await
    }

    fn deletes_versions(&self) -> bool {
        self.1.deletes_versions()
    }
}

#[async_trait]
impl CopyReader for Renamed<Arc<dyn CopyReader>> {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        let topic = self.0.apply(&source.topic).into();
        self.1.copies(&Source { cluster: source.cluster.clone(), topic }).await
    }

    async fn stores_messages(&self, cluster: &Arc<str>) -> Result<bool, VerifyError> {
        self.1.stores_messages(cluster).await
    }

    async fn unplaced(&self, source: &Source) -> Result<Vec<Digest>, VerifyError> {
        let topic = self.0.apply(&source.topic).into();
        self.1.unplaced(&Source { cluster: source.cluster.clone(), topic }).await
    }

    async fn read_watermark(
        &self,
        source: &Source,
        fallback: Fallback,
    ) -> Option<Result<Received, String>> {
        let topic = self.0.apply(&source.topic).into();
        self.1.read_watermark(&Source { cluster: source.cluster.clone(), topic }, fallback).await
    }

    async fn differences(&self, topic: &str, partitions: u32) -> Result<Vec<String>, VerifyError> {
        self.1.differences(&self.0.apply(topic), partitions).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(renames: &str) -> Result<NameMap, Error> {
        NameMap::new(renames.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>()?)
    }

    #[test]
    fn most_specific_rename_applies_to_whole_names_and_to_partitions() {
        let names = map("a=b a/eu=c/d persistent://a/eu/t=e/f/g").unwrap();
        for (from, to) in [
            ("a/us/t", "b/us/t"),
            ("aa/us/t", "aa/us/t"),
            ("a/eu/t2", "c/d/t2"),
            ("a/eu/t", "e/f/g"),
            ("a/eu/t-partition-3", "e/f/g-partition-3"),
        ] {
            let [from, to] = [from, to].map(|path| format!("{SCHEME}{path}"));
            assert_eq!((names.apply(&from), names.revert(&to)), (to, from.clone()));
            assert_eq!(names.check(&from), Ok(()));
        }
    }

    #[test]
    fn two_topics_never_share_a_name_at_the_remote() {
        let refused = map("a=b").unwrap().check("persistent://b/n/t").unwrap_err().to_string();
        assert!(refused.contains("persistent://a/n/t would both"), "{refused}");
        assert_eq!(map("a=b b=a").unwrap().check("persistent://b/n/t"), Ok(()));
        for bad in ["a=c b=c", "a=b a=c", "a", "a=", "a/b=c", "a/*=b/*", "a/b/c/d=e/f/g/h"] {
            assert!(map(bad).is_err(), "{bad}");
        }
    }
}
