//! Where the demo's topics go.

use std::sync::Arc;

use georepl::Region;
use georepl::replicator::pulsar::PulsarRemote;
use georepl::replicator::{EmbeddedRemote, RemoteProducer};

use super::Error;
use crate::config::Pulsar;
use crate::control::Failure;

#[derive(Clone)]
pub(crate) enum East {
    Region(Arc<Region>),
    Pulsar { name: Arc<str>, remote: Arc<PulsarRemote> },
}

impl East {
    pub(super) async fn pulsar(address: &Pulsar, topic: &str) -> Result<Self, Error> {
        let failure = |error| Failure::from(georepl::Error::from(error));
        let remote = address.remote(None).map_err(Failure::from)?;
        remote.log_in().await.map_err(failure)?;
        let name = remote.name(topic).await.map_err(failure)?;
        Ok(Self::Pulsar { name, remote: Arc::new(remote) })
    }

    pub(super) fn name(&self) -> &Arc<str> {
        match self {
            Self::Region(region) => region.name(),
            Self::Pulsar { name, .. } => name,
        }
    }

    pub(super) fn region(&self) -> Option<&Region> {
        match self {
            Self::Region(region) => Some(region),
            Self::Pulsar { .. } => None,
        }
    }

    pub(super) fn remote(&self) -> Arc<dyn RemoteProducer> {
        match self {
            Self::Region(region) => Arc::new(EmbeddedRemote::new(region.clone())),
            Self::Pulsar { remote, .. } => remote.clone(),
        }
    }
}
