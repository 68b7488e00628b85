//! Keeps a token or a certificate in use while a failed rotation has left its file unusable.

use std::fmt::{self, Display};

use parking_lot::Mutex;

/// The last usable content of the files that each connection reads again.
pub struct LastUsable<T> {
    what: &'static str,
    stored: Mutex<Option<Stored<T>>>,
}

struct Stored<T> {
    value: T,
    has_warned: bool,
}

impl<T: Clone> LastUsable<T> {
    /// `what` names the value in a warning.
    pub fn new(what: &'static str, first: Option<T>) -> Self {
        Self { what, stored: Mutex::new(first.map(|value| Stored { value, has_warned: false })) }
    }

    /// The value that was just read, or else the previous one. `of` names its user in a warning.
    ///
    /// # Errors
    /// The error of `read`, if there has never been a value.
    pub fn update<E: Display>(&self, of: &str, read: Result<T, E>) -> Result<T, E> {
        match read {
            Ok(value) => {
                *self.stored.lock() = Some(Stored { value: value.clone(), has_warned: false });
                Ok(value)
            }
            Err(error) => self.previous(of, &error).ok_or(error),
        }
    }

    /// The previous value. Each failed rotation gets one warning.
    pub fn previous(&self, of: &str, cause: impl Display) -> Option<T> {
        let mut stored = self.stored.lock();
        let Stored { value, has_warned } = stored.as_mut()?;
        if !std::mem::replace(has_warned, true) {
            tracing::warn!(of, "keeping the previous {}: {cause}", self.what);
        }
        Some(value.clone())
    }
}

impl<T: PartialEq> LastUsable<T> {
    /// Whether this value is in use.
    pub fn is(&self, value: &T) -> bool {
        self.stored.lock().as_ref().is_some_and(|stored| stored.value == *value)
    }
}

impl<T> fmt::Debug for LastUsable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LastUsable").field("what", &self.what).finish_non_exhaustive()
    }
}
