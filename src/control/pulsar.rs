//! The commands that take a Pulsar address.

use std::sync::Arc;

use georepl::Error;
use georepl::admin::Admin;
use georepl::manager::{PulsarTarget, Remote};
use georepl::replicator::pulsar::{EmbeddedSchemas, Finding, PulsarRemote};

use super::failure::Failure;
use super::protocol::{ReplicateRequest, Until};
use super::startup::{NotReady, first_success};
use crate::config::Pulsar;

/// The cluster as a remote. If the address has no name, any one topic is enough to learn it.
pub(super) async fn connect(
    admin: &Admin,
    to: &Pulsar,
    request: &ReplicateRequest,
) -> Result<Remote, NotReady> {
    let client = client(admin, to).map_err(|error| NotReady::Fatal(error.into()))?;
    if (request.until == Until::End || to.name().is_none())
        && let Err(error) = client.log_in().await
    {
        let mut failure = Failure::from(Error::from(error));
        if to.name().is_none() {
            let url = to.url();
            failure.message += &format!("; --follow retries if the address has a name: {url}#east");
        }
        return Err(NotReady::Fatal(failure));
    }
    let mut target = PulsarTarget::new(client);
    if request.create_topics {
        target = target.create_topics(admin.region().clone(), request.topics.clone());
    }
    if let Some(name) = to.name() {
        return Ok(target.named(name));
    }
    let name_through = async |topic: String| {
        // Asking may create the topic, so it has to exist at the source.
        admin.open_topic(&topic).await?;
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
    create_topics: bool,
) -> Result<Remote, Error> {
    let target = PulsarTarget::new(client(admin, &to.with_name(name))?);
    Ok(match create_topics {
        true => target.create_topics(admin.region().clone(), Vec::new()).named(name),
        false => target.named(name),
    })
}

pub(super) async fn check(
    admin: &Admin,
    to: &Pulsar,
    topics: &[String],
) -> Result<Vec<Finding>, Error> {
    admin.check_pulsar(&client(admin, to)?, to.name(), topics).await
}

fn client(admin: &Admin, to: &Pulsar) -> Result<PulsarRemote, Error> {
    to.remote(Some(Arc::new(EmbeddedSchemas::new(admin.region().store()))))
}
