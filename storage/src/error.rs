//! What the caller of a failed operation should do.

/// How a caller should react to an error. Each operation's error type has an `advice()` method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Advice {
    /// Repeat the call after a delay. It changed nothing, or is idempotent.
    Retry,
    /// The handle is unusable, or its information is outdated. Reopen it or read again before you
    /// continue.
    Reopen,
    /// A retry cannot succeed, because the arguments, the data or the permissions are wrong.
    GiveUp,
}
