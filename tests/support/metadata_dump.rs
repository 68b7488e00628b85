//! A snapshot of a region's metadata, to show that a command wrote nothing.

use std::collections::BTreeMap;

use georepl_storage::{MetadataStore, Version};

/// The version of every key of the region, its topics, cursors and ledgers.
///
/// # Panics
/// If the store fails.
pub async fn dump_metadata(store: &dyn MetadataStore) -> BTreeMap<String, Version> {
    let mut keys = ["region", "ledgers", "managed-ledgers", "deleted"].map(String::from).to_vec();
    let mut versions = BTreeMap::new();
    while let Some(key) = keys.pop() {
        let children = store.children(&key).await.expect("the store lists keys");
        keys.extend(children.iter().map(|child| format!("{key}/{child}")));
        if let Some(stored) = store.get(&key).await.expect("the store reads keys") {
            versions.insert(key, stored.version);
        }
    }
    versions
}
