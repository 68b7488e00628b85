//! A cluster's configuration together with its source of tokens.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::config::{PulsarConfig, read};
use super::error::PulsarError;
use super::http::Idle;
use super::oauth2::{OAuth2, Tokens};
use super::recent::Recent;

pub(super) struct Settings {
    config: PulsarConfig,
    oauth2: Option<Arc<Tokens>>,
    /// Which host of the admin API is tried first.
    pub(super) admin_turn: AtomicUsize,
    pub(super) admin_contact: Mutex<Contact>,
    pub(super) admin_connections: Idle,
    /// When a broker last responded that its transaction coordinator is disabled.
    pub(super) no_transactions: Mutex<Option<Instant>>,
    /// By partitioned topic and policy name.
    pub(super) topic_policies: Recent<(String, String), Result<Value, PulsarError>>,
    /// By broker.
    pub(super) payload_processors: Recent<String, Result<Option<bool>, PulsarError>>,
    /// The brokers' default policies by name, and when they were read.
    pub(super) defaults: tokio::sync::Mutex<Option<(Instant, Value)>>,
}

/// Whether the admin API has ever responded. Its address is probably wrong until then.
#[derive(Clone, Default)]
pub(super) enum Contact {
    #[default]
    Untried,
    /// Requests fail with this error until this time, so that they do not all wait for a timeout.
    Failed(PulsarError, Instant),
    Responded,
}

impl Settings {
    pub(super) fn new(config: PulsarConfig, oauth2: Option<OAuth2>) -> Result<Self, PulsarError> {
        let oauth2 = oauth2.map(|oauth2| Tokens::new(oauth2, &config).map(Arc::new)).transpose()?;
        let (admin_turn, admin_contact, defaults) = Default::default();
        let (admin_connections, no_transactions, topic_policies) = Default::default();
        Ok(Self {
            config,
            oauth2,
            admin_turn,
            admin_contact,
            admin_connections,
            no_transactions,
            topic_policies,
            payload_processors: Recent::default(),
            defaults,
        })
    }

    pub(super) fn has_token(&self) -> bool {
        self.oauth2.is_some() || self.config.token.is_some()
    }

    /// The token for the binary protocol and the admin API.
    pub(super) async fn token(&self) -> Result<Option<String>, PulsarError> {
        Ok(match (&self.oauth2, &self.config.token) {
            (Some(tokens), _) => Some(tokens.get().await?),
            (None, Some(token)) => Some(read(token, "token").await?.trim().to_owned()),
            (None, None) => None,
        })
    }

    /// Records that a broker no longer accepts this token.
    pub(super) fn discard_token(&self, token: &[u8]) {
        if let Some(tokens) = &self.oauth2 {
            tokens.discard(token);
        }
    }
}

impl Deref for Settings {
    type Target = PulsarConfig;

    fn deref(&self) -> &PulsarConfig {
        &self.config
    }
}
