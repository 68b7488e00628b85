//! Requests for watermarks: those that arrive on the control socket, and the commands that ask a remote.

use std::sync::Arc;

use georepl::__private::{address_to_ask, with_remote};
use georepl::replicator::__private::Watermarks;
use georepl::replicator::{EmbeddedRemote, RemoteProducer};
use georepl::{Admin, Error};

use super::failure::Failure;
use super::owner::Owner;
use super::remote::Target;
use crate::config;

pub(super) async fn serve(
    owner: &Owner,
    cluster: String,
    topics: Vec<String>,
) -> Result<Option<Watermarks>, Failure> {
    let topics = Vec::from_iter(topics.into_iter().map(Arc::from));
    let region = EmbeddedRemote::new(owner.region()?.clone());
    region.list_watermarks(&cluster.into(), &topics).await.map_err(Failure::failed)
}

/// Runs an operation that asks the remote. Without a running replication, it uses the `given`
/// address, or else the stored one.
pub(super) async fn asking<T, F: Future<Output = Result<T, Error>>>(
    (owner, admin): (&Owner, &Admin),
    remote: &str,
    given: Option<config::Remote>,
    operation: impl FnOnce(Admin) -> F,
) -> Result<T, Error> {
    let given = given.map(|it| it.address_as(remote));
    let Some(address) = address_to_ask(admin, remote, given).await? else {
        return operation(admin.clone()).await;
    };
    let unusable = |cause: &dyn std::fmt::Display| {
        Error::other(format!("cannot ask {remote}, because its address is unusable: {cause}"))
    };
    let to = config::Remote::read(address.into()).map_err(|error| unusable(&error))?;
    let target = Target::unconnected(owner, remote, &to, <_>::default(), false);
    let target = target.map_err(|error| unusable(&error))?;
    let result = operation(with_remote(admin, target.remote.clone())).await;
    target.close().await.map_err(Error::other)?;
    result
}
