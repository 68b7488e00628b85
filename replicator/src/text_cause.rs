//! The causes that reach their reader as text, because a released type or protocol has no code for them.
//!
//! A message includes the cause's wording. Other releases exchange some of these messages, so the
//! wording must not change. Add no cause that a type of ours could carry.
//!
//! | Cause | What has only text |
//! |---|---|
//! | `WrongName` | `CursorError::Refused` |
//! | `SourceUnavailable` | `SchemaError` |
//! | `NoRemoteTopic` | `CopyReader::differences` |
//! | `TopicNotEmpty`, `BeingRestored` and both quotas | The refusals of a `RemoteProducer`, and the peer protocol |
//!
//! georepl does not search for the other three. Released programs may.

use std::fmt;

/// A cause that georepl writes into a message, and recognises there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TextCause {
    /// The source's `#NAME` is not its cluster's, or not that of its earlier copies.
    WrongName,
    /// The admin API has returned 401 without a reason.
    NotLoggedIn,
    /// A request for the source's schemas may succeed later.
    SourceUnavailable,
    /// The broker refuses a reader of the compacted history.
    UnreadableHistory,
    /// The remote's compatibility strategy refuses a schema.
    IncompatibleSchema,
    /// A comparison has found no topic at the remote.
    NoRemoteTopic,
    /// A region refuses a restore.
    TopicNotEmpty,
    /// A region refuses a session until a restore has ended.
    BeingRestored,
    /// A region's backlog quota refuses entries.
    RegionQuota,
    /// A broker's backlog quota refuses the producer.
    BrokerQuota,
}

impl TextCause {
    /// What a message with this cause contains.
    pub const fn wording(self) -> &'static str {
        match self {
            Self::WrongName => "trust-name=true",
            Self::NotLoggedIn => {
                "the token is missing, invalid or expired, or a client certificate needs an https URL"
            }
            Self::SourceUnavailable => "the source is unavailable",
            Self::UnreadableHistory => {
                "the broker lets no client read the compacted history of a terminated topic that \
                 has no ledger; select only the other topics, or give the history up with georepl clear"
            }
            Self::IncompatibleSchema => {
                "after a breaking change, set the remote's schemaCompatibilityStrategy to ALWAYS_COMPATIBLE"
            }
            Self::NoRemoteTopic => "the remote does not have the topic",
            Self::TopicNotEmpty => {
                "a restore needs an empty topic, and this one has messages; delete it at the remote \
                 and restore again, or do without the restore"
            }
            Self::BeingRestored => "the remote's topic is being restored from",
            Self::RegionQuota => "backlog quota",
            Self::BrokerQuota => "ProducerBlockedQuota",
        }
    }

    /// Whether the message has this cause.
    pub fn is_in(self, message: &str) -> bool {
        message.contains(self.wording())
    }
}

impl fmt::Display for TextCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.wording())
    }
}

#[cfg(test)]
mod tests {
    use super::TextCause::*;

    #[test]
    fn message_has_only_the_cause_that_was_written_into_it() {
        let all = [
            WrongName,
            NotLoggedIn,
            SourceUnavailable,
            UnreadableHistory,
            IncompatibleSchema,
            NoRemoteTopic,
            TopicNotEmpty,
            BeingRestored,
            RegionQuota,
            BrokerQuota,
        ];
        for written in all {
            let message = format!("topic orders: {written}; see the manual");
            let read = Vec::from_iter(all.into_iter().filter(|cause| cause.is_in(&message)));
            assert_eq!(read, [written]);
        }
    }

    #[cfg(feature = "pulsar")]
    #[test]
    fn both_codes_of_a_brokers_quota_are_recognised() {
        use crate::pulsar::{PulsarError, ServerError};

        for code in [
            ServerError::ProducerBlockedQuotaExceededError,
            ServerError::ProducerBlockedQuotaExceededException,
        ] {
            let error = PulsarError::Server { code, message: String::new() };
            assert!(BrokerQuota.is_in(&error.to_string()), "{error}");
        }
    }
}
