//! The migration of the released bookie files, which have format 3, on disks that fail.

use std::sync::Arc;

use georepl::storage::fault::{CrashDisk, Unsynced};
use georepl::storage::{
    BookieError, BookieId, BookieTransport, CompletionSink, DurableBookies, DurableConfig, Entry,
    EntryId, LedgerId, LocalMetadataStore, Mailbox, Request, RequestBody, RequestId, Response,
    ResponseBody,
};
use redb::backends::InMemoryBackend;
use redb::{ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};

use super::Regions;

const BOOKIE: &str = "west-bookie-1";
const INDEX: &str = "bookie-west-bookie-1.redb";

/// The files of one released bookie and of its metadata.
struct Released {
    files: [(&'static str, Vec<u8>); 2],
    /// The stored entries, read without georepl.
    entries: Vec<((u64, u64), Vec<u8>)>,
}

impl Released {
    fn new() -> Self {
        let regions = Regions::of("regions.tar.gz");
        let path = |name| regions.0.path().join("west").join(name);
        let read = |name| (name, std::fs::read(path(name)).expect("it is in the fixture"));
        let files = [INDEX, "metadata.redb"].map(read);
        let rows = || -> Result<Vec<_>, redb::Error> {
            let index = redb::Database::open(path(INDEX))?;
            let table = TableDefinition::<(u64, u64), &[u8]>::new("entries");
            let table = index.begin_read()?.open_table(table)?;
            table
                .iter()?
                .map(|row| Ok(row.map(|(k, v)| (k.value(), v.value().to_vec()))?))
                .collect()
        };
        let entries = rows().expect("it is a database of format 3");
        assert!(entries.len() > 5);
        Self { files, entries }
    }

    fn disk(&self) -> CrashDisk {
        let disk = CrashDisk::new();
        self.files.iter().for_each(|(name, bytes)| disk.replace(name, bytes.clone()));
        disk
    }

    async fn assert_whole(&self, disk: &CrashDisk, context: &str) {
        let bookies = open(disk).await.unwrap_or_else(|error| panic!("{context}: {error}"));
        for ((ledger, id), stored) in &self.entries {
            let entry = Entry::from_bytes(stored.clone().into()).expect("it is an entry");
            assert_eq!(
                read(&bookies, *ledger, *id).await,
                Ok(ResponseBody::Entry(entry)),
                "{context}"
            );
            assert_eq!(
                read(&bookies, *ledger, 999).await,
                Err(BookieError::NoSuchEntry),
                "{context}"
            );
        }
    }
}

async fn open(disk: &CrashDisk) -> Result<DurableBookies, String> {
    let disk = Arc::new(disk.clone());
    let store = LocalMetadataStore::open(disk.clone()).await.map_err(|error| error.to_string())?;
    let (ids, config) = ([BookieId::from(BOOKIE)], DurableConfig::default());
    let (bookies, failed) = DurableBookies::open(disk, ids, &store, &config).await;
    failed.first().map_or(Ok(bookies), |(_, error)| Err(error.to_string()))
}

async fn read(bookies: &DurableBookies, ledger: u64, id: u64) -> Result<ResponseBody, BookieError> {
    let (mailbox, mut responses) = (Arc::new(Mailbox::<Response>::default()), Vec::new());
    let sink: Arc<dyn CompletionSink> = mailbox.clone();
    let body = RequestBody::Read { entry: EntryId(id), fence: None };
    let request = Request { id: RequestId(0), ledger: LedgerId(ledger), body };
    bookies.submit(&BOOKIE.into(), &mut vec![request], &sink);
    mailbox.recv_into(&mut responses).await.expect("the mailbox stays open");
    responses.remove(0).result
}

#[tokio::test]
async fn migration_survives_a_power_loss_and_a_failed_sync_at_every_sync() {
    let released = Released::new();
    for sync in 1.. {
        let mut reached = false;
        for unsynced in [Unsynced::Lost, Unsynced::Torn(sync), Unsynced::Torn(!sync)] {
            let disk = released.disk();
            disk.cut_at(sync);
            drop(open(&disk).await);
            reached |= disk.syncs() >= sync;
            let disk = disk.survivor(unsynced);
            let formats = ["metadata.redb", INDEX].map(|name| format_of(&disk, name));
            assert_ne!(formats, ["3", "4"], "the release would run without the bookie");
            assert!(reached || formats == ["5", "4"]);
            released.assert_whole(&disk, &format!("{sync}, {unsynced:?}")).await;
        }
        let disk = released.disk();
        disk.fail_at(sync);
        drop(open(&disk).await);
        disk.restart(Unsynced::Lost);
        released.assert_whole(&disk, &format!("failed sync {sync}")).await;
        if !reached {
            assert!(sync > 8, "a migration syncs");
            return;
        }
    }
}

#[tokio::test]
async fn migration_on_a_full_disk_is_repeated_when_there_is_space() {
    let released = Released::new();
    // The metadata store has space, so that the bookie's writes are the ones to fail.
    for blocks in 0.. {
        let (disk, metadata) = (released.disk(), released.disk());
        disk.set_space(Some(blocks * 4096));
        let store = LocalMetadataStore::open(Arc::new(metadata.clone())).await.unwrap();
        let (ids, config) = ([BookieId::from(BOOKIE)], DurableConfig::default());
        let (bookies, failed) =
            DurableBookies::open(Arc::new(disk.clone()), ids, &store, &config).await;
        drop((bookies, store));
        disk.set_space(None);
        disk.replace("metadata.redb", metadata.content("metadata.redb").unwrap());
        released.assert_whole(&disk, &format!("{blocks} blocks")).await;
        if failed.is_empty() {
            assert!(blocks > 1, "a migration writes");
            return;
        }
    }
}

/// The release reads this row and refuses every value but 3, naming the file and the format.
fn format_of(disk: &CrashDisk, name: &str) -> String {
    let read = || -> Result<String, redb::Error> {
        let copy = InMemoryBackend::new();
        let bytes = disk.content(name).expect("the file exists");
        copy.set_len(bytes.len() as u64).and_then(|()| copy.write(0, &bytes))?;
        let database = redb::Builder::new().create_with_backend(copy)?;
        let meta = database.begin_read()?.open_table(TableDefinition::<&str, &str>::new("meta"))?;
        Ok(meta.get("format")?.expect("it has a format").value().to_owned())
    };
    read().expect("it is a database")
}
