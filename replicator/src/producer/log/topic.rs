//! The receiving side of one topic: its storage and its sessions, under one lock.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use georepl_storage::Mailbox;
use tokio::sync::{Mutex, MutexGuard};

use super::session::{Channel, Handle, Session};
use super::store::{Record, Store};
use crate::producer::remote::{OpenedSession, Opening, SessionEvents};
use crate::producer::target;
use crate::session::OpenError;

pub(super) struct Topic(Mutex<State>);

struct State {
    store: Box<dyn Store>,
    /// By cluster.
    sessions: HashMap<Arc<str>, Arc<Channel>>,
}

impl Topic {
    pub(super) fn new(store: Box<dyn Store>) -> Self {
        Self(Mutex::new(State { store, sessions: HashMap::new() }))
    }

    pub(super) async fn handshake(
        self: Arc<Self>,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let (mut state, cluster) = (self.0.lock().await, opening.source.cluster);
        let mut target = state.store.load(&cluster).await.map_err(open_error)?.target();
        let watermark = match target.open(opening.session, opening.incarnation, opening.revision) {
            target::Opening::Answered(watermark) => watermark,
            target::Opening::Refused(error) => return Err(error),
            target::Opening::Waits => unreachable!("appends complete under the lock"),
        };
        if let Some(earlier) = state.sessions.remove(&cluster) {
            earlier.end("the source opened a newer session");
        }
        let record = Record::of(&target);
        state.store.begin(&cluster, record).await.map_err(open_error)?;
        let channel = Arc::new(Channel { sends: Mailbox::new(), events });
        state.sessions.insert(cluster.clone(), channel.clone());
        tokio::spawn(self.clone().serve(Session::new(cluster, record), channel.clone()));
        Ok(OpenedSession { watermark, session: Box::new(Handle(channel)) })
    }

    /// Waits for the write in progress. `store` replaces everything that was read so far.
    pub(super) async fn end_sessions(&self, store: Box<dyn Store>, cause: &str) {
        let mut state = self.0.lock().await;
        state.end_sessions(cause);
        state.store = store;
    }

    /// See [`Store::checkpoint`]. A full disk stores no checkpoint, and needs retention most, so the stored one counts then.
    pub(super) async fn checkpoint(self: Arc<Self>) -> io::Result<u64> {
        let mut state = self.0.lock().await;
        match state.checkpoint().await {
            Ok(first_needed) => Ok(first_needed),
            Err(error) => state.store.first_unrecorded().await?.ok_or(error),
        }
    }

    async fn serve(self: Arc<Self>, mut session: Session, channel: Arc<Channel>) {
        let result = self.store_sends(&mut session, &channel).await;
        let Some(mut state) = self.lock_for(&session, &channel).await else { return };
        state.sessions.remove(&session.cluster);
        match result {
            Err(error) => channel.end(&error.to_string()),
            // After a failure, the next recovery reads the log instead.
            Ok(()) => drop(state.checkpoint().await),
        }
    }

    /// Returns when the sender has closed the session, or the topic has ended it.
    async fn store_sends(&self, session: &mut Session, channel: &Arc<Channel>) -> io::Result<()> {
        let (mut sends, mut answered) = (Vec::new(), 0);
        loop {
            let checkpoint_due = self.0.lock().await.store.checkpoint_due();
            let receive = async {
                if answered < sends.len() {
                    return Ok(());
                }
                sends.clear();
                answered = 0;
                channel.sends.recv_into(&mut sends).await
            };
            let is_due = tokio::select! {
                biased;
                () = checkpoint_due => true,
                received = receive => match received {
                    Ok(()) => false,
                    Err(_) => return Ok(()),
                },
            };
            let Some(mut state) = self.lock_for(session, channel).await else { return Ok(()) };
            if is_due {
                state.checkpoint().await?;
                continue;
            }
            let receipts = session.store(&mut *state.store, &sends[answered..]).await?;
            answered += receipts.len();
            channel.events.receipts(receipts);
        }
    }

    /// `None` if the session was ended.
    async fn lock_for(
        &self,
        session: &Session,
        channel: &Arc<Channel>,
    ) -> Option<MutexGuard<'_, State>> {
        let state = self.0.lock().await;
        let is_open = Arc::ptr_eq(state.sessions.get(&session.cluster)?, channel);
        is_open.then_some(state)
    }
}

impl State {
    async fn checkpoint(&mut self) -> io::Result<u64> {
        let first_needed = self.store.checkpoint(!self.sessions.is_empty()).await;
        if !self.store.is_loaded() {
            self.end_sessions("the topic's log has changed or failed");
        }
        first_needed
    }

    fn end_sessions(&mut self, cause: &str) {
        self.sessions.drain().for_each(|(_, channel)| channel.end(cause));
    }
}

fn open_error(error: io::Error) -> OpenError {
    use io::ErrorKind::{InvalidData, InvalidInput, PermissionDenied, Unsupported};
    let message = error.to_string().into();
    match error.kind() {
        InvalidData | InvalidInput | PermissionDenied | Unsupported => {
            OpenError::NotWritable(message)
        }
        _ => OpenError::Unreachable(message),
    }
}
