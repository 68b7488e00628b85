//! Two regions in one process, and rounds of replication between them.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use futures::future::try_join_all;
use georepl::Region;
use georepl::cursor::{ManagedCursor, ManagedLedgerConfig, ReadLimits, StartAt};
use georepl::replicator::message::{Frame, MessageMetadata, compose};
use georepl::replicator::{
    EmbeddedRemote, EmbeddedTopic, EmbeddedTopics, PublishError, Replicator, ReplicatorConfig,
};
use georepl::storage::QuorumSizes;

use crate::{Failed, Sample, Work, measure};

/// Where the regions keep their entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    /// In the memory of the process.
    Memory,
    /// In a new directory in this one, which is deleted after the round.
    Directory(PathBuf),
}

/// How many bookies of a region keep each entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Copies {
    /// One bookie, and no other.
    #[value(name = "1")]
    One,
    /// Three of four; two are enough to acknowledge it.
    #[value(name = "3")]
    Three,
}

/// What a round measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Everything: publish, replicate and acknowledge at once, in sessions that are open and have sent something.
    Live,
    /// What is left when everything was published before the replicators start, which open their sessions then.
    Backlog,
}

/// One round.
#[derive(Clone, Debug)]
pub struct Case {
    /// Where the entries are kept.
    pub storage: Storage,
    /// How often.
    pub copies: Copies,
    /// Topics, with a replicator each.
    pub topics: usize,
    /// Entries of all topics together that are timed; at least one for each.
    pub entries: u64,
    /// Entries that each replicator may have read and not acknowledged; none for its default.
    pub window_entries: Option<u32>,
    /// What is timed.
    pub mode: Mode,
}

impl Case {
    /// What RAW does for each of these entries: a copy for each bookie that is given it meanwhile, the digest of west's
    /// entry and the checksum of the frame that is sent.
    #[must_use]
    pub const fn raw(&self) -> Work {
        let copies = self.copies.number();
        match self.mode {
            Mode::Live => Work { copies: 2 * copies, checksums: 2 },
            // West's bookies were given theirs before.
            Mode::Backlog => Work { copies, checksums: 2 },
        }
    }
}

impl Copies {
    /// The number.
    #[must_use]
    pub const fn number(self) -> usize {
        match self {
            Self::One => 1,
            Self::Three => 3,
        }
    }

    const fn bookies(self) -> usize {
        match self {
            Self::One => 1,
            Self::Three => 4,
        }
    }

    fn ledgers(self) -> ManagedLedgerConfig {
        let sizes = match self {
            Self::One => QuorumSizes::new(1, 1, 1),
            Self::Three => QuorumSizes::new(3, 3, 2),
        };
        ManagedLedgerConfig { sizes: sizes.expect("valid sizes"), ..ManagedLedgerConfig::default() }
    }
}

/// A new region.
///
/// # Errors
/// If it cannot be begun in its directory.
///
/// # Panics
/// Outside a tokio runtime.
pub async fn region(name: &str, storage: &Storage, copies: Copies) -> Result<Arc<Region>, Failed> {
    let region = Region::builder().name(name).bookies(copies.bookies()).ledgers(copies.ledgers());
    Ok(Arc::new(match storage {
        Storage::Memory => region.in_memory(),
        Storage::Directory(directory) => region.open(directory.join(name)).await?,
    }))
}

/// Of a replicator from west to east.
#[must_use]
pub fn replicator_config(topic: String, window_entries: Option<u32>) -> ReplicatorConfig {
    let mut config = ReplicatorConfig::new("west", "east", topic);
    config.limits.window_entries = window_entries.unwrap_or(config.limits.window_entries);
    config
}

/// The topic of that number.
#[must_use]
pub fn lane_name(number: usize) -> String {
    format!("persistent://public/default/bench-{number:06}")
}

/// A pair of fresh regions, and one round between them. Everything in the other region is compared with what was
/// published, afterwards.
///
/// # Errors
/// If something fails, or a replicator ends.
///
/// # Panics
/// If an entry is not in the other region, is there twice, out of order, or another one.
pub async fn replicate(case: &Case, payloads: &[Bytes]) -> Result<Sample, Failed> {
    let (storage, directory) = match &case.storage {
        Storage::Memory => (Storage::Memory, None),
        Storage::Directory(directory) => {
            let directory = tempfile::tempdir_in(directory)?;
            (Storage::Directory(directory.path().to_owned()), Some(directory))
        }
    };
    let west = region("west", &storage, case.copies).await?;
    let east = region("east", &storage, case.copies).await?;
    let sample = round(&west, &east, case, payloads).await?;
    west.close().await?;
    east.close().await?;
    drop((west, east, directory));
    Ok(sample)
}

async fn round(
    west: &Arc<Region>,
    east: &Arc<Region>,
    case: &Case,
    payloads: &[Bytes],
) -> Result<Sample, Failed> {
    let each = (case.entries / case.topics as u64).max(1);
    let remote = Arc::new(EmbeddedRemote::new(east.clone()));
    let mut lanes = Vec::new();
    for number in 0..case.topics {
        let name = lane_name(number);
        let topic = west.topic(&name).await.map_err(|error| error.to_string())?;
        east.topic(&name).await.map_err(|error| error.to_string())?;
        let cursor = ManagedCursor::open(topic.ledger(), "pulsar.repl.east", StartAt::Earliest);
        let config = replicator_config(name, case.window_entries);
        let replicator = Replicator::builder(config).build(cursor.await?, remote.clone()).await?;
        lanes.push((topic, replicator));
    }
    let frames = composed(payloads);
    let publish_all = |entries: Range<u64>| {
        try_join_all(lanes.iter().map(|(topic, _)| publish(topic, &frames, entries.clone())))
    };
    let drain_all = async || {
        lanes.iter().for_each(|(_, replicator)| replicator.start());
        try_join_all(lanes.iter().map(|(_, replicator)| replicator.drained())).await
    };
    // With a live one, the sessions are opened by an entry that is not timed.
    let before = match case.mode {
        Mode::Live => 1,
        Mode::Backlog => each,
    };
    publish_all(0..before).await?;
    let total = each * case.topics as u64;
    let (entries, sample) = match case.mode {
        Mode::Live => {
            drain_all().await?;
            let work = async {
                publish_all(1..each + 1).await?;
                drain_all().await?;
                Ok::<_, Failed>(())
            };
            let (done, sample) = measure(total, work).await;
            done?;
            (each + 1, sample)
        }
        Mode::Backlog => {
            let (done, sample) = measure(total, drain_all()).await;
            done?;
            (each, sample)
        }
    };
    for (topic, replicator) in &lanes {
        let copy = east.topic(topic.ledger().name()).await.map_err(|error| error.to_string())?;
        verify(&copy, payloads, entries).await?;
        assert_eq!(replicator.shutdown(Duration::from_secs(10)).await.backlog, 0);
    }
    Ok(sample)
}

/// A message of each payload.
#[must_use]
pub fn composed(payloads: &[Bytes]) -> Vec<Bytes> {
    let metadata = MessageMetadata { producer_name: "bench".to_owned(), ..Default::default() };
    payloads.iter().map(|payload| compose(&metadata, payload)).collect()
}

/// Publishes messages in batches, each when the one before is durable: the entries of these numbers, of which each is the
/// frame of its number, and after the last frame the first again.
///
/// # Errors
/// [`PublishError`].
///
/// # Panics
/// Without frames.
pub async fn publish(
    topic: &EmbeddedTopic,
    frames: &[Bytes],
    mut entries: Range<u64>,
) -> Result<(), PublishError> {
    while !entries.is_empty() {
        let batch = entries.by_ref().take(BATCH_ENTRIES).map(|number| nth(frames, number).clone());
        topic.publish_batch(batch.collect()).await?;
    }
    Ok(())
}

/// Reads so many entries, from the first, and compares the payload of each with the one of its number.
///
/// # Errors
/// If they cannot be read.
///
/// # Panics
/// If the topic has more or fewer of them, in another order, or other ones.
pub async fn verify(topic: &EmbeddedTopic, payloads: &[Bytes], entries: u64) -> Result<(), Failed> {
    assert_eq!(topic.ledger().end().get(), entries, "every entry is there, once");
    let reader = ManagedCursor::reader(topic.ledger(), StartAt::Earliest)?;
    let mut read = 0;
    while read < entries {
        let batch = reader.read_entries(READ_LIMITS).await?;
        assert!(!batch.is_empty(), "entry {read} of {entries} is there to be read");
        for entry in batch {
            let payload = Frame::parse(entry.payload)?.payload();
            assert!(payload == *nth(payloads, read), "entry {read} is the one that was published");
            read += 1;
        }
    }
    Ok(())
}

/// The one of that number, when the first comes again after the last.
fn nth(of: &[Bytes], number: u64) -> &Bytes {
    &of[(number % of.len() as u64) as usize]
}

const BATCH_ENTRIES: usize = 256;
const READ_LIMITS: ReadLimits = ReadLimits { entries: 1_000, bytes: 16 << 20 };
