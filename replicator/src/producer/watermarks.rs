//! Reads a remote's watermarks, and reports a rejoin to it, without a replicator.
//!
//! A remote may have no request for its watermarks, as an embedder's own [`RemoteProducer`]. Such a remote reveals each
//! watermark in two handshakes that it rejects. The lowest session ID gets its newest one. The next ID with incarnation
//! 0 then gets the watermark. Neither needs the cursor, but the first creates a missing topic.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, stream};
use georepl_cursor::Progress;

use super::remote::{
    EventSink, OpenedSession, Opening, RemoteProducer, SessionEvent, SessionEvents, Watermarks,
};
use crate::failback::Request;
use crate::failback::received::Received;
use crate::session::{Incarnation, OpenError, Revision, SessionId, Source};

pub(super) const CONCURRENT_TOPICS: usize = 32;
/// A replicator that connects between the two handshakes makes another one necessary.
const HANDSHAKES_MAX: usize = 5;

/// What to do if the remote has no request for its watermarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// Return `None`.
    None,
    /// Use handshakes.
    Handshakes,
}

/// One result for each topic. `None` if the remote cannot report watermarks.
///
/// # Errors
/// The remote is unreachable, or refuses the whole request.
pub async fn read_watermarks(
    remote: &dyn RemoteProducer,
    (cluster, topics): (&Arc<str>, &[Arc<str>]),
    fallback: Fallback,
) -> Result<Option<Watermarks>, OpenError> {
    match remote.list_watermarks(cluster, topics).await? {
        Some(listed) if listed.len() != topics.len() => {
            Err(OpenError::Unreachable("its list of watermarks is incomplete".into()))
        }
        None if fallback == Fallback::Handshakes && remote.keeps_watermark() => {
            let read = |index: usize| {
                let source = Source { cluster: cluster.clone(), topic: topics[index].clone() };
                by_handshakes(remote, source)
            };
            let reads = stream::iter(0..topics.len()).map(read);
            Ok(Some(reads.buffered(CONCURRENT_TOPICS).collect().await))
        }
        listed => Ok(listed),
    }
}

/// [`read_watermarks`] for one topic.
pub async fn read_watermark(
    remote: &dyn RemoteProducer,
    source: &Source,
    fallback: Fallback,
) -> Option<Result<Received, String>> {
    let topics = std::slice::from_ref(&source.topic);
    match read_watermarks(remote, (&source.cluster, topics), fallback).await {
        Ok(listed) => listed?.pop(),
        Err(error) => Some(Err(error.to_string())),
    }
}

/// The `names` that are not in `except`.
pub fn without(names: Vec<String>, except: &[Arc<str>]) -> Vec<Arc<str>> {
    let except = BTreeSet::from_iter(except);
    names.into_iter().map(Arc::from).filter(|name| !except.contains(name)).collect()
}

/// Lets a remote region store the incarnation and the lost entries of a rejoin, although no replicator may connect soon.
/// `progress` is the cursor's after the seek. `ids` are the instance ID of the source's region and its topic's log ID.
///
/// # Errors
/// The remote does not accept the handshake.
pub async fn report_rejoin(
    remote: &dyn RemoteProducer,
    source: &Source,
    progress: &Progress,
    ids: (u64, u64),
) -> Result<(), OpenError> {
    let version = (Incarnation(progress.incarnation), Revision(progress.revision));
    let request = Request::new(progress, ids, |_| true);
    match open_after_newest(remote, source, version, &request).await {
        // A replicator of this cursor has been faster.
        Ok(Some(_)) | Err(OpenError::LaterRevision { .. }) => Ok(()),
        Ok(None) => Err(OpenError::Unreachable("the remote has lost the topic".into())),
        Err(error) => Err(error),
    }
}

async fn by_handshakes(remote: &dyn RemoteProducer, source: Source) -> Result<Received, String> {
    let (request, none) = (Request::default(), Received::default());
    match open_after_newest(remote, &source, (Incarnation(0), Revision(0)), &request).await {
        Ok(None) => Ok(Received { is_empty: true, ..none }),
        Ok(Some(opened)) => Ok(Received { watermark: opened.watermark.map(Into::into), ..none }),
        Err(OpenError::LaterIncarnation { newest, watermark, .. }) => {
            Ok(Received { incarnation: newest.0, watermark, ..none })
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Opens a session with the ID after the remote's newest one. `None` if the source has never had a session.
async fn open_after_newest(
    remote: &dyn RemoteProducer,
    source: &Source,
    (incarnation, revision): (Incarnation, Revision),
    request: &Request,
) -> Result<Option<OpenedSession>, OpenError> {
    let mut session = SessionId::default();
    for _ in 0..HANDSHAKES_MAX {
        let opening = Opening { source: source.clone(), session, incarnation, revision };
        let events = SessionEvents::new(session, Arc::new(Ignore));
        match remote.open(opening, events.with_failback_request(request.to_properties())).await {
            Err(OpenError::LaterOwner { newest, .. }) if newest == SessionId::default() => {
                return Ok(None);
            }
            Err(OpenError::LaterOwner { newest, .. }) => {
                session = SessionId { counter: newest.counter.saturating_add(1), ..newest };
            }
            opened => return opened.map(Some),
        }
    }
    Err(OpenError::Unreachable("a replicator keeps opening new sessions; try again".into()))
}

struct Ignore;

impl EventSink for Ignore {
    fn session_event(&self, _: SessionId, _: SessionEvent) {}
}
