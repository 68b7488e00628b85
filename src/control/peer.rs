//! The peer listener of an owner process, and peers as the remote of `replicate` and `check`.

use futures::{StreamExt, stream};
use georepl::manager::{NameMap, Remote};
use georepl::peer::{self, ListenerConfig, PeerError, PeerListener};
use georepl::replicator::Source;
use georepl::replicator::pulsar::Grade;
use georepl::replicator::pulsar::source::Checked;
use georepl::replicator::verify::CopyReader;
use georepl::{Admin, Error};

use super::failure::Failure;
use super::owner::Owner;
use super::protocol::Until;
use super::startup::{CONCURRENT_TOPICS, NotReady};
use crate::config::Peer;

impl Owner {
    /// Lets peers replicate into the region. Close the listener before the owner.
    pub(crate) async fn listen_for_peers(
        &self,
        config: ListenerConfig,
    ) -> Result<PeerListener, Failure> {
        Ok(peer::listen(self.region()?.clone(), config).await?)
    }
}

/// With `--follow` and a name in the address, the replicators wait for the peer. Otherwise it must
/// respond now.
pub(super) async fn connect(local: &str, to: &Peer, until: Until) -> Result<Remote, NotReady> {
    let fatal = |error: Error| NotReady::Fatal(error.into());
    if let (Some(name), Until::Stopped) = (to.name(), until) {
        return to.named(name).map_err(fatal);
    }
    match to.client().map_err(fatal)?.name(local).await {
        Ok(name) => to.named(&name).map_err(fatal),
        Err(error) if until == Until::Stopped => Err(NotReady::Retry(Error::from(error).into())),
        Err(error) => Err(fatal(error.into())),
    }
}

/// Checks the handshake, and the allow list for each topic. It creates nothing at the peer.
pub(super) async fn check(
    admin: &Admin,
    to: &Peer,
    names: NameMap,
    named: &[String],
) -> Result<Vec<Checked>, Error> {
    let (client, local) = (to.client()?, admin.manager().name());
    let remote = match client.name(local).await {
        Ok(name) => name,
        Err(error @ PeerError::Refused(_)) => {
            return Ok(vec![Checked::new(None, "login", (Grade::Failed, error.to_string()))]);
        }
        Err(error) => return Err(error.into()),
    };
    let topics =
        if named.is_empty() { admin.topics().await? } else { admin.partitions_of(named).await? };
    names.check_all(&topics)?;
    let mut findings = vec![Checked::new(
        None,
        "login",
        (Grade::Ok, format!("{remote} accepts {local} as a peer")),
    )];
    if topics.is_empty() {
        let why = "the source has no topic, so the allow list was not checked; name a topic";
        findings.push(Checked::new(None, "produce", (Grade::Warning, why.into())));
    }
    let (client, names) = (&client, &names);
    let check = |topic: String| async move {
        // A listener lists a topic's copies only for a peer that may write it.
        let source = Source { cluster: local.clone(), topic: names.apply(&topic).into() };
        let outcome = match client.copies(&source).await {
            Ok(_) => (Grade::Ok, "the allow list has the topic".into()),
            Err(error) => (Grade::Failed, error.to_string()),
        };
        Checked::new(Some(&topic), "produce", outcome)
    };
    findings.extend(
        stream::iter(topics).map(check).buffered(CONCURRENT_TOPICS).collect::<Vec<_>>().await,
    );
    Ok(findings)
}
