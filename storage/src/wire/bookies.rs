//! Bookies over TCP.

mod batch_reads;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use self::batch_reads::BatchReads;
use super::auth::AuthPlugin;
use super::connection::driver::{self, Asked, Means};
use super::connection::{Limits, Security};
use super::frame::FRAME_BYTES_MAX;
use super::resolve::{BookieAddress, BookieResolver};
use super::status::Protocol;
use crate::activity::Activity;
use crate::id::BookieId;
use crate::mailbox::Mailbox;
use crate::net::TlsClient;
use crate::transport::{
    BookieError, BookieTransport, CompletionSink, Request, RequestBody, Response,
};

/// The settings for connections to bookies. The defaults match those of Apache BookKeeper.
#[derive(Clone, Default)]
pub struct TcpConfig {
    /// The protocol, timeouts and limits of each connection. Its `security` and `auth_plugin` are
    /// derived from the TLS and authentication settings.
    pub limits: Limits,
    /// Enables TLS on every connection, before any request is sent.
    pub tls: Option<TlsClient>,
    /// With it, the client proves who it is on every connection.
    #[doc(hidden)]
    pub auth: Option<Arc<dyn AuthPlugin>>,
}

impl fmt::Debug for TcpConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpConfig")
            .field("limits", &self.limits)
            .field("tls", &self.tls)
            .field("auth", &self.auth.as_ref().map(|plugin| plugin.name()))
            .finish()
    }
}

/// The transport to real bookies: over TCP, in Apache BookKeeper's protocol.
///
/// There is one connection per bookie, made with the first request to it and again after it was lost; in v2 there is a
/// second one in v3, for what v2 has no words for: LAC reads, waits for the LAC, and telling it. Requests of one connection
/// arrive in order. The connections end with the value.
///
/// An answer is ascribed to the life of the bookie that the resolver named when the request was submitted. A bookie that
/// was set up anew must be named as such before it takes requests, as BookKeeper's cookies see to.
pub struct TcpBookies {
    resolver: Arc<dyn BookieResolver>,
    means: Means,
    detects_batch_reads: bool,
    runtime: Handle,
    bookies: Mutex<HashMap<BookieId, Lanes>>,
}

/// The connections to one bookie in one life at one address.
struct Lanes {
    address: BookieAddress,
    main: Arc<Mailbox<Asked>>,
    /// In v2: the connection in v3.
    side: Option<Arc<Mailbox<Asked>>>,
    batch_reads: Option<BatchReads>,
    activity: Arc<Activity>,
}

impl TcpBookies {
    /// A transport to the bookies that `resolver` can find. Nothing is connected yet.
    ///
    /// # Panics
    /// Outside of a tokio runtime. Connections live on the one it is called in.
    #[must_use]
    pub fn new(resolver: Arc<dyn BookieResolver>, config: TcpConfig) -> Self {
        let TcpConfig { mut limits, tls, auth } = config;
        limits.security = if tls.is_some() { Security::StartTls } else { Security::Plain };
        limits.auth_plugin = auth.as_ref().map(|plugin| plugin.name().to_owned());
        let means =
            Means { limits, frame_bytes_max: FRAME_BYTES_MAX, in_flight_max: None, tls, auth };
        let (runtime, bookies) = (Handle::current(), Mutex::default());
        Self { resolver, means, detects_batch_reads: false, runtime, bookies }
    }

    /// In v3, uses batch reads with the bookies that support them.
    #[must_use]
    #[cfg_attr(not(feature = "zookeeper"), expect(dead_code, reason = "only BookKeeper has them"))]
    pub(crate) const fn detecting_batch_reads(mut self) -> Self {
        self.detects_batch_reads = true;
        self
    }

    /// Sets the frame size limit of new connections to the bookies' `nettyMaxFrameSizeBytes`.
    ///
    /// The default is BookKeeper's 5 MiB. Reads and recovery accept at least Pulsar's 5 MiB + 10 KiB.
    /// A larger entry fails with [`BookieError::BadRequest`] and does not affect other requests.
    #[must_use]
    pub const fn with_frame_bytes_max(mut self, bytes: usize) -> Self {
        self.means.frame_bytes_max = bytes;
        self
    }

    fn lanes(&self, bookie: &BookieId, address: BookieAddress) -> Lanes {
        let activity = Arc::<Activity>::default();
        let lane = |protocol, batch_entries_max, in_flight_max| {
            let mailbox = Arc::new(Mailbox::new());
            let mut means = Means { in_flight_max, ..self.means.clone() };
            (means.limits.protocol, means.limits.batch_entries_max) = (protocol, batch_entries_max);
            // Jitter, so that clients that have lost a bookie together do not come back together.
            means.limits.retry_first =
                means.limits.retry_first.mul_f64(0.75 + fastrand::f64() / 2.0);
            let run = driver::run(
                bookie.clone(),
                address.clone(),
                means,
                mailbox.clone(),
                activity.clone(),
            );
            self.runtime.spawn(run);
            mailbox
        };
        let Limits { protocol, batch_entries_max, .. } = self.means.limits;
        let main = lane(protocol, batch_entries_max, None);
        let side = (protocol == Protocol::V2).then(|| lane(Protocol::V3, 1, None));
        let batch_reads = (self.detects_batch_reads && protocol == Protocol::V3)
            .then(|| lane(Protocol::V2, batch_reads::ENTRIES_MAX, Some(batch_reads::IN_FLIGHT_MAX)))
            .map(|connection| BatchReads::new(connection, main.clone()));
        Lanes { address, main, side, batch_reads, activity }
    }
}

impl BookieTransport for TcpBookies {
    fn submit(&self, bookie: &BookieId, batch: &mut Vec<Request>, sink: &Arc<dyn CompletionSink>) {
        let Some(address) = self.resolver.resolve(bookie) else {
            let unreachable = |request: Request| Response {
                id: request.id,
                bookie: bookie.clone(),
                instance: None,
                result: Err(BookieError::Unreachable),
            };
            return sink.complete(&mut batch.drain(..).map(unreachable).collect());
        };
        // Held until the requests are in the mailbox: one that is closed would drop them.
        let mut bookies = self.bookies.lock();
        let is_there = bookies.get(bookie).is_some_and(|lanes| lanes.address == address);
        if !is_there {
            bookies.insert(bookie.clone(), self.lanes(bookie, address));
        }
        let lanes = bookies.get(bookie).expect("it was put there if it was not");
        let ask = |lane: &Mailbox<Asked>, requests: Vec<Request>| {
            if !requests.is_empty() {
                lane.push((requests, sink.clone()));
            }
        };
        if let Some(side) = &lanes.side {
            ask(side, batch.extract_if(.., |request| needs_v3(&request.body)).collect());
        }
        lanes.batch_reads.iter().for_each(|it| it.submit(batch, sink));
        ask(&lanes.main, std::mem::take(batch));
    }

    fn since_last_add(&self, bookie: &BookieId) -> Option<Duration> {
        self.bookies.lock().get(bookie)?.activity.since_last_add()
    }

    fn since_last_read(&self, bookie: &BookieId) -> Option<Duration> {
        self.bookies.lock().get(bookie)?.activity.since_last_read()
    }
}

/// Whether v2 has no words for a request, or says less by it.
const fn needs_v3(body: &RequestBody) -> bool {
    match body {
        RequestBody::ReadLac { fence, .. } => fence.is_none(),
        RequestBody::WaitLac { .. } | RequestBody::WriteLac { .. } => true,
        RequestBody::Add { .. } | RequestBody::Read { .. } => false,
    }
}

impl Drop for Lanes {
    /// Ends the connections; what is unanswered on them is unreachable.
    fn drop(&mut self) {
        self.main.close();
        if let Some(side) = &self.side {
            side.close();
        }
    }
}

impl fmt::Debug for TcpBookies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpBookies").field("limits", &self.means.limits).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
