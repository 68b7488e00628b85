use super::*;
use crate::fault::{CrashDisk, DiskFault, Unsynced};

mod repair;

async fn opened(disk: &CrashDisk) -> LocalMetadataStore {
    LocalMetadataStore::open(Arc::new(disk.clone())).await.expect("the file is usable")
}

fn is_unknown<T>(answer: &Response<T>) -> bool {
    matches!(answer, Err(MetadataError::Unavailable { .. }))
}

#[tokio::test]
async fn what_was_answered_is_there_after_it_was_opened_again() {
    let disk = CrashDisk::new();
    let store = opened(&disk).await;
    let first = store.put("a", "1".into(), Expected::Absent).await.expect("absent");
    let ledger = store.allocate_ledger_id().await.expect("the disk works");
    drop(store);
    let store = opened(&disk).await;
    let found = Versioned { value: "1".into(), version: first };
    assert_eq!(store.get("a").await, Ok(Some(found)));
    assert!(store.allocate_ledger_id().await.expect("the disk works") > ledger);
    store.delete("a", first).await.expect("its version");
    let again = store.put("a", "2".into(), Expected::Absent).await.expect("absent");
    assert!(again > first, "versions go on where they were");
}

#[tokio::test]
async fn failed_commit_is_undone_in_memory_and_by_the_next_commit_in_the_files() {
    let disk = CrashDisk::new();
    let store = opened(&disk).await;
    let first = store.put("a", "1".into(), Expected::Absent).await.expect("absent");
    let before = Ok(Some(Versioned { value: "1".into(), version: first }));
    disk.set_space(Some(0));
    let (put, got) =
        tokio::join!(store.put("a", "2".into(), Expected::Version(first)), store.get("a"));
    assert!(is_unknown(&put) && store.last_disk_failure().is_some());
    assert_eq!(got, before, "a full disk still serves reads");
    disk.set_space(None);
    // A file that could not be reopened is retried after a delay.
    while store.allocate_ledger_id().await.is_err() {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    drop(store);
    assert_eq!(opened(&disk).await.get("a").await, before);
}

#[tokio::test]
async fn an_ephemeral_key_is_nowhere_on_the_disk_and_takes_no_version_twice() {
    let disk = CrashDisk::new();
    let store = opened(&disk).await;
    let first = store.create_ephemeral("a", "1".into()).await.expect("absent");
    disk.set_space(Some(0));
    assert!(is_unknown(&store.put("a", "2".into(), Expected::Version(first)).await));
    disk.set_space(None);
    let found = store.get("a").await.expect("it is in memory");
    assert_eq!(found, Some(Versioned { value: "1".into(), version: first }), "as before");
    // As after a kill, or a loss of power.
    std::mem::forget(store);
    disk.restart(Unsynced::Lost);
    let store = opened(&disk).await;
    assert_eq!(store.get("a").await, Ok(None));
    let second = store.put("a", "3".into(), Expected::Absent).await.expect("absent");
    assert!(second > first);
}

#[tokio::test]
async fn store_that_loses_both_files_while_it_is_open_takes_no_change_until_one_is_back() {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let disk = Arc::new(crate::disk::DirectoryDisk::new(directory.path()));
    let store = LocalMetadataStore::open(disk.clone()).await.expect("it begins");
    store.put("a", "1".into(), Expected::Absent).await.expect("absent");
    let [file, mirror] = METADATA_FILES.map(|name| directory.path().join(name));
    let away = directory.path().join("away");
    std::fs::rename(&file, &away).expect("it is there");
    std::fs::remove_file(&mirror).expect("it is there");
    let put = store.put("b", "1".into(), Expected::Absent).await;
    assert!(is_unknown(&put) && put.unwrap_err().to_string().contains("metadata.redb was removed"));
    assert!(!file.exists() && !mirror.exists());
    // Reads succeed also in a commit that fails.
    for _ in 0..50 {
        let (id, got) = tokio::join!(store.allocate_ledger_id(), store.get("a"));
        assert!(is_unknown(&id) && got.expect("it can be read").is_some());
    }
    std::fs::rename(&away, &file).expect("they are on one disk");
    store.put("c", "1".into(), Expected::Absent).await.expect("absent");
    assert!(mirror.exists());
    drop(store);
    let store = LocalMetadataStore::open_existing(disk).await.expect("both files are intact");
    assert!(store.get("c").await.expect("a read").is_some());
}

#[tokio::test]
async fn a_store_that_must_be_there_is_not_begun() {
    let disk = CrashDisk::new();
    for _ in 0..2 {
        let error = LocalMetadataStore::open_existing(Arc::new(disk.clone())).await;
        let error = error.expect_err("there is none");
        assert!(matches!(error, OpenFileError::Gone { .. }), "{error}");
    }
    drop(opened(&disk).await);
    LocalMetadataStore::open_existing(Arc::new(disk)).await.expect("now there is one");
}

/// An answer that cannot be dropped.
struct Bomb;

impl Drop for Bomb {
    fn drop(&mut self) {
        panic!("an answer that panics on purpose");
    }
}

#[tokio::test]
async fn a_store_whose_thread_has_died_is_unavailable() {
    let store = opened(&CrashDisk::new()).await;
    let (go_on, may_go_on) = std::sync::mpsc::channel();
    {
        let answer = move |_: &mut State, _: &str| {
            may_go_on.recv().expect("the test lets it go on");
            Ok(Bomb)
        };
        let mut asked = std::pin::pin!(store.request("a", Kind::Read, answer));
        let polled =
            std::future::poll_fn(|cx| std::task::Poll::Ready(asked.as_mut().poll(cx).is_pending()));
        assert!(polled.await, "it cannot have been answered");
    }
    // Nobody waits for the answer, so the thread drops it.
    go_on.send(()).expect("the thread waits for it");
    while !store.thread.as_ref().is_some_and(JoinHandle::is_finished) {
        tokio::task::yield_now().await;
    }
    assert!(is_unknown(&store.get("a").await));
    assert!(is_unknown(&store.put("a", "1".into(), Expected::Absent).await));
}
