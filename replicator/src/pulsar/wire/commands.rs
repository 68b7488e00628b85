//! The commands, with the field numbers of Pulsar's protocol. Fields that a replicator never meets are left out.

#![expect(missing_docs, reason = "fields have the names that the protocol gives them")]

use std::fmt;

use bytes::Bytes;

pub use crate::schema::Schema;

/// The number of a command's type is also that of its field in the envelope.
macro_rules! commands {
    ($($name:ident = $kind:tt,)*) => {
        /// What one side says to the other.
        #[derive(Clone, PartialEq, prost::Oneof)]
        pub enum Command {
            $(#[prost(message, tag = $kind)] $name($name),)*
        }

        #[derive(Clone, PartialEq, prost::Message)]
        pub(super) struct Envelope {
            #[prost(int32, required, tag = 1)]
            pub(super) kind: i32,
            #[prost(oneof = "Command", tags($($kind),*))]
            pub(super) command: Option<Command>,
        }

        impl Command {
            pub(super) fn kind(&self) -> i32 {
                match self {
                    $(Self::$name(_) => $kind,)*
                }
            }
        }

        $(impl From<$name> for Command {
            fn from(command: $name) -> Self {
                Self::$name(command)
            }
        }

        impl TryFrom<Command> for $name {
            type Error = ();

            fn try_from(command: Command) -> Result<Self, ()> {
                if let Command::$name(command) = command { Ok(command) } else { Err(()) }
            }
        })*
    };
}

commands! {
    Connect = 2,
    Connected = 3,
    Subscribe = 4,
    Producer = 5,
    Send = 6,
    SendReceipt = 7,
    SendError = 8,
    Message = 9,
    Flow = 11,
    Success = 13,
    Error = 14,
    CloseProducer = 15,
    CloseConsumer = 16,
    ProducerSuccess = 17,
    Ping = 18,
    Pong = 19,
    PartitionedMetadata = 21,
    PartitionedMetadataResponse = 22,
    Lookup = 23,
    LookupResponse = 24,
    GetLastMessageId = 29,
    GetLastMessageIdResponse = 30,
    GetSchema = 34,
    GetSchemaResponse = 35,
    AuthChallenge = 36,
    AuthResponse = 37,
    GetOrCreateSchema = 39,
    GetOrCreateSchemaResponse = 40,
    TopicMigrated = 68,
}

/// Opens a connection.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Connect {
    #[prost(string, required, tag = 1)]
    pub client_version: String,
    #[prost(oneof = "AuthMethod", tags(2, 5))]
    pub auth_method: Option<AuthMethod>,
    #[prost(bytes = "bytes", optional, tag = 3)]
    pub auth_data: Option<Bytes>,
    #[prost(int32, optional, tag = 4)]
    pub protocol_version: Option<i32>,
    #[prost(string, optional, tag = 6)]
    pub proxy_to_broker_url: Option<String>,
    #[prost(message, optional, tag = 10)]
    pub feature_flags: Option<FeatureFlags>,
}

impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect").field("method", &self.auth_method).finish_non_exhaustive()
    }
}

/// How a client logs in. Either is written before the data, as the Java client does.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum AuthMethod {
    #[prost(int32, tag = 2)]
    Number(i32),
    #[prost(string, tag = 5)]
    Name(String),
}

/// Answers [`Connect`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Connected {
    #[prost(string, required, tag = 1)]
    pub server_version: String,
    #[prost(int32, optional, tag = 2)]
    pub protocol_version: Option<i32>,
    #[prost(int32, optional, tag = 3)]
    pub max_message_size: Option<i32>,
    #[prost(message, optional, tag = 4)]
    pub feature_flags: Option<FeatureFlags>,
}

/// Begins to read a topic.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Subscribe {
    #[prost(string, required, tag = 1)]
    pub topic: String,
    #[prost(string, required, tag = 2)]
    pub subscription: String,
    #[prost(int32, required, tag = 3)]
    pub sub_type: i32,
    #[prost(uint64, required, tag = 4)]
    pub consumer_id: u64,
    #[prost(uint64, required, tag = 5)]
    pub request_id: u64,
    #[prost(bool, optional, tag = 8)]
    pub durable: Option<bool>,
    #[prost(message, optional, tag = 9)]
    pub start_message_id: Option<MessageId>,
    #[prost(bool, optional, tag = 15)]
    pub force_topic_creation: Option<bool>,
}

/// Makes a producer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Producer {
    #[prost(string, required, tag = 1)]
    pub topic: String,
    #[prost(uint64, required, tag = 2)]
    pub producer_id: u64,
    #[prost(uint64, required, tag = 3)]
    pub request_id: u64,
    #[prost(string, optional, tag = 4)]
    pub producer_name: Option<String>,
    #[prost(bool, optional, tag = 5)]
    pub encrypted: Option<bool>,
    #[prost(message, optional, tag = 7)]
    pub schema: Option<Schema>,
    #[prost(uint64, optional, tag = 8)]
    pub epoch: Option<u64>,
    #[prost(bool, optional, tag = 9)]
    pub user_provided_producer_name: Option<bool>,
    #[prost(int32, optional, tag = 10)]
    pub producer_access_mode: Option<i32>,
    #[prost(bool, optional, tag = 12)]
    pub txn_enabled: Option<bool>,
}

/// Publishes the message behind it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Send {
    #[prost(uint64, required, tag = 1)]
    pub producer_id: u64,
    #[prost(uint64, required, tag = 2)]
    pub sequence_id: u64,
    #[prost(int32, optional, tag = 3)]
    pub num_messages: Option<i32>,
    #[prost(uint64, optional, tag = 6)]
    pub highest_sequence_id: Option<u64>,
    #[prost(bool, optional, tag = 7)]
    pub is_chunk: Option<bool>,
    #[prost(bool, optional, tag = 8)]
    pub marker: Option<bool>,
}

/// Answers [`Send`]. To a replicator the two sequence ids are the source's ledger and entry.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SendReceipt {
    #[prost(uint64, required, tag = 1)]
    pub producer_id: u64,
    #[prost(uint64, required, tag = 2)]
    pub sequence_id: u64,
    #[prost(message, optional, tag = 3)]
    pub message_id: Option<MessageId>,
    #[prost(uint64, optional, tag = 4)]
    pub highest_sequence_id: Option<u64>,
}

impl SendReceipt {
    /// The highest sequence id in the receipt of a marker, whose sequence id is that of its [`Send`].
    pub const OF_MARKER: u64 = 1 << 63;
}

/// Fails the [`Send`] of this sequence id.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SendError {
    #[prost(uint64, required, tag = 1)]
    pub producer_id: u64,
    #[prost(uint64, required, tag = 2)]
    pub sequence_id: u64,
    #[prost(int32, required, tag = 3)]
    pub error: i32,
    #[prost(string, required, tag = 4)]
    pub message: String,
}

/// Delivers the message behind it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Message {
    #[prost(uint64, required, tag = 1)]
    pub consumer_id: u64,
    #[prost(message, required, tag = 2)]
    pub message_id: MessageId,
}

/// Asks for more messages.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Flow {
    #[prost(uint64, required, tag = 1)]
    pub consumer_id: u64,
    #[prost(uint32, required, tag = 2)]
    pub message_permits: u32,
}

/// Answers a request that has no answer of its own.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Success {
    #[prost(uint64, required, tag = 1)]
    pub request_id: u64,
}

/// Fails a request.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Error {
    #[prost(uint64, required, tag = 1)]
    pub request_id: u64,
    #[prost(int32, required, tag = 2)]
    pub error: i32,
    #[prost(string, required, tag = 3)]
    pub message: String,
}

/// Ends a producer, from either side.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CloseProducer {
    #[prost(uint64, required, tag = 1)]
    pub producer_id: u64,
    #[prost(uint64, required, tag = 2)]
    pub request_id: u64,
    #[prost(string, optional, tag = 3)]
    pub assigned_broker_service_url: Option<String>,
    #[prost(string, optional, tag = 4)]
    pub assigned_broker_service_url_tls: Option<String>,
}

/// Ends a reader, from either side.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CloseConsumer {
    #[prost(uint64, required, tag = 1)]
    pub consumer_id: u64,
    #[prost(uint64, required, tag = 2)]
    pub request_id: u64,
}

/// Answers [`Producer`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ProducerSuccess {
    #[prost(uint64, required, tag = 1)]
    pub request_id: u64,
    #[prost(string, required, tag = 2)]
    pub producer_name: String,
    #[prost(int64, optional, tag = 3)]
    pub last_sequence_id: Option<i64>,
    #[prost(bytes = "bytes", optional, tag = 4)]
    pub schema_version: Option<Bytes>,
    #[prost(bool, optional, tag = 6)]
    pub producer_ready: Option<bool>,
}

/// Asks for a sign of life.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Ping {}

/// Is one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Pong {}

/// Asks how many partitions a topic has.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PartitionedMetadata {
    #[prost(string, required, tag = 1)]
    pub topic: String,
    #[prost(uint64, required, tag = 2)]
    pub request_id: u64,
    #[prost(bool, optional, tag = 6)]
    pub metadata_auto_creation_enabled: Option<bool>,
}

/// Answers [`PartitionedMetadata`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PartitionedMetadataResponse {
    #[prost(uint32, optional, tag = 1)]
    pub partitions: Option<u32>,
    #[prost(uint64, required, tag = 2)]
    pub request_id: u64,
    #[prost(int32, optional, tag = 3)]
    pub response: Option<i32>,
    #[prost(int32, optional, tag = 4)]
    pub error: Option<i32>,
    #[prost(string, optional, tag = 5)]
    pub message: Option<String>,
}

/// Asks which broker has a topic.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Lookup {
    #[prost(string, required, tag = 1)]
    pub topic: String,
    #[prost(uint64, required, tag = 2)]
    pub request_id: u64,
    #[prost(bool, optional, tag = 3)]
    pub authoritative: Option<bool>,
}

/// Answers [`Lookup`]; `response` is a [`LookupKind`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LookupResponse {
    #[prost(string, optional, tag = 1)]
    pub broker_service_url: Option<String>,
    #[prost(string, optional, tag = 2)]
    pub broker_service_url_tls: Option<String>,
    #[prost(int32, optional, tag = 3)]
    pub response: Option<i32>,
    #[prost(uint64, required, tag = 4)]
    pub request_id: u64,
    #[prost(bool, optional, tag = 5)]
    pub authoritative: Option<bool>,
    #[prost(int32, optional, tag = 6)]
    pub error: Option<i32>,
    #[prost(string, optional, tag = 7)]
    pub message: Option<String>,
    #[prost(bool, optional, tag = 8)]
    pub proxy_through_service_url: Option<bool>,
}

/// Asks where a reader's topic ends.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetLastMessageId {
    #[prost(uint64, required, tag = 1)]
    pub consumer_id: u64,
    #[prost(uint64, required, tag = 2)]
    pub request_id: u64,
}

/// Answers [`GetLastMessageId`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetLastMessageIdResponse {
    #[prost(message, required, tag = 1)]
    pub last_message_id: MessageId,
    #[prost(uint64, required, tag = 2)]
    pub request_id: u64,
}

/// Asks for a schema of a topic; without a version for the newest.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetSchema {
    #[prost(uint64, required, tag = 1)]
    pub request_id: u64,
    #[prost(string, required, tag = 2)]
    pub topic: String,
    #[prost(bytes = "bytes", optional, tag = 3)]
    pub schema_version: Option<Bytes>,
}

/// Answers [`GetSchema`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetSchemaResponse {
    #[prost(uint64, required, tag = 1)]
    pub request_id: u64,
    #[prost(int32, optional, tag = 2)]
    pub error: Option<i32>,
    #[prost(string, optional, tag = 3)]
    pub message: Option<String>,
    #[prost(message, optional, tag = 4)]
    pub schema: Option<Schema>,
    #[prost(bytes = "bytes", optional, tag = 5)]
    pub schema_version: Option<Bytes>,
}

/// Asks for credentials anew.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AuthChallenge {
    #[prost(message, optional, tag = 2)]
    pub challenge: Option<AuthData>,
}

/// Answers [`AuthChallenge`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AuthResponse {
    #[prost(string, optional, tag = 1)]
    pub client_version: Option<String>,
    #[prost(message, optional, tag = 2)]
    pub response: Option<AuthData>,
    #[prost(int32, optional, tag = 3)]
    pub protocol_version: Option<i32>,
}

/// Registers a schema, unless the topic has it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetOrCreateSchema {
    #[prost(uint64, required, tag = 1)]
    pub request_id: u64,
    #[prost(string, required, tag = 2)]
    pub topic: String,
    #[prost(message, required, tag = 3)]
    pub schema: Schema,
}

/// Answers [`GetOrCreateSchema`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetOrCreateSchemaResponse {
    #[prost(uint64, required, tag = 1)]
    pub request_id: u64,
    #[prost(int32, optional, tag = 2)]
    pub error: Option<i32>,
    #[prost(string, optional, tag = 3)]
    pub message: Option<String>,
    #[prost(bytes = "bytes", optional, tag = 4)]
    pub schema_version: Option<Bytes>,
}

/// Sends a producer or a reader to another cluster.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TopicMigrated {
    #[prost(uint64, required, tag = 1)]
    pub resource_id: u64,
    #[prost(int32, required, tag = 2)]
    pub resource_type: i32,
    #[prost(string, optional, tag = 3)]
    pub broker_service_url: Option<String>,
    #[prost(string, optional, tag = 4)]
    pub broker_service_url_tls: Option<String>,
}

/// What either side can do.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FeatureFlags {
    #[prost(bool, optional, tag = 1)]
    pub auth_refresh: Option<bool>,
    #[prost(bool, optional, tag = 2)]
    pub broker_entry_metadata: Option<bool>,
    #[prost(bool, optional, tag = 3)]
    pub partial_producer: Option<bool>,
    #[prost(bool, optional, tag = 4)]
    pub topic_watchers: Option<bool>,
    #[prost(bool, optional, tag = 5)]
    pub partitioned_metadata_without_auto_creation: Option<bool>,
    #[prost(bool, optional, tag = 6)]
    pub repl_dedup_by_lid_and_eid: Option<bool>,
    #[prost(bool, optional, tag = 7)]
    pub topic_watcher_reconcile: Option<bool>,
}

/// Credentials.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct AuthData {
    #[prost(string, optional, tag = 1)]
    pub auth_method_name: Option<String>,
    #[prost(bytes = "bytes", optional, tag = 2)]
    pub auth_data: Option<Bytes>,
}

impl fmt::Debug for AuthData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthData").field("method", &self.auth_method_name).finish_non_exhaustive()
    }
}

/// Where a broker has stored an entry; -1 for none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct MessageId {
    #[prost(int64, required, tag = 1)]
    pub ledger_id: i64,
    #[prost(int64, required, tag = 2)]
    pub entry_id: i64,
}

impl MessageId {
    /// In a receipt: nothing was stored. To a reader: before the first entry.
    pub const NONE: Self = Self { ledger_id: -1, entry_id: -1 };
    /// To a reader: behind the last entry.
    pub const LATEST: Self = Self { ledger_id: i64::MAX, entry_id: i64::MAX };

    /// Whether it names an entry.
    pub fn is_entry(self) -> bool {
        self.ledger_id >= 0 && self.entry_id >= 0
    }
}

/// What to do with the broker that a lookup names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum LookupKind {
    Redirect = 0,
    Connect = 1,
    Failed = 2,
}

/// A broker's error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum ServerError {
    UnknownError = 0,
    MetadataError = 1,
    PersistenceError = 2,
    AuthenticationError = 3,
    AuthorizationError = 4,
    ConsumerBusy = 5,
    ServiceNotReady = 6,
    ProducerBlockedQuotaExceededError = 7,
    ProducerBlockedQuotaExceededException = 8,
    ChecksumError = 9,
    UnsupportedVersionError = 10,
    TopicNotFound = 11,
    SubscriptionNotFound = 12,
    ConsumerNotFound = 13,
    TooManyRequests = 14,
    TopicTerminatedError = 15,
    ProducerBusy = 16,
    InvalidTopicName = 17,
    IncompatibleSchema = 18,
    ConsumerAssignError = 19,
    TransactionCoordinatorNotFound = 20,
    InvalidTxnStatus = 21,
    NotAllowedError = 22,
    TransactionConflict = 23,
    TransactionNotFound = 24,
    ProducerFenced = 25,
}
