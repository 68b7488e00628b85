//! The entries that commands have dropped while no daemon was serving them, until one reports them.

use std::sync::Arc;

use georepl_storage::{Expected, MetadataError};
use serde::{Deserialize, Serialize};

use super::handle::Region;

const KEY: &str = "dropped";

/// The entries of one remote and one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unreported {
    pub(crate) remote: String,
    pub(crate) cause: String,
    pub(crate) entries: u64,
    /// The topic of the last one.
    pub(crate) topic: String,
}

impl Region {
    /// Changes the stored list, and returns it as it was.
    pub(crate) async fn update_dropped(
        &self,
        change: impl Fn(&mut Vec<Unreported>),
    ) -> Result<Vec<Unreported>, Arc<str>> {
        loop {
            let found = self.in_time(self.store.get(KEY)).await?;
            let decoded = found.as_ref().map(|it| serde_json::from_slice(&it.value)).transpose();
            let before: Vec<Unreported> =
                decoded.map_err(|error| format!("invalid key {KEY}: {error}"))?.unwrap_or_default();
            let mut after = before.clone();
            change(&mut after);
            if after == before {
                return Ok(before);
            }
            self.before_write().await?;
            let value = serde_json::to_vec(&after).expect("it consists of text and numbers");
            let expected = found.map_or(Expected::Absent, |it| Expected::Version(it.version));
            let put = async {
                match self.store.put(KEY, value.into(), expected).await {
                    Err(MetadataError::VersionConflict { .. }) => Ok(false),
                    written => written.map(|_| true),
                }
            };
            if self.in_time(put).await? {
                return Ok(before);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stored_list_is_read_once() {
        const STORED: &str = r#"[{"remote":"east","cause":"skip","entries":5,"topic":"orders"}]"#;
        let region = Region::builder().in_memory();
        region.store.put(KEY, STORED.into(), Expected::Absent).await.unwrap();
        let taken = region.update_dropped(Vec::clear).await.unwrap();
        assert_eq!(serde_json::to_string(&taken).unwrap(), STORED);
        assert_eq!(region.update_dropped(Vec::clear).await.unwrap(), []);
    }
}
