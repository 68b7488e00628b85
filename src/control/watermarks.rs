//! Requests for watermarks: those that arrive on the control socket, and the commands that ask a remote.

use std::sync::Arc;

use georepl::__private::{Recalled, address_to_ask, recall, running_remote, with_remote};
use georepl::admin::{Mode, Rejoin};
use georepl::manager::{NameMap, Rename};
use georepl::replicator::__private::Watermarks;
use georepl::replicator::{EmbeddedRemote, RemoteProducer};
use georepl::{Admin, Error, ErrorKind};

use super::failure::Failure;
use super::owner::Owner;
use super::remote::Target;
use crate::config::{self, Renames};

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
    let (_, target) = target_at(owner, remote, address, NameMap::default())?;
    let result = operation(with_remote(admin, target.remote.clone())).await;
    target.close().await.map_err(Error::other)?;
    result
}

/// Finds the remote as [`asking`] does. It also reads the remote's entries, so it always needs an address.
pub(super) async fn rejoin(
    (owner, admin): (&Owner, &Admin),
    remote: &str,
    given: Option<config::Remote>,
    map: Renames,
    topics: &[String],
    mode: Mode,
) -> Result<Rejoin, Error> {
    let found = match running_remote(admin, remote) {
        Some(running) => Some(running),
        None => address_to_ask(admin, remote, given.map(|to| to.address_as(remote)))
            .await?
            .zip(Some(with_stored_mapping(admin, remote, map).await?)),
    };
    let Some((address, names)) = found else {
        let cause =
            format!("the address of {remote} is unknown; check the name, or give it with --to");
        return Err(Error::new(ErrorKind::NotFound, cause));
    };
    let (to, target) = target_at(owner, remote, address, names)?;
    let result = match target.reader(&to) {
        Ok(reader) => admin.rejoin(&target.remote, &*reader, topics, mode).await,
        Err(error) => Err(error),
    };
    target.close().await.map_err(Error::other)?;
    result
}

/// A topic without a cursor has not stored its name at the remote, so it gets the one that `replicate` would give it.
async fn with_stored_mapping(
    admin: &Admin,
    remote: &str,
    mut map: Renames,
) -> Result<NameMap, Error> {
    let topics = admin.clone().matching([]).topics().await?;
    // The rejoin itself reports a topic that cannot be read.
    let Recalled { repeated, reversed, .. } = recall(admin, remote, &map.parse()?, &topics).await;
    map.0.extend(repeated.iter().chain(&reversed).map(Rename::to_string));
    map.parse()
}

fn target_at(
    owner: &Owner,
    remote: &str,
    address: String,
    names: NameMap,
) -> Result<(config::Remote, Target), Error> {
    let unusable = |cause: &dyn std::fmt::Display| {
        Error::other(format!("cannot ask {remote}, because its address is unusable: {cause}"))
    };
    let to = config::Remote::read(address.into()).map_err(|error| unusable(&error))?;
    let target = Target::unconnected(owner, remote, &to, names, false);
    Ok((to, target.map_err(|error| unusable(&error))?))
}
