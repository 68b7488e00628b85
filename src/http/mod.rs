//! The HTTP server: health checks, metrics, the status page, the admin API, and messages.
//!
//! docs/reference/http.md describes each endpoint.

mod admin;
mod auth;
mod client_user;
mod error;
mod history;
mod host;
mod messages;
mod metrics;
mod monitor;
mod monitoring;
mod overview;
mod probe;
mod routes;
mod server;
mod state;
mod tls;
mod upload;

pub(crate) use self::auth::{Scope, Tokens};
pub(crate) use self::history::{Condition, Sample};
pub(crate) use self::host::Host;
pub(crate) use self::metrics::install_recorder;
pub(crate) use self::server::Server;
pub(crate) use self::state::{Role, Settings};
pub(crate) use self::tls::Tls;

#[cfg(test)]
mod tests;
