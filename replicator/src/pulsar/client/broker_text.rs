//! The causes that a broker reports only in the text of an error, under a code that others have too.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phrase {
    /// Pulsar 3.0 reports this as a `MetadataError` to a role that is no superuser.
    NoNamespace,
    AlreadyConnected,
    AlreadyExists,
    AutoUpdateDisabled,
    ConcurrentUpdate,
    ConsumerLimit,
    FailedBookies,
    HasConsumers,
    IncompatibleSchema,
    InvalidSchema,
    InvalidSubscriptionName,
    NamespaceOfOtherCluster,
    NoSubscription,
    Partition,
    ReservedSubscriptionName,
    RetentionBelowQuota,
    StorageException,
    SubscriptionLimit,
    SubscriptionType,
    TopicLimit,
    TransactionBufferFailed,
    TransactionsDisabled,
    Unloading,
}

impl Phrase {
    pub(crate) fn is_in(self, message: &str) -> bool {
        let message = message.to_lowercase();
        self.wordings().iter().any(|wording| message.contains(wording))
    }

    /// In lower case.
    fn wordings(self) -> &'static [&'static str] {
        match self {
            Self::AlreadyConnected => &["is already connected"],
            Self::AlreadyExists => &["already exists"],
            Self::AutoUpdateDisabled => &["auto updating is disabled"],
            Self::ConcurrentUpdate => &["badversion"],
            Self::ConsumerLimit => &["consumers limit"],
            Self::FailedBookies => &["(persistenceerror)", "non-faulty bookies"],
            Self::HasConsumers => &["connected consumers"],
            Self::IncompatibleSchema => &["compatib", "root message change"],
            Self::InvalidSchema => &["invalid schema definition"],
            Self::InvalidSubscriptionName => &["subscription only contains"],
            Self::NamespaceOfOtherCluster => &["namespace missing local cluster name"],
            Self::NoNamespace => &["tenant or namespace or topic does not exist"],
            Self::NoSubscription => &["subscription does not exist"],
            Self::Partition => &["partition"],
            Self::ReservedSubscriptionName => &["reserved subscription name"],
            Self::RetentionBelowQuota => &["must exceed configured backlog quota"],
            Self::StorageException => &["managedledgerexception", "bkexception"],
            Self::SubscriptionLimit => &["maximum number of subscriptions"],
            Self::SubscriptionType => &["sub type"],
            Self::TopicLimit => &["maximum number of topics"],
            Self::TransactionBufferFailed => &["failed to recover transaction buffer"],
            Self::TransactionsDisabled => &["transactioncoordinatorenabled"],
            Self::Unloading => &[
                "being unloaded",
                "can't find owner",
                "failed to find ownership",
                "not served by this instance",
                "temporarily unavailable",
                "is fenced",
                "already fenced",
                "already closed",
                "closing or deleting",
                "consumer not found",
                "consumer was not connected",
                "cached state was cleared",
            ],
        }
    }
}

/// The role in a broker's rejection of a subscription name. It covers certificates and tokens with another role claim.
pub(crate) fn required_role(message: &str) -> Option<&str> {
    Some(message.split_once("authentication role, like ")?.1.split_once("-xxxx")?.0)
}
