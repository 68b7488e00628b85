//! Whether a ledger still belongs to a topic or a cursor: a process that ended between the creation of a ledger and the
//! record that was to name it, or between a cursor's removal and that of its ledger, leaves one that nobody names.

use futures::{StreamExt, TryStreamExt, stream};
use georepl_storage::{
    LedgerId, LedgerMetadata, MetadataError, MetadataStore, decode_metadata, ledger_key,
};

use crate::listing::topics;
use crate::managed_ledger::has_in_record;
use crate::names::{FOR_CURSOR, FOR_TOPIC, cursor_key, name_of, persistence_path, topic_key};
use crate::owned_ledgers::check_owner;
use crate::records::{CursorRecord, TopicRecord};
use crate::snapshots::names_in_record;

/// What is known of a ledger that some process has created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// It is somebody's, or nobody can tell: a record that should name it is not understood, or it was created by
    /// somebody else than topics and cursors.
    Kept,
    /// It was created for the snapshots of a cursor that does not name it.
    Abandoned,
    /// It was created for a topic that does not list it: entries are sent to a ledger only once it is listed, so it is
    /// empty.
    AbandonedEmpty,
}

/// For whom a ledger was created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The topic, by its full name.
    pub topic: String,
    /// The cursor of it whose snapshots are in the ledger; none if it has the topic's entries.
    pub cursor: Option<String>,
}

impl Owner {
    /// What the record of a ledger says; none if it was created for something else.
    pub fn of(record: &LedgerMetadata) -> Option<Self> {
        let text =
            |name: &str| record.custom().get(name).map(|value| String::from_utf8_lossy(value));
        let topic = name_of(&text(FOR_TOPIC)?);
        Some(Self { topic, cursor: text(FOR_CURSOR).map(Into::into) })
    }
}

/// Finds out whose a ledger is, by its record. Only for one that nobody is creating: it is named after it is created.
/// Cancel-safe.
///
/// # Errors
/// [`MetadataError`].
pub async fn claim(
    store: &dyn MetadataStore,
    ledger: LedgerId,
    record: &LedgerMetadata,
) -> Result<Claim, MetadataError> {
    let noted = |name: &str| record.custom().get(name).map(|value| str::from_utf8(value));
    match (noted(FOR_TOPIC), noted(FOR_CURSOR)) {
        (Some(Ok(topic)), None) => {
            let stored = store.get(&topic_key(topic)).await?;
            let listed = stored.map(|stored| TopicRecord::decode(&stored.value));
            Ok(match listed {
                Some(Ok(record)) if !has_in_record(&record, ledger) => Claim::AbandonedEmpty,
                None => Claim::AbandonedEmpty,
                Some(_) => Claim::Kept,
            })
        }
        (Some(Ok(topic)), Some(Ok(cursor))) => {
            let Ok(key) = cursor_key(topic, cursor) else { return Ok(Claim::Kept) };
            let stored = store.get(&key).await?;
            let named = stored.map(|stored| CursorRecord::decode(&stored.value));
            Ok(match named {
                Some(Ok(record)) if !names_in_record(&record, ledger) => Claim::Abandoned,
                None => Claim::Abandoned,
                Some(_) => Claim::Kept,
            })
        }
        _ => Ok(Claim::Kept),
    }
}

/// What a store holds under the ledger IDs that its topics list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerSample {
    /// Ledgers that were created for the topic that lists them.
    pub owned: usize,
    /// Ledgers that have another owner.
    pub foreign: usize,
    /// IDs without a ledger.
    pub missing: usize,
}

/// Checks the first and last ledger of every topic, to find out whether the topics belong to this store's cluster.
/// Empty and open ledgers count only if no topic lists entries: version 0.1.0 created them on any cluster that it was
/// pointed at. Writes nothing. Cancel-safe.
///
/// # Errors
/// [`MetadataError`].
pub async fn sample_ledgers(store: &dyn MetadataStore) -> Result<LedgerSample, MetadataError> {
    let (mut with_entries, mut others) = (Vec::new(), Vec::new());
    for name in topics(store).await? {
        let Ok(path) = persistence_path(&name) else { continue };
        let Some(stored) = store.get(&topic_key(&path)).await? else { continue };
        let Ok(record) = TopicRecord::decode(&stored.value) else { continue };
        let mut full = record.ledgers.iter().filter(|l| l.end.is_some_and(|end| end.entries > 0));
        let ends = [full.next(), full.next_back()];
        with_entries.extend(ends.into_iter().flatten().map(|l| (path.clone(), l.ledger)));
        others.extend(record.ledgers.first().map(|listed| (path, listed.ledger)));
    }
    let listed = if with_entries.is_empty() { others } else { with_entries };
    let read = |(path, ledger): (String, LedgerId)| async move {
        store.get(&ledger_key(ledger)).await.map(|stored| (path, stored))
    };
    let mut reads = stream::iter(listed).map(read).buffer_unordered(32);
    let mut sample = LedgerSample::default();
    while let Some((path, stored)) = reads.try_next().await? {
        match stored.map(|stored| decode_metadata(&stored.value)) {
            Some(Ok(metadata)) if check_owner(&metadata, &path, None).is_ok() => sample.owned += 1,
            Some(_) => sample.foreign += 1,
            None => sample.missing += 1,
        }
    }
    Ok(sample)
}
