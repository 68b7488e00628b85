//! The peer listener of an owner process, and peers as the remote of `replicate`.

use georepl::Error;
use georepl::manager::Remote;
use georepl::peer::{self, ListenerConfig, PeerListener};

use super::failure::Failure;
use super::owner::Owner;
use super::protocol::Until;
use super::startup::NotReady;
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
