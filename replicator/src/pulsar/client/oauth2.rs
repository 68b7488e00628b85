//! Access tokens by the OAuth 2.0 client credentials grant.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::Instant;

use super::address::Address;
use super::config::{PulsarConfig, Tls, dial, read, read_tls};
use super::error::PulsarError;
use super::http;
use crate::endpoint::Secret;

/// How to get access tokens. The settings match those of Pulsar's `AuthenticationOAuth2`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OAuth2 {
    /// The issuer's URL. Its `/.well-known/openid-configuration` names the token endpoint.
    pub issuer_url: String,
    /// A JSON object with `client_id` and `client_secret`, like Pulsar's key file.
    pub credentials: Secret,
    /// The `audience` parameter of the token request.
    pub audience: Option<String>,
    /// The `scope` parameter of the token request.
    pub scope: Option<String>,
    /// CA certificates in PEM for an `https` issuer. Default: the system's and those of [`PulsarConfig::tls`].
    pub authorities: Option<Secret>,
}

impl OAuth2 {
    /// Requests tokens without an audience or a scope.
    pub fn new(issuer_url: impl Into<String>, credentials: Secret) -> Self {
        let issuer_url = issuer_url.into();
        Self { issuer_url, credentials, audience: None, scope: None, authorities: None }
    }
}

/// Fetches tokens, and shares the current one among all connections to a cluster.
pub(crate) struct Tokens {
    oauth2: OAuth2,
    discovery: (Address, String),
    tls: Option<Tls>,
    config: PulsarConfig,
    token: Mutex<Option<Token>>,
    /// Locked during a request.
    failure: Arc<tokio::sync::Mutex<Option<Failure>>>,
}

/// The last request's error, and when to try again.
type Failure = (PulsarError, Instant);

struct Token {
    value: String,
    requested: Instant,
    lifetime: Duration,
}

impl Tokens {
    pub(crate) fn new(oauth2: OAuth2, config: &PulsarConfig) -> Result<Self, PulsarError> {
        let invalid = |message: &str| PulsarError::Config(message.into());
        if config.token.is_some() {
            return Err(invalid("both a token and OAuth2 are configured; remove one"));
        }
        let issuer = oauth2.issuer_url.trim_end_matches('/');
        let discovery = format!("{issuer}/.well-known/openid-configuration");
        let discovery = http::split_url(discovery.as_bytes())
            .ok_or_else(|| invalid("invalid OAuth2 issuer; use https://host/path"))?;
        config.check_transport(CREDENTIALS, &discovery.0).map_err(PulsarError::Config)?;
        config.check_token_transport()?;
        let cluster_authorities = || config.tls.as_ref().map(|tls| tls.authorities.clone());
        let authorities = oauth2.authorities.clone().or_else(cluster_authorities);
        let tls = authorities.map(|authorities| Tls { authorities, identity: None });
        let (token, failure) = Default::default();
        Ok(Self { oauth2, discovery, tls, config: config.clone(), token, failure })
    }

    /// A valid token. After three quarters of its lifetime a task replaces it, so that no caller
    /// waits for the issuer.
    pub(crate) async fn get(self: &Arc<Self>) -> Result<String, PulsarError> {
        let Some((token, is_old)) = self.current() else {
            return self.refresh(&mut *self.failure.lock().await).await;
        };
        if is_old && let Ok(mut failure) = self.failure.clone().try_lock_owned() {
            let tokens = self.clone();
            tokio::spawn(async move { tokens.refresh(&mut failure).await.map(drop) });
        }
        Ok(token)
    }

    /// Drops a token that a broker has rejected or challenged, unless it is brand new.
    pub(crate) fn discard(&self, rejected: &[u8]) {
        self.token.lock().take_if(|token| {
            token.value.as_bytes() == rejected && token.requested.elapsed() >= REQUEST_INTERVAL
        });
    }

    /// The token if it is valid, and whether it is due to be replaced.
    fn current(&self) -> Option<(String, bool)> {
        let token = self.token.lock();
        let Token { value, requested, lifetime } = token.as_ref()?;
        let age = requested.elapsed();
        (age < *lifetime).then(|| (value.clone(), age >= *lifetime / 4 * 3))
    }

    async fn refresh(&self, failure: &mut Option<Failure>) -> Result<String, PulsarError> {
        if let Some((token, false)) = self.current() {
            return Ok(token);
        }
        if let Some((error, _)) = failure.as_ref().filter(|(_, retry)| Instant::now() < *retry) {
            return Err(error.clone());
        }
        let token = Box::pin(self.fetch()).await.inspect_err(|error| {
            tracing::warn!("cannot get an OAuth2 token: {error}");
            *failure = Some((error.clone(), Instant::now() + REQUEST_INTERVAL));
        })?;
        Ok(self.token.lock().insert(token).value.clone())
    }

    async fn fetch(&self) -> Result<Token, PulsarError> {
        let form = self.form().await?;
        let (address, target) = self.token_endpoint().await?;
        let requested = Instant::now();
        let request = Request::post(target).header(CONTENT_TYPE, FORM);
        let (status, body) = self.call(&address, request, form).await?;
        let value = body["access_token"].as_str();
        let is_token = |text: &&str| !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
        let Some(value) = value.filter(is_token).filter(|_| status.is_success()) else {
            // Only the error code is shown, because a description may quote the request.
            let code = ERROR_CODES.iter().find(|code| body["error"] == **code);
            return Err(PulsarError::Unfit(format!(
                "the OAuth2 issuer at {address} returned {status} ({}); check the client credentials, audience and scope",
                code.unwrap_or(&"no access token")
            )));
        };
        let expires_in = &body["expires_in"];
        let seconds = expires_in.as_u64().or_else(|| expires_in.as_str()?.parse().ok());
        let lifetime = seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs);
        Ok(Token { value: value.into(), requested, lifetime })
    }

    async fn form(&self) -> Result<String, PulsarError> {
        let text = read(&self.oauth2.credentials, "OAuth2 credentials").await?;
        let credentials: Value = serde_json::from_str(&text).unwrap_or_default();
        let [id @ Some(_), secret @ Some(_)] =
            ["client_id", "client_secret"].map(|name| credentials[name].as_str())
        else {
            let message = "the OAuth2 credentials must be JSON with client_id and client_secret";
            return Err(PulsarError::Config(message.into()));
        };
        let fields = [
            ("grant_type", Some("client_credentials")),
            ("client_id", id),
            ("client_secret", secret),
            ("audience", self.oauth2.audience.as_deref()),
            ("scope", self.oauth2.scope.as_deref()),
        ];
        let fields = fields.into_iter().filter_map(|(name, value)| {
            Some(format!("{name}={}", utf8_percent_encode(value?, ESCAPED)))
        });
        Ok(fields.collect::<Vec<_>>().join("&"))
    }

    async fn token_endpoint(&self) -> Result<(Address, String), PulsarError> {
        let (issuer, target) = &self.discovery;
        let (status, body) = self.call(issuer, Request::get(target), String::new()).await?;
        match body["token_endpoint"].as_str().and_then(|url| http::split_url(url.as_bytes())) {
            Some(endpoint) if endpoint.0.tls || !issuer.tls => {
                self.config.check_transport(CREDENTIALS, &endpoint.0).map_err(|why| {
                    PulsarError::Unfit(format!(
                        "the OAuth2 issuer at {issuer} names a token endpoint on another host: {why}"
                    ))
                })?;
                Ok(endpoint)
            }
            Some(_) => Err(PulsarError::Unfit(format!(
                "the OAuth2 issuer at {issuer} names a token endpoint without TLS; correct the issuer's configuration"
            ))),
            None => Err(PulsarError::Unfit(format!(
                "the OAuth2 issuer at {issuer} returned {status} and no token_endpoint for {target}; check the issuer's URL"
            ))),
        }
    }

    async fn call(
        &self,
        address: &Address,
        request: Builder,
        body: String,
    ) -> Result<(StatusCode, Value), PulsarError> {
        let exchange = async {
            let tls = read_tls(self.tls.as_ref(), self.oauth2.authorities.is_none());
            let stream = dial(address, tls).await?;
            let request = request.header(ACCEPT, "application/json");
            http::Connection::open(stream, address)
                .await?
                .exchange(request, body, BODY_BYTES_MAX)
                .await
        };
        let unavailable =
            |reason| PulsarError::link(address, format!("OAuth2 request failed: {reason}"));
        let response = match self.config.in_time(address, Box::pin(exchange)).await {
            Err(PulsarError::Link { reason, .. }) => return Err(unavailable(reason)),
            response => response?,
        };
        let status = response.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(unavailable(status.to_string()));
        }
        Ok((status, serde_json::from_slice(response.body()).unwrap_or_default()))
    }
}

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const CREDENTIALS: &str = "the OAuth2 credentials";
const FORM: &str = "application/x-www-form-urlencoded";
/// The least time between two requests that failures cause.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);
const BODY_BYTES_MAX: usize = 1 << 20;
const ERROR_CODES: [&str; 7] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "invalid_scope",
    "unauthorized_client",
    "unsupported_grant_type",
    "access_denied",
];
