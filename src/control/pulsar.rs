//! The commands that take a Pulsar address.

use georepl::Error;
use georepl::admin::Admin;
use georepl::manager::{NameMap, PulsarTarget, Remote};
use georepl::replicator::pulsar::{Finding, PulsarRemote};

use super::failure::Failure;
use super::protocol::{ReplicateRequest, Until};
use super::startup::{NotReady, first_success};
use crate::config::Pulsar;

/// The cluster as a remote. If the address has no name, any one topic is enough to learn it.
pub(super) async fn connect(
    admin: &Admin,
    to: &Pulsar,
    names: &NameMap,
    request: &ReplicateRequest,
) -> Result<Remote, NotReady> {
    let client = client(admin, to, names).map_err(|error| NotReady::Fatal(error.into()))?;
    if (request.until == Until::End || to.name().is_none())
        && let Err(error) = client.log_in().await
    {
        let mut failure = Failure::from(Error::from(error));
        failure.message.insert_str(0, "remote cluster: ");
        if to.name().is_none() {
            let url = to.url();
            failure.message += &format!("; --follow retries if the address has a name: {url}#east");
        }
        return Err(NotReady::Fatal(failure));
    }
    let expected = request.create_topics.then(|| request.topics.clone());
    let target = creating(admin, to, PulsarTarget::new(client).map(names.clone()), expected);
    if let Some(name) = to.name() {
        return Ok(target.named(name));
    }
    let name_through = async |topic: String| {
        // Asking may create the topic, so it has to exist at the source.
        admin.require_topic(&topic).await?;
        Ok(target.cluster_name(&topic).await?)
    };
    let name = first_success(&request.topics, name_through).await?;
    Ok(target.named(name))
}

/// The cluster as a remote, without a request to it.
pub(super) fn named(
    admin: &Admin,
    to: &Pulsar,
    name: &str,
    names: &NameMap,
    create_topics: bool,
) -> Result<Remote, Error> {
    Ok(target(admin, &to.with_name(name), names, create_topics.then(Vec::new))?.named(name))
}

/// The address with the remote's name. Fails if it has another one.
pub(super) fn require_name(to: &Pulsar, name: &str) -> Result<Pulsar, Error> {
    match to.name().filter(|other| *other != name) {
        Some(other) => Err(Error::invalid(format!("--to names the cluster {other}, not {name}"))),
        None => Ok(to.with_name(name)),
    }
}

pub(super) fn target(
    admin: &Admin,
    to: &Pulsar,
    names: &NameMap,
    expected: Option<Vec<String>>,
) -> Result<PulsarTarget, Error> {
    let target = PulsarTarget::new(client(admin, to, names)?).map(names.clone());
    Ok(creating(admin, to, target, expected))
}

/// The cluster's name, and a client that has created no topic.
pub(super) async fn for_reading(
    admin: &Admin,
    to: &Pulsar,
    (names, topics): (&NameMap, &[String]),
) -> Result<(String, PulsarRemote), Error> {
    let client = client(admin, to, names)?;
    client.log_in().await?;
    if let Some(name) = to.name() {
        return Ok((name.to_owned(), client));
    }
    // Asking through a topic that does not exist would create it.
    for topic in topics.iter().map(|topic| names.apply(topic)) {
        if client.look_up(&topic).await == Ok(true) {
            return Ok((client.name(&topic).await?.to_string(), client));
        }
    }
    Err(Error::other(format!("{} has none of the topics; add #CLUSTER to its address", to.url())))
}

/// Creates missing topics if there are `expected` ones, and for a Pulsar source whenever it can.
fn creating(
    admin: &Admin,
    to: &Pulsar,
    target: PulsarTarget,
    expected: Option<Vec<String>>,
) -> PulsarTarget {
    match (admin.manager().pulsar_source(), admin.manager().source_region().zip(expected)) {
        (Some(source), _) if to.has_admin() => target.create_topics_like(source.clone()),
        (_, Some((region, expected))) => target.create_topics(region.clone(), expected),
        _ => target,
    }
}

pub(super) async fn check(
    admin: &Admin,
    to: &Pulsar,
    names: NameMap,
    topics: &[String],
) -> Result<Vec<Finding>, Error> {
    admin.check_renamed(&client(admin, to, &names)?, to.name(), &names, topics).await
}

pub(super) fn client(admin: &Admin, to: &Pulsar, names: &NameMap) -> Result<PulsarRemote, Error> {
    to.remote(Some(names.schemas(admin.manager().schemas())))
}
