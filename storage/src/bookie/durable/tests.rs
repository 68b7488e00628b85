//! The suite of all bookies, and what only those on a disk can suffer.

mod copies;
mod crashes;
mod damage;
mod endings;
mod entry_files;
mod failures;
mod format_3;
mod opening;
mod replay;
mod space;

use parking_lot::Mutex;

use super::*;
use crate::bookie::conformance::{Kind, b1, conformance, key};
use crate::bookie::rules::Mode;
use crate::disk::DatabaseFile;
use crate::entry::{Digester, Entry};
use crate::fault::{CrashDisk, Unsynced};
use crate::id::EntryId;
use crate::metadata::MemoryMetadataStore;
use crate::registry::RegisteredBookie;
use crate::transport::{AddKind, RequestBody, RequestId, ResponseBody};

conformance!(Durable::new().await);

/// An entry whose payload has this many bytes, none of them zero.
fn sized(ledger: LedgerId, id: u64, bytes: usize) -> Entry {
    let payload = vec![(ledger.get() + id) as u8 | 0x80; bytes].into();
    Entry::seal(&Digester::Crc32c, ledger, EntryId(id), None, 0, payload)
}

fn add_of(entry: Entry) -> RequestBody {
    RequestBody::Add { entry, key: key(""), kind: AddKind::Normal }
}

/// A bookie on a disk that can lose power.
struct Durable {
    disk: CrashDisk,
    store: MemoryMetadataStore,
    config: DurableConfig,
    bookies: Option<DurableBookies>,
}

const FILE: &str = "bookie-b1.redb";
const ENTRIES: &str = "bookie-b1.entries";

/// Entries this far apart each have their own row in the index.
const ROW_STRIDE: u64 = locations::GROUP_ENTRIES as u64;

impl Durable {
    async fn new() -> Self {
        Self::with(DurableConfig::default()).await
    }

    async fn with(config: DurableConfig) -> Self {
        let mut durable = Self::stopped(config).await;
        durable.start().await;
        durable
    }

    /// One that was never started, with a store that has given out the ids that tests use.
    async fn stopped(config: DurableConfig) -> Self {
        let (disk, store) = (CrashDisk::new(), MemoryMetadataStore::new());
        while store.allocate_ledger_id().await.expect("it has many") < LedgerId(99) {}
        Self { disk, store, config, bookies: None }
    }

    async fn try_start(&mut self) -> Result<(), OpenBookieError> {
        let disk = Arc::new(self.disk.clone());
        let (bookies, failed) = DurableBookies::open(disk, [b1()], &self.store, &self.config).await;
        self.bookies = Some(bookies);
        failed.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
    }

    async fn start(&mut self) {
        self.try_start().await.expect("the file is usable");
    }

    async fn renew(&self) -> Result<(), RenewBookieError> {
        DurableBookies::renew(Arc::new(self.disk.clone()), &b1(), &self.store).await
    }

    fn stop(&mut self) {
        self.bookies = None;
    }

    /// Loses power, so that the bookie cannot close its files. It is stopped afterwards.
    fn crash(&mut self) {
        let survivor = self.disk.survivor(Unsynced::Lost);
        self.stop();
        self.disk = survivor;
    }

    /// Changes the bytes of a file that is not open.
    fn edit(&self, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.disk.content(name).expect("the file exists");
        edit(&mut bytes);
        self.disk.replace(name, bytes);
    }

    fn bookies(&self) -> &DurableBookies {
        self.bookies.as_ref().expect("it was started")
    }
}

impl Kind for Durable {
    fn transport(&self) -> &dyn BookieTransport {
        self.bookies()
    }

    async fn restart(&mut self) {
        self.stop();
        self.start().await;
    }

    async fn wipe(&mut self) {
        self.stop();
        self.disk.remove(FILE);
        self.renew().await.expect("its file is gone");
        self.start().await;
    }

    async fn keep_only(&mut self, ledger: LedgerId) {
        let mut others = self.bookies().ledgers().await;
        others.remove(&ledger);
        self.bookies().delete_ledgers(others).await.expect("the disk works");
    }
}
