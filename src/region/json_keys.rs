//! Metadata keys with a JSON value, which several processes may change.

use std::sync::Arc;

use georepl_storage::{Expected, MetadataError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::handle::Region;

impl Region {
    /// An absent key has the default value.
    pub(super) async fn read_json<T: DeserializeOwned + Default>(
        &self,
        key: &str,
    ) -> Result<(T, Expected), Arc<str>> {
        let Some(found) = self.in_time(self.store.get(key)).await? else {
            return Ok((T::default(), Expected::Absent));
        };
        let value = serde_json::from_slice(&found.value)
            .map_err(|error| format!("invalid key {key}: {error}"))?;
        Ok((value, Expected::Version(found.version)))
    }

    /// Changes the value, and returns it as it was.
    pub(super) async fn update_json<T>(
        &self,
        key: &str,
        change: impl Fn(&mut T),
    ) -> Result<T, Arc<str>>
    where
        T: Serialize + DeserializeOwned + Default + Clone + PartialEq,
    {
        loop {
            let (before, expected) = self.read_json::<T>(key).await?;
            let mut after = before.clone();
            change(&mut after);
            if after == before {
                return Ok(before);
            }
            self.before_write().await?;
            let value = serde_json::to_vec(&after).expect("it consists of text and numbers");
            let put = async {
                match self.store.put(key, value.into(), expected).await {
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
