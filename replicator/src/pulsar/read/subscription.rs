//! Finds a non-durable subscription that the topic's policies allow.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use georepl_storage::Mailbox;

use crate::pulsar::client::broker_text::{Phrase, required_role};
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::connection::{Connection, Heard, Seat};
use crate::pulsar::client::consumer::{EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED, Subscribe};
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::wire::{MessageId, ServerError};

pub(crate) const UNREADABLE_HISTORY: &str = "the broker lets no client read the compacted history of a terminated \
    topic that has no ledger; select only the other topics, or give the history up with georepl clear";

/// The fixed part of a non-durable subscription's name.
pub(crate) const READER: &str = "georepl-reader";

/// Subscribes to one topic, and remembers the name prefix and the type that the broker accepted.
pub(crate) struct Subscriber<'a> {
    connection: &'a Arc<Connection>,
    topic: &'a str,
    prefix: Option<String>,
    /// The broker may correct a prefix that was not configured, once.
    is_prefix_final: bool,
    types: &'static [i32],
    pub(crate) read_compacted: bool,
    /// The broker has refused a reader of the compacted history, and would refuse any other.
    pub(crate) is_history_unreadable: bool,
    /// The name of the latest subscription.
    pub(crate) name: String,
}

impl<'a> Subscriber<'a> {
    pub(crate) async fn new(
        cluster: &Cluster,
        connection: &'a Arc<Connection>,
        topic: &'a str,
    ) -> Result<Self, PulsarError> {
        let configured = &cluster.options.subscription_prefix;
        let prefix = match configured {
            Some(prefix) => Some(prefix.clone()),
            None => cluster.config.token().await?.as_deref().and_then(subject),
        };
        let types = &[EXCLUSIVE, FAILOVER, SHARED, KEY_SHARED];
        let is_prefix_final = configured.is_some();
        Ok(Self {
            connection,
            topic,
            prefix,
            is_prefix_final,
            types,
            read_compacted: false,
            is_history_unreadable: false,
            name: String::new(),
        })
    }

    /// Uses only the configured prefix, as an anchor does.
    pub(crate) fn like_anchor(self, cluster: &Cluster) -> Self {
        Self { prefix: cluster.options.subscription_prefix.clone(), is_prefix_final: true, ..self }
    }

    pub(crate) async fn subscribe(
        &mut self,
        mailbox: &Arc<Mailbox<Heard>>,
        start: MessageId,
    ) -> Result<Seat, PulsarError> {
        loop {
            let result = self.attempt(mailbox, start).await;
            let Err(PulsarError::Server { code, message }) = &result else { return result };
            if let Some(role) = required_role(message).filter(|_| !self.is_prefix_final) {
                (self.prefix, self.is_prefix_final) = (Some(role.into()), true);
            } else if Phrase::InvalidSubscriptionName.is_in(message) && !self.is_prefix_final {
                // `strictlyVerifySubscriptionName` refuses a role such as `abc@clients`.
                (self.prefix, self.is_prefix_final) = (None, true);
            } else if *code == ServerError::NotAllowedError
                && Phrase::SubscriptionType.is_in(message)
                && self.types.len() > 1
            {
                self.types = &self.types[1..];
            } else if *code == ServerError::UnknownError
                && message.is_empty()
                && start == MessageId::NONE
            {
                // A terminated topic without entries has no ledger, and so no earliest position.
                let seat = self.attempt(mailbox, MessageId::LATEST).await?;
                return match seat.positions().await?.0.is_entry() {
                    false => Ok(seat),
                    true if self.read_compacted => {
                        self.is_history_unreadable = true;
                        Err(PulsarError::Unfit(UNREADABLE_HISTORY.into()))
                    }
                    true => result,
                };
            } else {
                return result;
            }
        }
    }

    /// Whether the broker withholds delayed messages from the subscription type in use.
    pub(crate) fn misses_delayed(&self) -> bool {
        matches!(self.types[0], SHARED | KEY_SHARED)
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.types[0] == EXCLUSIVE
    }

    /// Whether the broker reserves subscription names with this prefix, as it does for its `replicatorPrefix`.
    pub(crate) async fn probe_reserved(mut self, prefix: &str) -> Result<bool, PulsarError> {
        (self.prefix, self.is_prefix_final) = (Some(prefix.into()), true);
        match self.subscribe(&Arc::default(), MessageId::LATEST).await {
            Ok(seat) => seat.leave().await.map(|()| false),
            Err(error) if error.says(Phrase::ReservedSubscriptionName) => Ok(true),
            Err(error) => Err(error),
        }
    }

    async fn attempt(
        &mut self,
        mailbox: &Arc<Mailbox<Heard>>,
        start: MessageId,
    ) -> Result<Seat, PulsarError> {
        let prefix = self.prefix.as_ref().map_or_else(String::new, |prefix| format!("{prefix}-"));
        self.name = format!("{prefix}{READER}-{:016x}", fastrand::u64(..));
        let subscribe = Subscribe {
            sub_type: self.types[0],
            start: Some(start),
            read_compacted: self.read_compacted,
            ..Subscribe::durable(self.topic, &self.name)
        };
        subscribe.send(self.connection, mailbox.clone()).await
    }
}

/// The `sub` claim of a JSON Web Token, which is the role by default.
fn subject(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    claims["sub"].as_str().map(Into::into)
}
