//! Replication from and to real Pulsar clusters. It shares its helpers with the suite `pulsar`.

#![cfg(test)]

mod real;

// Each suite uses a part of these helpers.
#[allow(dead_code)]
mod recorded;
#[allow(dead_code)]
mod shell;
#[allow(dead_code)]
mod west;
