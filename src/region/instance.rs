//! The ID that tells a region from an earlier one of the same name.

use std::sync::Arc;

use georepl_storage::{Expected, MetadataError};

use super::handle::Region;

/// The metadata key. Its value is a decimal number.
const KEY: &str = "instance";

impl Region {
    /// A random number, which is stored at its first use, or when a directory is opened. 0 if the stored value is invalid.
    pub(crate) async fn instance(&self) -> Result<u64, Arc<str>> {
        let load = async {
            loop {
                if let Some(stored) = self.store.get(KEY).await? {
                    return Ok(String::from_utf8_lossy(&stored.value).parse().unwrap_or(0));
                }
                // Exact also as a JSON number.
                let new = fastrand::u64(1..1 << 53);
                match self.store.put(KEY, new.to_string().into(), Expected::Absent).await {
                    Err(MetadataError::VersionConflict { .. }) => {}
                    written => return written.map(|_| new),
                }
            }
        };
        self.instance.get_or_try_init(|| self.in_time(load)).await.copied()
    }
}
