//! Settings for clusters that differ from Pulsar's defaults.

use std::num::{NonZeroU16, NonZeroU32};

use super::error::PulsarError;
use super::oauth2::OAuth2;

/// Further settings of a [`PulsarRemote`](crate::pulsar::PulsarRemote). Start from the default and assign fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PulsarOptions {
    /// The brokers' `replicatorPrefix`. Default `pulsar.repl`.
    pub replicator_prefix: String,
    /// The start of the subscription names used for read-back. Default: the token's subject, or the role that the broker asks
    /// for.
    pub subscription_prefix: Option<String>,
    /// Which of the brokers' `advertisedListeners` lookups return. Default: the broker chooses.
    pub listener: Option<String>,
    /// For a source: skips the messages that the broker's entry filters keep from georepl's reader, instead of stopping at
    /// them. Default false.
    pub accept_filtered: bool,
    /// For a source: creates or moves an anchor although its backlog nearly fills a quota that blocks the
    /// source's producers. Default false.
    pub accept_quota: bool,
    /// For a source that reads from its bookies: takes the brokers' `brokerEntryPayloadProcessors` to be empty if the role may
    /// not read that setting. Otherwise the broker serves everything for such a role. Default false.
    pub assume_no_payload_processors: bool,
    /// Accepts the configured cluster name when a topic refuses the producer that would verify it. With a wrong name, messages
    /// restricted to this cluster by `replicate_to` are skipped. A source accepts a name that is not its own. Default false.
    pub trust_name: bool,
    /// The most producer connections to one broker. Topics are spread over a quarter of them; the rest isolate slow topics.
    /// Lookups use one more. Default 64.
    pub connections: NonZeroU16,
    /// The most admin requests per second. The rate also falls whenever a broker answers 429. Default: no other limit.
    pub admin_rate: Option<NonZeroU32>,
    /// Logs in with OAuth2 access tokens, in place of [`PulsarConfig::token`](crate::pulsar::PulsarConfig::token).
    pub oauth2: Option<OAuth2>,
}

impl Default for PulsarOptions {
    fn default() -> Self {
        Self {
            replicator_prefix: "pulsar.repl".into(),
            subscription_prefix: None,
            listener: None,
            accept_filtered: false,
            accept_quota: false,
            assume_no_payload_processors: false,
            trust_name: false,
            connections: const { NonZeroU16::new(64).unwrap() },
            admin_rate: None,
            oauth2: None,
        }
    }
}

impl PulsarOptions {
    pub(crate) fn validate(&self) -> Result<(), PulsarError> {
        let names = [
            ("replicator prefix", Some(&self.replicator_prefix)),
            ("subscription prefix", self.subscription_prefix.as_ref()),
            ("listener", self.listener.as_ref()),
        ];
        match names.iter().find(|(_, value)| value.is_some_and(String::is_empty)) {
            Some((name, _)) => Err(PulsarError::Config(format!(
                "the {name} is empty; give a value or omit the option"
            ))),
            None => Ok(()),
        }
    }
}
