//! The three seams together, in a directory.

use std::path::Path;

use georepl::Region;
use georepl_replicator::EmbeddedTopics;
use georepl_replicator::message::{MessageMetadata, compose};
use georepl_storage::{
    BookieError, ClientConfig, EmbeddedError, EntryId, LedgerId, OpenFileError, Password, Storage,
};
use georepl_tests::conformance::bookies::{Asker, read_lac};

/// Works on the storage in a runtime of its own, with whose end all files are closed.
fn opened<R>(path: &Path, work: impl AsyncFnOnce(Storage) -> R) -> Result<R, EmbeddedError> {
    let runtime = tokio::runtime::Runtime::new().expect("threads can be started");
    runtime.block_on(async { Ok(work(Storage::embedded(path).await?).await) })
}

/// The ledger of a message that a region has published.
async fn publish(storage: Storage) -> LedgerId {
    let region = Region::builder().name("west").on(&storage).await.expect("it is begun");
    let topic = region.topic("persistent://public/default/orders").await.expect("it is begun");
    let published = topic.publish(compose(&MessageMetadata::default(), b"first")).await;
    region.close().await.expect("all is well");
    published.expect("all is well").ledger
}

#[test]
fn what_was_stored_is_found_without_one_bookie_and_greater_losses_are_refused_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("not/yet/there");
    let ledger = opened(&path, publish).unwrap();

    std::fs::remove_file(path.join("bookie-b1.redb")).unwrap();
    let read = opened(&path, async |storage| {
        let again = Storage::embedded(&path).await.unwrap_err();
        assert!(matches!(again, EmbeddedError::Metadata(OpenFileError::InUse { .. })), "{again}");
        let client = storage.client(ClientConfig::default());
        let reader = client.open(ledger, &Password::default()).await.unwrap();
        reader.read(EntryId::FIRST, EntryId::FIRST).await.unwrap()
    });
    assert!(read.unwrap()[0].payload.ends_with(b"first"));

    for files in [&["bookie-b2.redb"][..], &["metadata.redb", "metadata-mirror.redb"]] {
        files.iter().for_each(|file| std::fs::remove_file(path.join(file)).unwrap());
        let refused = opened(&path, async |_| ()).unwrap_err().to_string();
        assert!(refused.contains(files[0]), "{refused}");
        assert!(!path.join(files[0]).exists(), "no file is created in its place");
    }
}

/// How many bookies store the ledger.
async fn holders(storage: &Storage, ledger: LedgerId) -> u8 {
    let mut holders = 0;
    for id in ["b1", "b2", "b3", "b4"] {
        let bookie = Asker::new(storage.transport().clone(), id.into()).about(ledger);
        holders += u8::from(bookie.ask(read_lac(None)).await != Err(BookieError::NoSuchLedger));
    }
    holders
}

#[test]
fn bookie_that_missed_a_deletion_drops_the_ledger_when_it_returns() {
    // At least one of any three bookies is in the ack quorum.
    let directory = tempfile::tempdir().unwrap();
    let (path, away) = (directory.path().join("store"), directory.path().join("away"));
    for bookie in ["b1", "b2", "b3"] {
        let ledger = opened(&path, publish).unwrap();
        let file = path.join(format!("bookie-{bookie}.redb"));
        std::fs::rename(&file, &away).unwrap();
        let delete =
            async |storage: Storage| storage.client(ClientConfig::default()).delete(ledger).await;
        opened(&path, delete).unwrap().unwrap();
        std::fs::rename(&away, &file).unwrap();
        opened(&path, async |storage| {
            assert_eq!(holders(&storage, ledger).await, 0);
            assert_eq!(storage.store().children("deleted").await, Ok(Vec::new()));
        })
        .unwrap();
        std::fs::remove_dir_all(&path).unwrap();
    }
}

#[tokio::test]
async fn bookies_drop_a_ledger_that_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Storage::embedded(directory.path()).await.unwrap();
    let ledger = publish(storage.clone()).await;
    assert!(holders(&storage, ledger).await >= 2);
    storage.client(ClientConfig::default()).delete(ledger).await.unwrap();
    assert_eq!(holders(&storage, ledger).await, 0);
}
