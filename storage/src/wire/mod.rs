//! The settings for Apache BookKeeper's wire protocol.
//!
//! A connection carries length-prefixed frames in one of two protocols. Version 3 uses protobuf.
//! Version 2 is older and more compact, has no request IDs, and lacks most operations. The client
//! maps both to the same requests and responses.

#[cfg(feature = "io")]
mod auth;
#[cfg(feature = "io")]
mod bookies;
mod connection;
mod frame;
mod message;
#[cfg(feature = "io")]
mod resolve;
#[cfg(feature = "io")]
mod server;
mod status;
#[doc(hidden)]
pub mod v2;
#[doc(hidden)]
pub mod v3;
mod words;

#[cfg(feature = "io")]
pub use self::bookies::TcpConfig;
#[cfg(feature = "io")]
pub use crate::net::{TlsClient, TlsError, TlsIdentity};

pub use self::connection::{Limits, Security};

// Public for the other crates and the tests, but not in the reference.
#[cfg(feature = "io")]
#[doc(hidden)]
pub use self::auth::{AuthExchange, AuthPlugin};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use self::bookies::TcpBookies;
#[doc(hidden)]
pub use self::connection::{AuthStep, ENTRY_BYTES_MAX, Input, Lost, Machine, Output};
#[doc(hidden)]
pub use self::frame::{FRAME_BYTES_MAX, FrameError, Incoming, Outgoing};
#[doc(hidden)]
pub use self::message::{
    Added, AuthMessage, DecodeError, Durability, Found, Operation, Priority, Request, RequestFrame,
    ResponseBody, ResponseFrame,
};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use self::resolve::{BookieAddress, BookieResolver, IdsAreAddresses};
#[cfg(feature = "io")]
#[doc(hidden)]
pub use self::server::BookieServer;
pub use self::status::Protocol;
#[cfg(feature = "io")]
#[doc(hidden)]
pub use crate::net::{Stream, TlsServer};

/// The plugin name under which a bookie that wants no proof answers every proof.
#[doc(hidden)]
pub const AUTH_DISABLED: &str = "AuthDisabledPlugin";

impl Protocol {
    /// Puts a request behind what is in `out`.
    ///
    /// # Panics
    /// If the request has no form in this protocol; see [`v2::can_say`].
    #[doc(hidden)]
    pub fn encode_request(self, frame: &RequestFrame, out: &mut Outgoing) {
        match self {
            Self::V2 => v2::encode_request(frame, out),
            Self::V3 => v3::encode_request(frame, out),
        }
    }

    /// Takes a request apart.
    ///
    /// # Errors
    /// [`DecodeError`].
    #[doc(hidden)]
    pub fn decode_request(self, frame: bytes::Bytes) -> Result<RequestFrame, DecodeError> {
        match self {
            Self::V2 => v2::decode_request(frame),
            Self::V3 => v3::decode_request(frame),
        }
    }

    /// Puts an answer behind what is in `out`.
    ///
    /// # Panics
    /// If the answer is to a request that has no form in this protocol.
    #[doc(hidden)]
    pub fn encode_response(self, frame: &ResponseFrame, out: &mut Outgoing) {
        match self {
            Self::V2 => v2::encode_response(frame, out),
            Self::V3 => v3::encode_response(frame, out),
        }
    }

    /// Recognises the success of an add, if it is written as bookies write it. Then
    /// [`decode_response`](Self::decode_response) finds the same, at several times the cost.
    #[must_use]
    #[inline(always)]
    #[doc(hidden)]
    pub fn added(self, frame: &[u8]) -> Option<Added> {
        match self {
            Self::V2 => v2::added(frame),
            Self::V3 => v3::added(frame),
        }
    }

    /// As [`added`](Self::added), for the success of a read.
    #[must_use]
    #[inline(always)]
    #[doc(hidden)]
    pub fn found(self, frame: &bytes::Bytes) -> Option<Found> {
        match self {
            Self::V2 => v2::found(frame),
            Self::V3 => v3::found(frame),
        }
    }

    /// Takes an answer apart.
    ///
    /// # Errors
    /// [`DecodeError`].
    #[doc(hidden)]
    pub fn decode_response(self, frame: bytes::Bytes) -> Result<ResponseFrame, DecodeError> {
        match self {
            Self::V2 => v2::decode_response(frame),
            Self::V3 => v3::decode_response(frame),
        }
    }
}

#[cfg(test)]
mod codec_tests;
