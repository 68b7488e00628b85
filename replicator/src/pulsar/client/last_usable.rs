//! Keeps a token or a certificate in use while a failed rotation has left its file unusable.

use std::fmt::Display;

use parking_lot::Mutex;

use super::error::PulsarError;

pub(super) struct LastUsable<T> {
    what: &'static str,
    stored: Mutex<Option<Stored<T>>>,
}

struct Stored<T> {
    value: T,
    has_warned: bool,
}

impl<T: Clone> LastUsable<T> {
    pub(super) fn new(what: &'static str) -> Self {
        Self { what, stored: Mutex::default() }
    }

    /// The value that was just read, or else the previous one.
    pub(super) fn update(
        &self,
        cluster: &str,
        read: Result<T, PulsarError>,
    ) -> Result<T, PulsarError> {
        match read {
            Ok(value) => {
                *self.stored.lock() = Some(Stored { value: value.clone(), has_warned: false });
                Ok(value)
            }
            Err(error) => self.previous(cluster, &error).ok_or(error),
        }
    }

    /// It warns once for each failed rotation.
    pub(super) fn previous(&self, cluster: &str, cause: impl Display) -> Option<T> {
        let mut stored = self.stored.lock();
        let Stored { value, has_warned } = stored.as_mut()?;
        if !std::mem::replace(has_warned, true) {
            tracing::warn!(cluster, "keeping the previous {}: {cause}", self.what);
        }
        Some(value.clone())
    }
}
