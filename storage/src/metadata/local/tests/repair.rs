//! The store survives the damage of either file, also after a power loss.

use std::collections::BTreeMap;

use super::*;

const PAGE_BYTES: usize = 4096;

/// The acknowledged keys, and the last acknowledged ledger ID.
#[derive(Debug, Default)]
struct Acknowledged {
    keys: BTreeMap<String, Versioned>,
    ledger: Option<LedgerId>,
}

impl Acknowledged {
    /// Creates keys until a change fails.
    async fn write(&mut self, store: &LocalMetadataStore, count: usize) -> Response<()> {
        for _ in 0..count {
            let ledger = *self.ledger.insert(store.allocate_ledger_id().await?);
            let (key, value) = (format!("ledgers/{ledger}"), Bytes::from("value ".repeat(100)));
            let version = store.put(&key, value.clone(), Expected::Absent).await?;
            self.keys.insert(key, Versioned { value, version });
        }
        Ok(())
    }

    async fn assert_in(&self, disk: &CrashDisk, context: &str) {
        let store = LocalMetadataStore::open(Arc::new(disk.clone())).await;
        let store = store.unwrap_or_else(|error| panic!("{context}: {error}"));
        for (key, value) in &self.keys {
            assert_eq!(store.get(key).await.expect("a read").as_ref(), Some(value), "{context}");
        }
        assert!(store.allocate_ledger_id().await.ok() > self.ledger, "{context}");
        assert_eq!(store.disk_warning(), None, "{context}");
    }

    /// Each file alone has the keys, so an earlier opening has repaired the damage.
    async fn assert_in_each_file(&self, disk: &CrashDisk, context: &str) {
        for name in METADATA_FILES {
            let alone = CrashDisk::new();
            alone.replace(name, disk.content(name).expect("both files exist"));
            self.assert_in(&alone, &format!("{context}, only {name}")).await;
        }
    }
}

async fn written(keys: usize) -> (CrashDisk, Acknowledged) {
    let (disk, mut acknowledged) = (CrashDisk::new(), Acknowledged::default());
    acknowledged.write(&opened(&disk).await, keys).await.expect("the disk works");
    (disk, acknowledged)
}

fn copy_of(disk: &CrashDisk) -> CrashDisk {
    let copy = CrashDisk::new();
    for name in METADATA_FILES {
        disk.content(name).into_iter().for_each(|bytes| copy.replace(name, bytes));
    }
    copy
}

#[tokio::test]
async fn every_damaged_page_of_either_file_is_repaired_by_the_next_opening() {
    let (whole, acknowledged) = written(12).await;
    let mut rng = fastrand::Rng::with_seed(1);
    for name in METADATA_FILES {
        let bytes = whole.content(name).expect("the file exists");
        let used = bytes
            .chunks(PAGE_BYTES)
            .enumerate()
            .filter(|(_, page)| page.iter().any(|&byte| byte != 0));
        for (number, page) in used {
            let (disk, mut damaged) = (copy_of(&whole), bytes.clone());
            let page = &mut damaged[number * PAGE_BYTES..][..page.len()];
            match rng.u8(..3) {
                0 => page.fill(0),
                1 => rng.fill(page),
                _ => page[rng.usize(..256)] ^= 1 << rng.u8(..8),
            }
            disk.replace(name, damaged);
            drop(opened(&disk).await);
            acknowledged.assert_in_each_file(&disk, &format!("page {number} of {name}")).await;
        }
    }
}

#[tokio::test]
async fn acknowledged_changes_survive_a_power_loss_at_every_sync_and_the_loss_of_either_file() {
    for sync in 1.. {
        let (disk, mut acknowledged) = (CrashDisk::new(), Acknowledged::default());
        disk.cut_at(sync);
        if let Ok(store) = LocalMetadataStore::open(Arc::new(disk.clone())).await {
            let _ = acknowledged.write(&store, 3).await;
        }
        let is_over = disk.syncs() < sync;
        let disk = disk.survivor(if sync % 3 == 0 { Unsynced::Lost } else { Unsynced::Torn(sync) });
        if acknowledged.ledger.is_some() {
            acknowledged.assert_in_each_file(&disk, &format!("sync {sync}")).await;
        }
        acknowledged.assert_in(&disk, &format!("sync {sync}")).await;
        if is_over {
            return assert_eq!(acknowledged.keys.len(), 3);
        }
    }
}

#[tokio::test]
async fn repair_survives_a_power_loss_at_every_sync() {
    let (whole, acknowledged) = written(3).await;
    for name in METADATA_FILES {
        for sync in 1.. {
            let disk = copy_of(&whole);
            disk.replace(name, vec![b'x'; PAGE_BYTES]);
            disk.cut_at(sync);
            drop(LocalMetadataStore::open_existing(Arc::new(disk.clone())).await);
            let is_over = disk.syncs() < sync;
            let disk = disk.survivor(Unsynced::Torn(sync));
            drop(
                LocalMetadataStore::open_existing(Arc::new(disk.clone()))
                    .await
                    .expect("one file is intact"),
            );
            acknowledged.assert_in_each_file(&disk, &format!("{name}, sync {sync}")).await;
            if is_over {
                break;
            }
        }
    }
}

#[tokio::test]
async fn outdated_file_is_updated_also_if_only_a_deletion_followed() {
    for name in METADATA_FILES {
        let (disk, mut acknowledged) = written(2).await;
        let outdated = disk.content(name).expect("the file exists");
        let (key, deleted) = acknowledged.keys.pop_first().expect("there are two");
        opened(&disk).await.delete(&key, deleted.version).await.expect("the disk works");
        disk.replace(name, outdated);
        drop(opened(&disk).await);
        disk.remove(METADATA_FILES.iter().find(|other| **other != name).expect("there are two"));
        assert_eq!(opened(&disk).await.get(&key).await, Ok(None), "{name}");
        acknowledged.assert_in_each_file(&disk, name).await;
    }
}

#[tokio::test]
async fn file_that_fails_while_the_store_is_open_is_replaced_and_no_change_fails() {
    let faults: [fn(&CrashDisk); 4] = [
        |disk| disk.inject(DiskFault::Write),
        |disk| disk.inject(DiskFault::Sync),
        |disk| disk.remove(METADATA_FILES[0]),
        |disk| disk.truncate(METADATA_FILES[1]),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let (disk, mut acknowledged) = written(2).await;
        let store = opened(&disk).await;
        fault(&disk);
        acknowledged.write(&store, 2).await.expect("the other file works");
        let disk = disk.survivor(Unsynced::Lost);
        acknowledged.assert_in_each_file(&disk, &format!("fault {number}")).await;
    }
}

#[tokio::test]
async fn file_of_another_store_and_the_damage_of_both_files_are_refused() {
    let ((disk, acknowledged), (longer, _)) = (written(1).await, written(3).await);
    let open =
        async || LocalMetadataStore::open(Arc::new(disk.clone())).await.expect_err("it is refused");
    let [file, mirror] = METADATA_FILES;
    let own = disk.content(mirror).expect("the file exists");
    disk.replace(file, longer.content(file).expect("the file exists"));
    assert!(matches!(open().await, OpenFileError::OtherStore { .. }));

    disk.replace(file, vec![b'x'; PAGE_BYTES]);
    disk.replace(mirror, vec![b'y'; PAGE_BYTES]);
    assert!(open().await.to_string().contains("restore it from a backup"));
    assert_eq!(disk.content(file), Some(vec![b'x'; PAGE_BYTES]), "nothing is overwritten");
    disk.replace(mirror, own);
    acknowledged.assert_in(&disk, "the mirror is back").await;
}

#[tokio::test]
async fn store_whose_mirror_cannot_be_created_works_and_says_so() {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let disk = Arc::new(crate::disk::DirectoryDisk::new(directory.path()));
    let open = async || LocalMetadataStore::open(disk.clone()).await.expect("one file is intact");
    drop(open().await);
    let (mirror, unmounted) = (disk.locate(METADATA_FILES[1]), disk.locate("unmounted"));
    std::fs::remove_file(&mirror).expect("it exists");
    std::os::unix::fs::symlink(unmounted.join("mirror"), &mirror).expect("a link");
    let store = open().await;
    store.put("a", "1".into(), Expected::Absent).await.expect("one file takes the change");
    assert!(store.disk_warning().is_some_and(|warning| warning.contains(METADATA_FILES[1])));
    drop(store);

    std::fs::create_dir(&unmounted).expect("disk space");
    assert_eq!(open().await.disk_warning(), None);
    std::fs::remove_file(disk.locate(METADATA_FILES[0])).expect("it exists");
    assert!(open().await.get("a").await.expect("a read").is_some());
}

#[test]
fn scrub_rewrites_the_files_that_were_damaged_while_they_were_open() {
    use std::os::unix::fs::FileExt;

    for damaged in [&METADATA_FILES[..1], &METADATA_FILES[1..], &METADATA_FILES[..]] {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let disk: Arc<dyn Disk> = Arc::new(crate::disk::DirectoryDisk::new(directory.path()));
        let (mut mirror, content) = Mirror::open(&disk, Presence::MayBeNew).expect("an empty disk");
        let mut state = State::new(content);
        state.put("a", b"1", Expected::Absent).expect("absent");
        mirror.commit(state.content(), &state.changed_keys()).expect("the disk works");
        mirror.scrub(state.content());
        assert_eq!(directory.path().read_dir().expect("it exists").count(), 2, "no false alarm");

        for name in damaged {
            let file =
                std::fs::File::options().write(true).open(disk.locate(name)).expect("it exists");
            let length = file.metadata().expect("it exists").len() as usize;
            file.write_all_at(&vec![7; length - PAGE_BYTES], PAGE_BYTES as u64)
                .expect("it is writable");
        }
        mirror.scrub(state.content());
        drop(mirror);
        for name in METADATA_FILES {
            let verified = replica::Replica::new(disk.clone(), name).verify(Presence::MustExist);
            let keys = verified.expect("it is intact").expect("it is complete").content.keys;
            assert_eq!(keys, state.content().keys, "{damaged:?}");
        }
    }
}
