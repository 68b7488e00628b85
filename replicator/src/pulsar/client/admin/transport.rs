//! Sends one admin request: it chooses a host, follows redirects and retries.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use georepl_storage::Backoff;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, LOCATION, USER_AGENT};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::clock::Clock;
use super::error::{AdminError, Rejection};
use super::paths::TRANSACTIONS;
use crate::message::unix_time_ms;
use crate::pulsar::client::address::{Address, admin_hosts};
use crate::pulsar::client::error::{PulsarError, one_line};
use crate::pulsar::client::http;
use crate::pulsar::client::settings::Settings;

const RETRY: Backoff =
    Backoff { first: Duration::from_millis(50), longest: Duration::from_millis(500) };
/// A read is sent again after this fraction of the request timeout.
const SECOND_READ_DIVISOR: u32 = 6;
/// A broker with `clientLibraryVersionCheckEnabled` refuses some requests without it.
const CLIENT: &str = concat!("georepl/", env!("CARGO_PKG_VERSION"));
const REDIRECTS_MAX: usize = 8;
/// Topic lists, internal stats and messages can be large.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A response of the admin API.
#[derive(Clone)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    body: Bytes,
    /// The broker to which the request was redirected.
    pub(crate) redirected_to: Option<Address>,
    path: String,
    pub(super) remedy: Option<&'static str>,
}

impl Reply {
    /// The body of a successful response. It is null unless it is JSON.
    pub(crate) fn ok(self) -> Result<Value, AdminError> {
        Ok(serde_json::from_slice(&self.bytes()?).unwrap_or_default())
    }

    /// The error names a field that the response lacks.
    pub(super) fn parse<T: DeserializeOwned>(self) -> Result<T, AdminError> {
        let path = self.path.clone();
        serde_json::from_slice(&self.bytes()?).map_err(|error| {
            AdminError::unexpected(
                &format!("usable response ({})", one_line(&error.to_string())),
                &path,
            )
        })
    }

    pub(super) fn bytes(self) -> Result<Bytes, AdminError> {
        match self.rejection() {
            Some(rejection) => Err(AdminError::Rejected(rejection)),
            None => Ok(self.body),
        }
    }

    fn rejection(&self) -> Option<Rejection> {
        if self.status.is_success() {
            return None;
        }
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let reason = body["reason"].as_str().map(String::from);
        Some(Rejection {
            status: self.status,
            path: self.path.clone(),
            reason,
            remedy: self.remedy,
        })
    }
}

/// What all requests to a cluster share.
#[derive(Default)]
struct Shared {
    first_host: AtomicUsize,
    contact: Mutex<Contact>,
    idle: http::Idle,
}

/// Whether the admin API has ever responded. Its address is probably wrong until then.
#[derive(Default)]
enum Contact {
    #[default]
    Untried,
    /// Requests fail with this error until this time, so that they do not all wait for a timeout.
    Failed(PulsarError, Instant),
    Responded,
}

pub(super) fn has_only_failed(config: &Settings) -> bool {
    matches!(*config.cache::<Shared>().contact.lock(), Contact::Failed(..))
}

pub(super) struct Transport<'a> {
    config: &'a Settings,
    shared: Arc<Shared>,
    hosts: Vec<Address>,
    prefix: &'a str,
}

impl<'a> Transport<'a> {
    pub(super) fn to(config: &'a Settings) -> Result<Self, PulsarError> {
        let Some(url) = &config.admin_url else {
            return Err(PulsarError::Config("no admin API URL is configured".into()));
        };
        let (hosts, prefix) = admin_hosts(url)?;
        Ok(Self { config, shared: config.cache(), hosts, prefix })
    }

    pub(super) fn to_broker(config: &'a Settings, broker: Address) -> Self {
        Self { config, shared: config.cache(), hosts: vec![broker], prefix: "" }
    }

    /// Returns the last response of the first host that can be reached.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Reply, PulsarError> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (mut first_rejection, mut delays) = (None, RETRY.delays());
        loop {
            let admitted = self.config.pace.admit().await;
            let reply = self.contact(&method, path, &body).await?;
            let Some(rejection) = reply.rejection() else { return Ok(reply) };
            if rejection.status == StatusCode::TOO_MANY_REQUESTS {
                self.config.pace.on_rejection(admitted);
            }
            let retry_time = rejection.retry_time(&method, self.config.request_timeout);
            let start = first_rejection.get_or_insert_with(Instant::now);
            match delays.next() {
                Some(delay) if start.elapsed() < retry_time => {
                    tokio::time::sleep(delay.mul_f64(0.5 + fastrand::f64())).await;
                }
                _ => return Ok(reply),
            }
        }
    }

    async fn contact(&self, method: &Method, path: &str, body: &str) -> Result<Reply, PulsarError> {
        let (first_host, start) = (self.shared.first_host.load(Ordering::Relaxed), Instant::now());
        if let Contact::Failed(error, until) = &*self.shared.contact.lock()
            && start < *until
        {
            return Err(error.clone());
        }
        let reply = match *method {
            Method::GET => self.read(first_host, path).await,
            _ => self.try_hosts(first_host, method, path, body).await,
        };
        let mut contact = self.shared.contact.lock();
        match (&reply, &*contact) {
            (Ok(_), _) => *contact = Contact::Responded,
            (Err(error @ PulsarError::Link { .. }), Contact::Untried | Contact::Failed(..)) => {
                *contact = Contact::Failed(error.clone(), start + start.elapsed() * 2);
            }
            _ => {}
        }
        reply
    }

    /// Repeats a slow or broken read at the next host, and takes the first response. A busy broker
    /// responds late, but one that has unloaded the topic may never respond.
    async fn read(&self, first_host: usize, path: &str) -> Result<Reply, PulsarError> {
        let attempt = |host| self.try_hosts(host, &Method::GET, path, "");
        let mut first = pin!(attempt(first_host));
        let second = || Box::pin(attempt(first_host + 1));
        match timeout(self.config.request_timeout / SECOND_READ_DIVISOR, &mut first).await {
            Ok(Err(PulsarError::Link { .. })) => second().await,
            Ok(reply) => reply,
            Err(_) => match select(first, second()).await {
                Either::Left((Ok(reply), _)) | Either::Right((Ok(reply), _)) => Ok(reply),
                Either::Left((Err(_), second)) => second.await,
                Either::Right((Err(_), first)) => first.await,
            },
        }
    }

    async fn try_hosts(
        &self,
        first: usize,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<Reply, PulsarError> {
        let mut turn = first;
        loop {
            let reply = self.follow(&self.hosts[turn % self.hosts.len()], method, path, body).await;
            let has_failed = matches!(reply, Err(PulsarError::Link { .. }));
            turn += usize::from(has_failed);
            self.shared.first_host.store(turn, Ordering::Relaxed);
            if !has_failed || turn == first + self.hosts.len() {
                return reply;
            }
        }
    }

    /// Follows redirects.
    async fn follow(
        &self,
        host: &Address,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<Reply, PulsarError> {
        let version = match path {
            _ if path.starts_with('/') => "",
            _ if path.starts_with(TRANSACTIONS) => "/v3/",
            _ => "/v2/",
        };
        let mut target = format!("{}/admin{version}{path}", self.prefix);
        let mut address = host.clone();
        for redirects in 0..REDIRECTS_MAX {
            let exchange = self.exchange(&address, method.clone(), &target, body.to_owned());
            let response = match exchange.await {
                Err(PulsarError::Link { reason, .. }) if redirects > 0 => {
                    let reason = format!(
                        "{reason}, after a redirect from {host}; make each broker's admin port \
                         reachable, or use Pulsar's proxy as admin=URL"
                    );
                    return Err(PulsarError::link(&address, reason));
                }
                response => response?,
            };
            match (response.status(), redirect(&response)) {
                // The token goes with the request.
                (StatusCode::TEMPORARY_REDIRECT, Some((next, _)))
                    if self.hosts[0].tls && !next.tls =>
                {
                    return Err(PulsarError::Unfit(format!(
                        "the admin API at {host} redirects to http://{next}, which has no TLS, as behind a \
                         load balancer that ends TLS; use Pulsar's proxy as admin=URL"
                    )));
                }
                (StatusCode::TEMPORARY_REDIRECT, Some(next)) => (address, target) = next,
                (status, _) => {
                    let (head, body) = response.into_parts();
                    let redirected_to = (redirects > 0).then_some(address);
                    return Ok(Reply {
                        status,
                        headers: head.headers,
                        body,
                        redirected_to,
                        path: path.into(),
                        remedy: None,
                    });
                }
            }
        }
        Err(PulsarError::link(host, format!("too many redirects (more than {REDIRECTS_MAX})")))
    }

    async fn exchange(
        &self,
        address: &Address,
        method: Method,
        target: &str,
        body: String,
    ) -> Result<Response<Bytes>, PulsarError> {
        tracing::trace!(%address, %method, target, "admin request");
        let token = self.config.token().await?;
        let send = async |mut connection: http::Connection| {
            let mut request = Request::builder()
                .method(&method)
                .uri(target)
                .header(CONTENT_TYPE, "application/json")
                .header(USER_AGENT, CLIENT);
            if let Some(token) = &token {
                request = request.header(AUTHORIZATION, format!("Bearer {token}"));
            }
            let response = connection.exchange(request, body.clone(), BODY_BYTES_MAX).await?;
            self.shared.idle.put(connection);
            Ok(response)
        };
        let exchange = async {
            // The server may be closing an idle connection, and only a read can be repeated.
            let is_read = method == Method::GET;
            if let Some(idle) = self.shared.idle.take(address, is_read) {
                let response = send(idle).await;
                if response.is_ok() || !is_read {
                    return response;
                }
            }
            send(http::Connection::open(self.config.dial(address).await?, address).await?).await
        };
        let sent_ms = unix_time_ms();
        let response = self.config.in_time(address, exchange).await?;
        self.config.cache::<Clock>().on_response(response.headers(), sent_ms);
        // A broker also returns 401 for a missing permission, but then gives a reason in JSON.
        let is_login = || {
            serde_json::from_slice::<Value>(response.body())
                .map_or(true, |body| body["reason"].is_null())
        };
        if let Some(token) =
            token.filter(|_| response.status() == StatusCode::UNAUTHORIZED && is_login())
        {
            self.config.discard_token(token.as_bytes());
        }
        Ok(response)
    }
}

/// Where a broker sends the request on to.
fn redirect(response: &Response<Bytes>) -> Option<(Address, String)> {
    http::split_url(response.headers().get(LOCATION)?.as_bytes())
}
