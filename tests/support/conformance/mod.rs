//! What every implementation of a seam must do. Each suite runs on those in memory, on disk and on real servers alike.

pub mod bookies;
pub mod metadata;
pub mod registry;
