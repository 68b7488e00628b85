//! The library crates together, on embedded storage.

#![cfg(test)]

mod clocks_and_disk_limits;
mod compacted_log;
mod conformance;
mod durability;
mod failback;
mod imports;
mod manager;
mod messages;
mod metrics;
mod operations;
mod own_log;
mod peers;
mod plain_log;
mod slow_disk;
