//! The entries that commands have dropped while no daemon was serving them, until one reports them.

use std::sync::Arc;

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
        self.update_json(KEY, change).await
    }
}

#[cfg(test)]
mod tests {
    use georepl_storage::Expected;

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
