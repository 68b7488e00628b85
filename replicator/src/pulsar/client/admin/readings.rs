//! These functions have no effect. They stay for the programs that call them.

/// Returns `work`.
pub fn recording<F: Future>(work: F) -> impl Future<Output = F::Output> {
    work
}

/// Returns `step`.
pub fn reusing<F: Future>(step: F) -> impl Future<Output = F::Output> {
    step
}

/// Does nothing.
pub fn forget() {}
