//! The causes that reach their reader as text, because a type or the peer protocol has no code for them.
//!
//! A message includes the cause's wording. Peers exchange some of these messages, so the
//! wording must not change. Add no cause that a type of ours could carry.
//!
//! | Cause | What has only text |
//! |---|---|
//! | `WrongName` | `CursorError::Refused` |
//! | `SourceUnavailable` | `SchemaError` |
//! | `NoRemoteTopic` | `CopyReader::differences` |
//! | `TopicNotEmpty`, `BeingRestored` and both quotas | The refusals of a `RemoteProducer`, and the peer protocol |

use std::fmt;

/// A cause that georepl writes into a message, and recognises there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TextCause {
    /// The source's `#NAME` is not its cluster's, or not that of its earlier copies.
    WrongName,
    /// A request for the source's schemas may succeed later.
    SourceUnavailable,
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
            Self::SourceUnavailable => "the source is unavailable",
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
            SourceUnavailable,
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
