//! The implementations of the seams that need no server.

mod bookies;
mod metadata;
mod replication;
mod storage;
