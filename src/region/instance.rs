//! The ID that tells a region from an earlier one of the same name.

use std::sync::Arc;

use georepl_storage::{Expected, MetadataError, MetadataStore};

use super::handle::Region;

/// The metadata key. Its value is a decimal number.
const KEY: &str = "instance";

impl Region {
    /// A random number, which is stored at its first use, or when a directory is opened. 0 if the stored value is invalid.
    pub(crate) async fn instance(&self) -> Result<u64, Arc<str>> {
        let load = || self.in_time(load_or_create(&*self.store));
        self.instance.get_or_try_init(load).await.copied()
    }
}

pub(super) async fn load_or_create(store: &dyn MetadataStore) -> Result<u64, MetadataError> {
    loop {
        if let Some(stored) = store.get(KEY).await? {
            return Ok(String::from_utf8_lossy(&stored.value).parse().unwrap_or(0));
        }
        // Exact also as a JSON number.
        let new = fastrand::u64(1..1 << 53);
        match store.put(KEY, new.to_string().into(), Expected::Absent).await {
            Err(MetadataError::VersionConflict { .. }) => {}
            written => return written.map(|_| new),
        }
    }
}
