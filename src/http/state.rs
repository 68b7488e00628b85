//! What the request handlers share.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use georepl::cursor::check_topic_name;
use georepl::storage::net::permits_plaintext;
use georepl::{Admin, TopicHeld};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;

use super::auth::Tokens;
use super::error::{ApiError, Result};
use super::monitor::Monitor;
use super::probe::Probe;
use super::tls::Tls;
use super::upload;
use crate::control::ReadBudget;

/// The settings that can change while the server runs.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) tokens: Tokens,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) body_bytes_max: usize,
    pub(crate) request_timeout: Duration,
}

impl Settings {
    /// The upper bound of `body_bytes_max`.
    pub(crate) const BODY_BYTES_LIMIT: usize = upload::POOL_BYTES;

    /// Fails if the clients of a listener on this address would send their tokens across a network in clear text.
    pub(crate) fn check_plaintext(
        &self,
        address: SocketAddr,
        allow_plaintext: bool,
    ) -> std::result::Result<(), String> {
        if self.tls.is_some() || permits_plaintext(&address.ip().to_string(), allow_plaintext) {
            return Ok(());
        }
        Err(format!("{address} is not a loopback address, so tokens would reach it without TLS"))
    }
}

impl Default for Settings {
    fn default() -> Self {
        // The largest message fits in base64.
        let body_bytes_max = 8 << 20;
        Self {
            tokens: Tokens::default(),
            tls: None,
            body_bytes_max,
            request_timeout: Duration::from_secs(60),
        }
    }
}

/// What the server's process does, which decides its endpoints and its readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It serves a region or a Pulsar source.
    Region,
    /// It only runs AutoRecovery, so it has only the health checks and the metrics.
    AutoRecovery,
}

pub(super) type App = axum::extract::State<Arc<State>>;

pub(super) struct State {
    pub(super) role: Role,
    /// Whether the listener is bound to a loopback address.
    pub(super) loopback: bool,
    pub(super) settings: Mutex<Arc<Settings>>,
    /// Empty while the region opens.
    pub(super) monitor: OnceLock<Arc<Monitor>>,
    pub(super) probe: Arc<Probe>,
    pub(super) draining: watch::Sender<bool>,
    pub(super) publish_buffer: upload::Buffer,
    pub(super) read_budget: ReadBudget,
}

/// The path segments that name a topic.
#[derive(Deserialize)]
pub(super) struct TopicPath {
    tenant: String,
    namespace: String,
    topic: String,
}

impl TopicPath {
    pub(super) fn name(&self) -> Result<String> {
        let Self { tenant, namespace, topic } = self;
        if tenant.contains('/') || namespace.contains('/') {
            return Err(ApiError::invalid("a tenant or a namespace cannot contain `/`"));
        }
        let name = format!("persistent://{tenant}/{namespace}/{topic}");
        check_topic_name(&name).map_err(ApiError::invalid)?;
        Ok(name)
    }
}

impl State {
    pub(super) fn new(role: Role, loopback: bool, settings: Settings) -> Self {
        Self {
            role,
            probe: Arc::default(),
            loopback,
            settings: Mutex::new(Arc::new(settings)),
            monitor: OnceLock::new(),
            draining: watch::Sender::new(false),
            publish_buffer: upload::Buffer::default(),
            read_budget: ReadBudget::default(),
        }
    }

    pub(super) fn settings(&self) -> Arc<Settings> {
        self.settings.lock().clone()
    }

    pub(super) fn monitor(&self) -> Result<&Monitor> {
        let starting = || ApiError::unavailable("the region is still opening; try again");
        self.monitor.get().map(|monitor| &**monitor).ok_or_else(starting)
    }

    pub(super) fn admin(&self) -> Result<&Admin> {
        Ok(self.monitor()?.host.admin())
    }

    /// Resolves when the shutdown begins.
    pub(super) async fn drain_started(&self) {
        // `self` owns the sender.
        let _ = self.draining.subscribe().wait_for(|draining| *draining).await;
    }

    /// Runs an operation on a topic. If it fails and another process owns the topic, the error
    /// names that process.
    pub(super) async fn on_topic<T, E: Into<ApiError>>(
        &self,
        topic: &str,
        operation: impl Future<Output = std::result::Result<T, E>>,
    ) -> Result<T> {
        let error = match Box::pin(operation).await {
            Ok(value) => return Ok(value),
            Err(error) => error.into(),
        };
        let Ok(region) = self.admin()?.try_region() else { return Err(error) };
        let Some(owner) = region.other_owner(topic).await else { return Err(error) };
        let TopicHeld { process, host, .. } = &owner;
        let message =
            format!("{topic} is owned by process {process} on {host}; send the request there");
        let mut error = ApiError::new(axum::http::StatusCode::CONFLICT, "owned-elsewhere", message);
        error.owner = self.monitor()?.host.address_of(&owner);
        Err(error)
    }
}
