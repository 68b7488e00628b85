//! A remote region that can be stopped, backed up and restored under a paused clock.
//!
//! A region in memory cannot be copied. A backup is therefore the list of the sessions so far, and a
//! restore replays them into an empty region.

use georepl::replicator::__private::{Fallback, Received, Watermarks, read_watermark};
use georepl::replicator::failback::Properties;
use georepl::replicator::verify::{Copied, CopyReader, Scan, VerifyError};
use georepl::replicator::{
    EventSink, OpenError, OpenedSession, Opening, Outgoing, Prepared, RemoteProducer,
    RemoteSession, SessionEvent, SessionEvents, SessionId, Source,
};
use parking_lot::Mutex;

use super::*;

pub(super) const STANDBY: &str = "standby";

#[derive(Clone)]
pub(super) struct Standby {
    state: Arc<Mutex<State>>,
    /// False for an embedder's own `RemoteProducer`.
    lists_watermarks: bool,
}

#[derive(Default)]
struct State {
    /// `None` while it is stopped.
    region: Option<Arc<Region>>,
    starts: u64,
    received: Backup,
    open: Vec<SessionEvents>,
    requests: usize,
}

#[derive(Clone, Default)]
pub(super) struct Backup(Vec<(Opening, Properties, Vec<Outgoing<Prepared>>)>);

struct Session {
    standby: Standby,
    starts: u64,
    index: usize,
    inner: Box<dyn RemoteSession>,
}

#[derive(Default)]
struct Receipts(Mutex<usize>);

impl Standby {
    pub(super) fn new(lists_watermarks: bool) -> Self {
        let state = State { region: Some(region(STANDBY)), ..State::default() };
        Self { state: Arc::new(state.into()), lists_watermarks }
    }

    pub(super) fn remote(&self) -> Remote {
        Remote::new(STANDBY, Arc::new(self.clone()))
    }

    pub(super) fn region(&self) -> Arc<Region> {
        self.state.lock().region.clone().expect("it runs")
    }

    /// The sessions, and the requests for watermarks.
    pub(super) fn counts(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.received.0.len(), state.requests)
    }

    pub(super) fn backup(&self) -> Backup {
        self.state.lock().received.clone()
    }

    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.region = None;
        state.starts += 1;
        state.open.drain(..).for_each(|events| events.lost("the standby has stopped"));
    }

    pub(super) async fn restore(&self, backup: &Backup) {
        self.stop();
        let restored = region(STANDBY);
        for (opening, fields, sent) in backup.0.clone() {
            let (receipts, count) = (Arc::new(Receipts::default()), sent.len());
            let events = SessionEvents::new(opening.session, receipts.clone());
            let remote = EmbeddedRemote::new(restored.clone());
            let opened = remote.open(opening, events.with_failback_request(fields)).await;
            let mut session = opened.expect("it has opened before").session;
            session.submit(sent);
            until(|| *receipts.0.lock() == count).await;
        }
        let mut state = self.state.lock();
        (state.region, state.received) = (Some(restored), backup.clone());
    }

    fn connect(&self) -> Result<(EmbeddedRemote, u64), OpenError> {
        let state = self.state.lock();
        let region =
            state.region.clone().ok_or_else(|| OpenError::Unreachable("stopped".into()))?;
        Ok((EmbeddedRemote::new(region), state.starts))
    }
}

#[async_trait::async_trait]
impl RemoteProducer for Standby {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let (remote, starts) = self.connect()?;
        let OpenedSession { watermark, session: inner } =
            remote.open(opening.clone(), events.clone()).await?;
        let mut state = self.state.lock();
        if state.starts != starts {
            return Err(OpenError::Unreachable("stopped".into()));
        }
        let index = state.received.0.len();
        state.received.0.push((opening, events.failback_request().clone(), Vec::new()));
        state.open.push(events);
        let session = Box::new(Session { standby: self.clone(), starts, index, inner });
        Ok(OpenedSession { watermark, session })
    }

    async fn list_watermarks(
        &self,
        cluster: &Arc<str>,
        topics: &[Arc<str>],
    ) -> Result<Option<Watermarks>, OpenError> {
        self.state.lock().requests += 1;
        // The round trip.
        tokio::time::sleep(Duration::from_millis(10)).await;
        let listed = self.connect()?.0.list_watermarks(cluster, topics).await?;
        Ok(listed.filter(|_| self.lists_watermarks))
    }

    async fn connection_id(&self, _: &Arc<str>) -> Result<Option<u64>, OpenError> {
        Ok(Some(self.connect()?.1))
    }
}

#[async_trait::async_trait]
impl CopyReader for Standby {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        self.region().copies(source).await
    }

    async fn read_watermark(
        &self,
        source: &Source,
        fallback: Fallback,
    ) -> Option<Result<Received, String>> {
        read_watermark(self, source, fallback).await
    }
}

impl RemoteSession for Session {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        let mut state = self.standby.state.lock();
        if state.starts == self.starts {
            state.received.0[self.index].2.extend(batch.clone());
            self.inner.submit(batch);
        }
    }
}

impl EventSink for Receipts {
    fn session_event(&self, _: SessionId, event: SessionEvent) {
        if let SessionEvent::Receipts(receipts) = event {
            *self.0.lock() += receipts.len();
        }
    }
}
