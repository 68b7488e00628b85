//! The connections to a cluster, its admin API, and the values that they return.

pub(super) mod acked;
pub(super) mod address;
pub(super) mod admin;
pub(super) mod broker_text;
pub(super) mod cluster;
mod compactor;
pub(super) mod config;
pub(super) mod connection;
pub(super) mod consumer;
pub(super) mod error;
pub(super) mod finding;
mod http;
pub(super) mod ledgers;
pub(super) mod oauth2;
pub(super) mod options;
mod pace;
mod pool;
pub(super) mod recent;
pub(super) mod settings;
