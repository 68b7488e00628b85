//! The copy of a region's manifest in its metadata. The copy replaces a lost manifest, and reveals that of another region
//! before the wrong bookies are created.

use std::path::Path;
use std::sync::Arc;

use georepl_storage::{DirectoryDisk, Expected, LocalMetadataStore, MetadataStore};
use tokio::task::spawn_blocking;

use super::directory::{Manifest, WithoutManifest, manifest_in, metadata_in};
use super::error::OpenRegionError;

/// The record's key, which a region on a cluster has as well.
const KEY: &str = "region";
/// Below it, each bookie that was ever opened has a key.
const LIVES: &str = "cookies";

/// Refuses metadata that is not of the manifest's region. Metadata that does not say whose it is, because an earlier
/// version began it, is told, unless it knows bookies of others too; so is that of a new region.
pub(super) async fn settle(
    store: &dyn MetadataStore,
    manifest: &Manifest,
    directory: &Path,
) -> Result<(), OpenRegionError> {
    let other = |bookies| OpenRegionError::OtherManifest {
        manifest: manifest_in(directory),
        named: manifest.bookies.clone(),
        metadata: metadata_in(directory),
        known: bookies,
    };
    if let Some(recorded) = store.get(KEY).await? {
        let recorded: Manifest = serde_json::from_slice(&recorded.value).map_err(|error| {
            let reason = format!("its region metadata is invalid: {error}");
            OpenRegionError::Damaged { file: metadata_in(directory), reason }
        })?;
        return if recorded == *manifest { Ok(()) } else { Err(other(recorded.bookies)) };
    }
    let opened = store.children(LIVES).await?;
    let own = opened.iter().filter(|bookie| manifest.bookies.contains(bookie)).count();
    if own == 0 && !opened.is_empty() {
        return Err(other(opened));
    }
    if own == opened.len() {
        let record = serde_json::to_vec(manifest).expect("a manifest is made of text and numbers");
        if let Err(error) = store.put(KEY, record.into(), Expected::Absent).await {
            // A full disk must not keep anybody from opening the region to make room; the next opening tells it.
            tracing::warn!("cannot record the region's identity in its metadata store: {error}");
        }
    }
    Ok(())
}

/// Writes a missing or damaged manifest again. Returns `damage` if the metadata has no copy of it.
pub(super) async fn repair_manifest(
    directory: &Path,
    damage: OpenRegionError,
) -> Result<(), OpenRegionError> {
    let path = directory.to_owned();
    let locked = spawn_blocking(move || WithoutManifest::lock(&path));
    let locked = locked.await.expect("locking a directory does not panic")?;
    let Some(manifest) = recorded_manifest(directory).await else { return Err(damage) };
    let file = manifest_in(directory);
    tracing::warn!("{} is missing or damaged; writing it again from the metadata", file.display());
    spawn_blocking(move || locked.write(&manifest)).await.expect("writing a file does not panic")
}

async fn recorded_manifest(directory: &Path) -> Option<Manifest> {
    let disk = Arc::new(DirectoryDisk::new(directory));
    disk.make_private_once(&["."]);
    let store = LocalMetadataStore::open_existing(disk).await.ok()?;
    serde_json::from_slice(&store.get(KEY).await.ok()??.value).ok()
}

#[cfg(test)]
mod tests {
    use georepl_storage::MemoryMetadataStore;

    use super::*;

    /// A region's metadata, and how it takes the manifest of a region of that name with so many bookies.
    async fn settled(
        store: &MemoryMetadataStore,
        name: &str,
        bookies: usize,
    ) -> Result<(), String> {
        let manifest = Manifest::new(name, bookies).unwrap();
        settle(store, &manifest, Path::new("/data")).await.map_err(|error| error.to_string())
    }

    async fn with_lives(bookies: &[&str]) -> MemoryMetadataStore {
        let store = MemoryMetadataStore::new();
        for bookie in bookies {
            let key = format!("{LIVES}/{bookie}");
            store.put(&key, "7 1".into(), Expected::Absent).await.unwrap();
        }
        store
    }

    #[tokio::test]
    async fn metadata_keeps_to_the_manifest_that_it_was_begun_with() {
        let store = MemoryMetadataStore::new();
        assert_eq!(settled(&store, "west", 2).await, Ok(()));
        for (name, bookies) in [("east", 2), ("west", 1), ("west", 3)] {
            let refused = settled(&store, name, bookies).await.unwrap_err();
            let last = format!("{name}-bookie-{bookies}, but /data/metadata.redb");
            for part in ["/data/region.json", &last, "lists west-bookie-1, west-bookie-2"] {
                assert!(refused.contains(part), "{refused}");
            }
        }
        assert_eq!(settled(&store, "west", 2).await, Ok(()));
    }

    #[tokio::test]
    async fn metadata_that_does_not_say_whose_it_is_goes_by_the_bookies_that_it_knows() {
        let (own, other) = (["west-bookie-1", "west-bookie-2"], "east-bookie-1");
        // The first opening of a bookie may have failed.
        for lives in [&own[..0], &own[..1], &own[..]] {
            let store = with_lives(lives).await;
            assert_eq!(settled(&store, "west", 2).await, Ok(()));
            assert!(settled(&store, "east", 2).await.is_err(), "it has been told");
        }
        let store = with_lives(&own).await;
        let refused = settled(&store, "east", 2).await.unwrap_err();
        assert!(refused.contains("lists west-bookie-1, west-bookie-2"), "{refused}");
        assert_eq!(settled(&store, "west", 2).await, Ok(()), "nothing was written");
        // Both manifests have lain there, and an earlier version has opened it with both.
        let store = with_lives(&[own[0], own[1], other]).await;
        for name in ["west", "east", "west"] {
            assert_eq!(settled(&store, name, 2).await, Ok(()));
        }
    }

    #[tokio::test]
    async fn record_that_cannot_be_read_is_refused_by_its_file() {
        let store = MemoryMetadataStore::new();
        store.put(KEY, "?".into(), Expected::Absent).await.unwrap();
        let refused = settled(&store, "west", 2).await.unwrap_err();
        assert!(refused.starts_with("/data/metadata.redb is damaged"), "{refused}");
    }
}
