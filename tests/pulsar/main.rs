//! Replication to Apache Pulsar: against recorded bytes, and against a broker that misbehaves.

#![cfg(test)]

mod commands;
mod failover_model;
mod golden;
mod hostile;
mod isolation;
mod oauth2;
mod protocol;
mod unverified;

// Each suite uses a part of these helpers.
#[allow(dead_code)]
mod recorded;
#[allow(dead_code)]
mod shell;
#[allow(dead_code)]
mod west;
