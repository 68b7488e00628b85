//! Turns a panic in an embedder's code into an error, so that it fails only the call that it is in.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt;

/// A callback has panicked.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{0} panicked; see standard error for the message")]
pub struct Panicked(&'static str);

impl From<Panicked> for std::io::Error {
    fn from(panicked: Panicked) -> Self {
        Self::other(panicked)
    }
}

/// Calls the function `name`.
pub fn call<T>(name: &'static str, callback: impl FnOnce() -> T) -> Result<T, Panicked> {
    catch_unwind(AssertUnwindSafe(callback)).map_err(|_| Panicked(name))
}

/// Calls the asynchronous function `name`, and awaits it.
pub async fn run<F: Future>(
    name: &'static str,
    callback: impl FnOnce() -> F,
) -> Result<F::Output, Panicked> {
    AssertUnwindSafe(call(name, callback)?).catch_unwind().await.map_err(|_| Panicked(name))
}
