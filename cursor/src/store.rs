//! The metadata store, and how long it may take.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use georepl_storage::{Expected, LedgerId, MetadataError, MetadataStore, Version, Versioned};

use crate::names::{InvalidName, check_key};

/// A metadata store whose operations end in time: what was not answered by then is reported as
/// unavailable, with an unknown outcome.
pub(crate) struct Store {
    store: Arc<dyn MetadataStore>,
    timeout: Duration,
    read_only: bool,
}

impl Store {
    pub(crate) fn new(store: Arc<dyn MetadataStore>, timeout: Duration) -> Self {
        Self { store, timeout, read_only: false }
    }

    /// Rejects every write, so that no code path of an inspection can change metadata.
    pub(crate) fn read_only(self) -> Self {
        Self { read_only: true, ..self }
    }

    /// Refuses the topic or cursor `name` if the store cannot hold its key.
    pub(crate) fn check_key(&self, name: &str, key: &str) -> Result<(), InvalidName> {
        check_key(&*self.store, name, key)
    }

    pub(crate) fn value_bytes_max(&self) -> Option<usize> {
        self.store.value_bytes_max()
    }

    fn check_writable(&self, key: &str) -> Result<(), MetadataError> {
        if self.read_only { Err(MetadataError::NotAuthorized { key: key.into() }) } else { Ok(()) }
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.in_time(key, self.store.get(key)).await
    }

    pub(crate) async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        self.check_writable(key)?;
        self.in_time(key, self.store.put(key, value, expected)).await
    }

    pub(crate) async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError> {
        self.check_writable(key)?;
        self.in_time(key, self.store.delete(key, version)).await
    }

    pub(crate) async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError> {
        self.in_time(key, self.store.children(key)).await
    }

    pub(crate) async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError> {
        self.check_writable("ledgers")?;
        self.in_time("ledgers", self.store.allocate_ledger_id()).await
    }

    async fn in_time<T>(
        &self,
        key: &str,
        operation: impl Future<Output = Result<T, MetadataError>>,
    ) -> Result<T, MetadataError> {
        let timeout = self.timeout;
        tokio::time::timeout(timeout, operation).await.unwrap_or_else(|_| {
            let reason = format!("timed out after {timeout:?}");
            Err(MetadataError::Unavailable { key: key.into(), reason })
        })
    }
}
