//! Finds at the remote the restored entries that an anchor has skipped.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;

use futures::TryStreamExt;
use georepl_cursor::Place;

use super::content::{ContentIndex, RestoredEntries, Search};
use super::record::{Digest, Item, VerifyError};
use super::scan::{CopyReader, Scan, Stored, summarize};
use crate::session::Source;

pub(super) struct Skipped {
    /// Each with the cluster that it was published to.
    entries: ContentIndex<Arc<str>>,
    origins: BTreeSet<Arc<str>>,
}

impl Skipped {
    pub(super) async fn read(
        source: Scan<Stored>,
        range: Range<Place>,
    ) -> Result<Self, VerifyError> {
        let end = range.end;
        let mut batches = summarize(source, move |position, facts| {
            let is_sought = facts.is_restored() && range.contains(&Place::before(position));
            let origin = facts.replicated_from().filter(|_| is_sought);
            Some(Item::Entry((position, origin.map(|name| (Digest::of(facts), Arc::from(name))))))
        });
        let mut restored = RestoredEntries::new();
        let mut origins = BTreeSet::<Arc<str>>::new();
        'scan: while let Some(batch) = batches.try_next().await? {
            for item in batch {
                let Item::Entry((position, mut entry)) = item else { continue };
                if let Some((_, origin)) = &mut entry {
                    match origins.get(origin) {
                        Some(shared) => *origin = shared.clone(),
                        None => drop(origins.insert(origin.clone())),
                    }
                }
                if restored.on_entry(entry).is_break() || Place::after(position) >= end {
                    break 'scan;
                }
            }
        }
        Ok(Self { entries: restored.index, origins })
    }

    /// Those that the remote has, and not more often than the source. The passes report the others.
    pub(super) async fn find_copies(
        mut self,
        remote: &dyn CopyReader,
        topic: &Arc<str>,
    ) -> Result<HashSet<Digest>, VerifyError> {
        let mut matched = HashSet::new();
        for cluster in self.origins {
            let source = Source { cluster, topic: topic.clone() };
            let mut of_origin = HashSet::new();
            let mut copies = remote.copies(&source).await?;
            while let Some(batch) = copies.try_next().await? {
                for item in batch {
                    let (Item::Entry(copy) | Item::Other(_, copy)) = item else { continue };
                    // A forwarded copy is also listed for its sender.
                    if let Search::Found(origins) = self.entries.find(&copy.digest)
                        && !origins.contains(&source.cluster)
                    {
                        continue;
                    }
                    match self.entries.take(&copy.digest) {
                        Search::Found(_) => of_origin.insert(copy.digest),
                        Search::Absent | Search::Unknown(_) => of_origin.remove(&copy.digest),
                    };
                }
            }
            matched.extend(of_origin);
        }
        Ok(matched)
    }
}
