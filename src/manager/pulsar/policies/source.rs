//! Where a sync reads its policies.

use std::sync::Arc;

use georepl_replicator::pulsar::PulsarSource;

use crate::region::Region;
use crate::source::TopicSource;

#[derive(Clone, Copy)]
pub(super) enum PolicySource<'a> {
    /// A Pulsar cluster or a backup.
    Running(&'a dyn TopicSource),
    /// What the remote has stored of a cluster that is gone.
    Lost {
        name: &'a str,
        /// Its partitions that the failover leaves out.
        standbys: &'a [String],
    },
}

impl<'a> PolicySource<'a> {
    pub(super) fn name(self) -> &'a str {
        match self {
            Self::Running(source) => source.name(),
            Self::Lost { name, .. } => name,
        }
    }

    pub(super) const fn running(self) -> Option<&'a dyn TopicSource> {
        match self {
            Self::Running(source) => Some(source),
            Self::Lost { .. } => None,
        }
    }

    pub(super) fn pulsar(self) -> Option<&'a Arc<PulsarSource>> {
        self.running()?.pulsar()
    }

    pub(super) fn region(self) -> Option<&'a Arc<Region>> {
        self.running()?.region()
    }
}
