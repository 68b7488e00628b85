//! A cluster's configuration together with its source of tokens.

use std::ops::Deref;
use std::sync::Arc;

use georepl_storage::net::{LastUsable, Stream, TlsClient};
use parking_lot::Mutex;

use super::address::Address;
use super::config::{PulsarConfig, dial, read, read_tls};
use super::error::PulsarError;
use super::oauth2::Tokens;
use super::options::PulsarOptions;
use super::pace::Pace;
use crate::endpoint::Secret;

pub(crate) struct Settings {
    config: PulsarConfig,
    oauth2: Option<Arc<Tokens>>,
    token: LastUsable<String>,
    tls_client: LastUsable<TlsClient>,
    pub(crate) pace: Pace,
    caches: Mutex<http::Extensions>,
}

impl Settings {
    pub(crate) fn new(config: PulsarConfig, options: &PulsarOptions) -> Result<Self, PulsarError> {
        let oauth2 = options
            .oauth2
            .clone()
            .map(|oauth2| Tokens::new(oauth2, &config).map(Arc::new))
            .transpose()?;
        let pace = Pace::of(config.admin_url.as_deref(), options.admin_rate);
        let (token, tls_client) =
            (LastUsable::new("token", None), LastUsable::new("certificates", None));
        Ok(Self { config, oauth2, token, tls_client, pace, caches: Mutex::default() })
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
            (None, Some(token)) => Some(self.read_token(token).await?),
            (None, None) => None,
        })
    }

    async fn read_token(&self, secret: &Secret) -> Result<String, PulsarError> {
        let token = read(secret, "token").await.map(|it| it.trim().to_owned());
        match token.as_deref() {
            // A cluster without authentication accepts an empty one.
            Ok("") => {
                Ok(self.token.previous(&self.service_url, "the file is empty").unwrap_or_default())
            }
            _ => self.token.update(&self.service_url, token),
        }
    }

    /// A stream to a broker or to the admin API. Its TLS handshake has no timeout.
    ///
    /// Every stream that carries the token starts here, also one to a host that a lookup or a redirect has named.
    pub(crate) async fn dial(&self, address: &Address) -> Result<Box<dyn Stream>, PulsarError> {
        if self.has_token() {
            self.check_transport("the token", address).map_err(|why| {
                PulsarError::Unfit(format!("the cluster refers georepl to another host: {why}"))
            })?;
        }
        let client = async {
            self.tls_client.update(&self.service_url, read_tls(self.tls.as_ref(), false).await)
        };
        dial(address, client).await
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
