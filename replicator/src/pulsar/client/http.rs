//! HTTP requests, and the connections that several of them share.

use std::time::Duration;

use bytes::Bytes;
use georepl_storage::net::Stream;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::HOST;
use hyper::http::request::Builder;
use hyper::{Response, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::address::{ADMIN, Address};
use super::error::PulsarError;

/// The server and the request target of an `http` or `https` URL.
pub(crate) fn split_url(url: &[u8]) -> Option<(Address, String)> {
    let url = Uri::try_from(url).ok()?;
    let address = ADMIN.read(&format!("{}://{}", url.scheme()?, url.authority()?)).ok()?.pop()?;
    Some((address, url.path_and_query()?.to_string()))
}

/// An HTTP/1.1 connection. It closes when this is dropped.
pub(crate) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    address: Address,
    opened: Instant,
    /// When its last response arrived, unless that was an error, after which a server may close it.
    succeeded: Option<Instant>,
    task: AbortHandle,
}

/// The connections that no request is using.
#[derive(Default)]
pub(crate) struct Idle(Mutex<Vec<Connection>>);

impl Connection {
    pub(crate) async fn open(
        stream: Box<dyn Stream>,
        address: &Address,
    ) -> Result<Self, PulsarError> {
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| PulsarError::link(address, error))?;
        let task = tokio::spawn(connection).abort_handle();
        Ok(Self { sender, address: address.clone(), opened: Instant::now(), succeeded: None, task })
    }

    /// Sends the request, and reads a response body of at most `bytes_max`. It has no timeout.
    pub(crate) async fn exchange(
        &mut self,
        request: Builder,
        body: String,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, PulsarError> {
        let Self { sender, address, .. } = self;
        // Some servers route by the exact host, and an issuer's URLs have no default port.
        let host = address.to_string();
        let host = host.strip_suffix(if address.tls { ":443" } else { ":80" }).unwrap_or(&host);
        let request = request.header(HOST, host).body(Full::<Bytes>::from(body));
        let request = request.map_err(|error| PulsarError::link(address, error))?;
        // The cause has the details, such as a TLS alert.
        let failed = |error: hyper::Error| match std::error::Error::source(&error) {
            Some(cause) => PulsarError::link(address, format_args!("{error}: {cause}")),
            None => PulsarError::link(address, error),
        };
        sender.ready().await.map_err(failed)?;
        let (head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body = body.map_err(|error| PulsarError::link(address, error))?;
        self.succeeded = head.status.is_success().then(Instant::now);
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    fn is_fresh(&self) -> bool {
        self.succeeded.is_some_and(|time| time.elapsed() < FRESH_TIME)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Idle {
    /// The latest one to this server, for a request. One that cannot be repeated gets none that the
    /// server may be closing.
    pub(crate) fn take(&self, address: &Address, is_repeatable: bool) -> Option<Connection> {
        let mut idle = self.0.lock();
        idle.retain(|it| it.opened.elapsed() < LIFETIME && !it.sender.is_closed());
        let index = idle
            .iter()
            .rposition(|it| it.address == *address && (is_repeatable || it.is_fresh()))?;
        Some(idle.remove(index))
    }

    pub(crate) fn put(&self, connection: Connection) {
        let mut idle = self.0.lock();
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(connection);
    }
}

/// A new connection has the current certificates and DNS records.
const LIFETIME: Duration = Duration::from_secs(20);
/// Brokers and proxies keep an idle connection open for longer.
const FRESH_TIME: Duration = Duration::from_secs(1);
const IDLE_MAX: usize = 32;
