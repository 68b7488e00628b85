//! Notes the remote's own messages among the entries that a cursor reads.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use georepl_cursor::{Place, Position};
use parking_lot::Mutex;

use super::anchor::Anchor;
use crate::message::Frame;
use crate::pulsar::index::echoes::EchoIndex;
use crate::verify::Provenance;

/// By topic and remote.
type Indexes = Mutex<HashMap<[Arc<str>; 2], Arc<Mutex<EchoIndex>>>>;

pub(super) struct EchoRecorder {
    remote: Arc<str>,
    pub(super) index: Arc<Mutex<EchoIndex>>,
}

impl EchoRecorder {
    /// It continues the index of this process's earlier cursors.
    pub(super) fn new(anchor: &Anchor) -> Self {
        let remote = anchor.remote.clone();
        let indexes = anchor.source.cluster.config.cache::<Indexes>();
        let index =
            indexes.lock().entry([anchor.topic.clone(), remote.clone()]).or_default().clone();
        Self { remote, index }
    }

    /// The cursor has no further entry before `end`.
    pub(super) fn record(&self, entries: &[(Position, Bytes)], end: Place) {
        let mut index = self.index.lock();
        for (at, entry) in entries {
            if let Ok(frame) = Frame::parse(entry.clone())
                && let Ok(facts) = frame.facts()
                && let Some(origin) = Provenance::of(&facts, &self.remote).sent_from()
            {
                index.record(*at, origin, facts.publish_time(), facts.is_chunk());
            }
        }
        index.advance(end);
    }
}
