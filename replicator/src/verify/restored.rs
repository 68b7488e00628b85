//! Matches by content the restored entries that an anchor has skipped. The remote has them as copies
//! of their originals, which name another position or another cluster.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use futures::TryStreamExt;
use georepl_cursor::Place;

use super::record::{Digest, Item, VerifyError};
use super::scan::{CopyReader, Scan, Stored, summarize};
use crate::session::Source;

/// The restored entries that are matched by content, at about 70 bytes each.
pub(crate) const RESTORED_MAX: usize = 1 << 20;
/// The search for them passes so many others. Applications may have published before the restore.
pub(crate) const OTHERS_MAX: usize = 100_000;

/// The digests of the entries that the remote has exactly once.
pub(super) async fn find(
    (entries, skipped): (Scan<Stored>, Range<Place>),
    (reader, topic): (&dyn CopyReader, &Arc<str>),
) -> Result<HashSet<[u8; 32]>, VerifyError> {
    let end = skipped.end;
    let mut entries = summarize(entries, move |position, facts| {
        let is_sought = facts.is_restored() && skipped.contains(&Place::before(position));
        let origin = facts.replicated_from().filter(|_| is_sought);
        Some(Item::Entry((position, origin.map(|it| (it.to_owned(), Digest::of(facts).0)))))
    });
    let (mut origins, mut sought, mut others) = (BTreeSet::<Arc<str>>::new(), HashMap::new(), 0);
    'source: while let Some(batch) = entries.try_next().await? {
        for item in batch {
            let Item::Entry((position, restored)) = item else { continue };
            if let Some((name, digest)) = restored {
                let origin = origins.get(&*name).cloned().unwrap_or_else(|| name.into());
                origins.insert(origin.clone());
                sought.insert(digest, (origin, 0_u8));
            } else {
                others += 1;
            }
            if Place::after(position) >= end || sought.len() == RESTORED_MAX || others == OTHERS_MAX
            {
                break 'source;
            }
        }
    }
    drop(entries);
    for cluster in origins {
        let source = Source { cluster, topic: topic.clone() };
        let mut copies = reader.copies(&source).await?;
        while let Some(batch) = copies.try_next().await? {
            for item in batch {
                if let Item::Entry(copy) | Item::Other(_, copy) = item
                    && let Some((origin, count)) = sought.get_mut(&copy.digest.0)
                    && *origin == source.cluster
                {
                    *count = count.saturating_add(1);
                }
            }
        }
    }
    Ok(sought.into_iter().filter(|(_, (_, count))| *count == 1).map(|it| it.0).collect())
}
