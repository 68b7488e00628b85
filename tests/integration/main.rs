//! The library crates together, on embedded storage.

mod clock_changes;
mod conformance;
mod durability;
