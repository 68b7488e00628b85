//! The steps that several transfers have.

pub(super) mod anchored;
pub(super) mod follower;
pub(super) mod merges;
pub(super) mod policies;
pub(super) mod repeats;
pub(super) mod schemas;
pub(super) mod shortfall;
pub(super) mod target;
