//! Replication to Apache Pulsar: against recorded bytes, against a broker that misbehaves, and with the feature `interop`
//! against real clusters.

#![cfg(test)]

mod commands;
mod failover_model;
mod golden;
mod hostile;
mod isolation;
mod oauth2;
mod protocol;
#[cfg(feature = "interop")]
mod real;
mod unverified;
mod west;
