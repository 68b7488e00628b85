//! What a remote has if it is a Pulsar cluster, or can be the backup of one.

use std::sync::Arc;

use super::backup::{Selection, SubscriptionStore};
use super::destination::Destination;
use super::policies::PolicyLog;
use crate::error::Error;
use crate::manager::remote::Remote;

/// The clones of a remote share it.
struct State {
    destination: Destination,
    policy_log: Arc<PolicyLog>,
    selection: Arc<Selection>,
}

impl Remote {
    /// Carries the positions of the subscriptions whose names match one of the globs. It applies
    /// only to a Pulsar source. A Pulsar remote needs its admin API, and a region stores the
    /// positions for a restore.
    #[must_use]
    pub fn subscriptions(mut self, globs: Vec<String>) -> Self {
        self.carry.subscriptions = globs;
        self
    }

    /// Creates missing tenants and namespaces, and copies policies, properties and a topic's termination,
    /// from a Pulsar source or in a restore. Those that could delete or refuse the copies wait for
    /// [`Admin::cutover`](crate::Admin::cutover). The roles must administer the tenant in both clusters.
    #[must_use]
    pub fn policies(mut self, enabled: bool) -> Self {
        self.carry.policies = enabled;
        self
    }

    /// Lets [`policies`](Self::policies) include the grants and the tenants' admin roles. The roles of a
    /// tenant that also has other namespaces at the remote are left alone.
    #[must_use]
    pub fn permissions(mut self, enabled: bool) -> Self {
        self.carry.permissions = enabled;
        self
    }

    /// Lets [`policies`](Self::policies) change these namespaces of the remote although they also have
    /// other topics. Those topics then get the source's TTL, quotas and grants too. Without this, such a
    /// namespace is left alone, and [`Admin::cutover`](crate::Admin::cutover) answers NO-GO if it differs.
    #[must_use]
    pub fn shared_namespaces(mut self, namespaces: impl IntoIterator<Item = String>) -> Self {
        self.carry.shared_namespaces = namespaces.into_iter().collect();
        self
    }

    /// The policies that the replications to this remote have copied, and those that still differ.
    pub fn policy_findings(&self) -> Vec<georepl_replicator::pulsar::policies::PolicyFinding> {
        self.policy_log().all()
    }

    /// Sets where a remote that is not Pulsar stores the positions of [`subscriptions`](Self::subscriptions).
    #[must_use]
    #[doc(hidden)]
    pub fn subscription_store(self, store: Arc<dyn SubscriptionStore>) -> Self {
        Self { is_region: true, ..self.with_destination(Destination::Store(store)) }
    }

    pub(super) fn with_destination(self, destination: Destination) -> Self {
        let state = State { destination, policy_log: Arc::default(), selection: Arc::default() };
        Self { pulsar: Some(Arc::new(state)), ..self }
    }

    fn state(&self) -> Option<&State> {
        self.pulsar.as_ref()?.downcast_ref()
    }

    pub(super) fn destination(&self) -> Option<&Destination> {
        self.state().map(|it| &it.destination)
    }

    pub(super) fn policy_log(&self) -> Arc<PolicyLog> {
        self.state().map(|it| it.policy_log.clone()).unwrap_or_default()
    }

    pub(super) fn selection(&self) -> Arc<Selection> {
        self.state().map(|it| it.selection.clone()).unwrap_or_default()
    }

    pub(crate) fn pulsar(&self) -> Option<&Arc<georepl_replicator::pulsar::PulsarRemote>> {
        match self.destination() {
            Some(Destination::Pulsar(client)) => Some(client),
            _ => None,
        }
    }

    /// Whether a region has copies of a topic from this cluster, which a new anchor must know.
    pub(super) async fn has_watermark(
        &self,
        mut source: georepl_replicator::Source,
    ) -> Result<bool, Error> {
        use georepl_replicator::{
            EventSink, Incarnation, OpenError, Opening, Revision, SessionEvent, SessionEvents,
            SessionId,
        };

        use crate::error::ErrorKind;

        struct Ignore;
        impl EventSink for Ignore {
            fn session_event(&self, _: SessionId, _: SessionEvent) {}
        }

        source.topic = self.topic_name(&source.topic).into();
        // The owners of an anchor are times, so this session is after the earlier anchors' and
        // before the replicator's.
        let session = SessionId { owner: crate::source::now_ms() - 1, counter: 0 };
        let opening =
            Opening { source, session, incarnation: Incarnation(1), revision: Revision(0) };
        let open = self.producer.open(opening, SessionEvents::new(session, Arc::new(Ignore)));
        match tokio::time::timeout(self.current_limits().open_timeout, open).await {
            Ok(Ok(opened)) => Ok(opened.watermark.is_some()),
            Ok(Err(
                OpenError::LaterOwner { .. }
                | OpenError::LaterIncarnation { .. }
                | OpenError::LaterRevision { .. },
            )) => Ok(true),
            Ok(Err(error @ OpenError::NotWritable(_))) => Err(Error::other(error)),
            Ok(Err(error)) => Err(Error::new(ErrorKind::Unreachable, error)),
            Err(_) => Err(Error::new(ErrorKind::Unreachable, "the handshake timed out")),
        }
    }
}
