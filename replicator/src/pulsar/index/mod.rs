//! What a replication knows of the entries that both clusters have, so that it need not read them.

pub(super) mod run;

pub(super) mod checkpoint;

pub(super) mod copies;
pub(super) mod echoes;
pub(super) mod landmark;

pub(super) mod receipts;
pub(super) mod registry;
