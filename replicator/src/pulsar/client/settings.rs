//! A cluster's configuration together with its source of tokens.

use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;

use super::config::{PulsarConfig, read};
use super::error::PulsarError;
use super::oauth2::{OAuth2, Tokens};

pub(crate) struct Settings {
    config: PulsarConfig,
    oauth2: Option<Arc<Tokens>>,
    caches: Mutex<http::Extensions>,
}

impl Settings {
    pub(crate) fn new(config: PulsarConfig, oauth2: Option<OAuth2>) -> Result<Self, PulsarError> {
        let oauth2 = oauth2.map(|oauth2| Tokens::new(oauth2, &config).map(Arc::new)).transpose()?;
        Ok(Self { config, oauth2, caches: Mutex::default() })
    }

    /// The cluster's one value of this type. A module keeps there what all topics share, in a
    /// type of its own.
    pub(crate) fn cache<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.caches.lock().get_or_insert_default::<Arc<T>>().clone()
    }

    pub(crate) fn has_token(&self) -> bool {
        self.oauth2.is_some() || self.config.token.is_some()
    }

    /// The token for the binary protocol and the admin API.
    pub(crate) async fn token(&self) -> Result<Option<String>, PulsarError> {
        Ok(match (&self.oauth2, &self.config.token) {
            (Some(tokens), _) => Some(tokens.get().await?),
            (None, Some(token)) => Some(read(token, "token").await?.trim().to_owned()),
            (None, None) => None,
        })
    }

    /// Records that a broker no longer accepts this token.
    pub(crate) fn discard_token(&self, token: &[u8]) {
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
