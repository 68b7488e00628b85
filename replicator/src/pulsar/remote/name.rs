//! Verifies the cluster's name, by which the replicator skips messages that have a `replicate_to` list.

use std::sync::Arc;

use super::producer::probe;
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::connection::Connection;
use crate::pulsar::client::error::{PulsarError, Remedy};

pub(crate) enum Name {
    /// Reported by the cluster, or trusted by the operator.
    Known(Arc<str>),
    /// The cause and the remedy.
    Unverified(String),
}

impl Name {
    /// Asks the broker, unless the cluster has reported its name through any topic before.
    ///
    /// # Errors
    /// If the configured name is wrong, if there is no name at all, or if the request failed for a transient reason.
    pub(crate) async fn verify(
        cluster: &Cluster,
        broker: &Arc<Connection>,
        topic: &str,
    ) -> Result<Self, PulsarError> {
        let reported = match cluster.own_name.get() {
            Some(name) => Ok(name.clone()),
            None => probe(broker, topic).await,
        };
        match reported {
            Err(error) if error.remedy() == Remedy::Reconnect => Err(error),
            reported => Self::judge(cluster, reported),
        }
    }

    /// For a migrated topic, whose new cluster has another name.
    pub(crate) fn before_migration(cluster: &Cluster) -> Result<Self, PulsarError> {
        let migrated = || PulsarError::Unfit("the topic has migrated to another cluster".into());
        Self::judge(cluster, cluster.own_name.get().cloned().ok_or_else(migrated))
    }

    fn judge(
        cluster: &Cluster,
        reported: Result<Arc<str>, PulsarError>,
    ) -> Result<Self, PulsarError> {
        let reported = reported.map(|name| cluster.own_name.get_or_init(|| name));
        match (reported, &cluster.config.cluster) {
            (Ok(name), Some(given)) if name != given => {
                Err(PulsarError::Unfit(mismatch(name, given)))
            }
            (Ok(name), _) => Ok(Self::Known(name.clone())),
            (Err(error), None) => Err(error),
            (Err(_), Some(given)) if cluster.options.trust_name => Ok(Self::Known(given.clone())),
            (Err(error), Some(given)) => Ok(Self::Unverified(format!(
                "the cluster name {given} is not verified, so a message whose replicate_to omits it blocks replication: \
                 {error}; let one ordinary producer connect, or set trust-name=true"
            ))),
        }
    }

    /// Why messages must not be skipped for omitting `assumed`, if they must not.
    pub(crate) fn objection(self, assumed: &str) -> Option<String> {
        match self {
            Self::Known(name) => (*name != *assumed).then(|| mismatch(&name, assumed)),
            Self::Unverified(why) => Some(why),
        }
    }
}

fn mismatch(name: &str, given: &str) -> String {
    format!(
        "the cluster name is {name}, not {given}; correct the name, or messages restricted to {name} would be skipped. \
         If a run has created a cursor for {given}, it retains messages until georepl remote remove {given}"
    )
}
