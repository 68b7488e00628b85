//! The module `pulsar` of a build without that feature. Every replication carries only entries.

use std::convert::Infallible;
use std::sync::Arc;

use georepl_cursor::{ManagedLedger, Offset};
use georepl_replicator::RemoteProducer;
use georepl_replicator::source::LogSource;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::attempt::Next;
use super::job::Job;
use super::remote::Remote;
use super::transfer::{Plain, RegionTransfer};
use crate::error::Error;
use crate::pattern::Pattern;
use crate::region::Region;
use crate::source::TopicSource;

impl Remote {
    pub(super) fn subscription_store(self, _: Arc<Region>) -> Self {
        self
    }
}

pub(super) async fn attempt(_: &Job, _: &Mutex<Option<Instant>>) -> Next {
    unreachable!("no source is Pulsar")
}

pub(super) async fn from_region(
    _: &Job,
    _: &Region,
    _: Offset,
) -> Result<Box<dyn RegionTransfer>, Error> {
    Ok(Box::new(Plain))
}

pub(super) fn guard(
    _: &Job,
    _: Arc<dyn LogSource>,
    producer: Arc<dyn RemoteProducer>,
) -> Arc<dyn RemoteProducer> {
    producer
}

pub(super) async fn follow_idle(_: &Job, _: &ManagedLedger) -> Infallible {
    std::future::pending().await
}

pub(super) fn select(_: &Job) {}

pub(super) async fn deselect(_: &Job) {}

pub(super) fn forget(_: &Job) {}

pub(super) fn count_gap(_blocks: bool) {}

pub(super) async fn copy_namespaces(
    _: &dyn TopicSource,
    _: &Remote,
    _: &[Pattern],
) -> Result<(), Error> {
    Ok(())
}

pub(super) async fn unmatched_subscriptions(
    _: &dyn TopicSource,
    _: &[String],
    _: &[String],
) -> Vec<String> {
    Vec::new()
}
