//! The bytes of an entry as bookies store them.
//!
//! | bytes | field |
//! |---|---|
//! | 8 | ledger id |
//! | 8 | entry id |
//! | 8 | LAC when the entry was first sent, -1 if there was none |
//! | 8 | length: payload bytes of the ledger up to and including this entry |
//! | 0 to 20 | digest over the 32 bytes above and the payload; the ledger's record tells which |
//! | … | payload |
//!
//! All integers are big-endian and signed. This is Apache BookKeeper's layout.

mod digest;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::mem;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sha1::{Digest, Sha1};

use crate::id::{EntryId, LedgerId};

pub(crate) use self::digest::DIGEST_BYTES_MAX;
pub use self::digest::{DigestKey, DigestType, Digester};

const HEADER_BYTES: usize = 32;
/// The header and the digests of every type but HMAC. With room for the longest, an entry would no longer be moved by a
/// few instructions, and it is moved often.
const HEAD_BYTES_MAX: usize = HEADER_BYTES + 8;

/// One entry: header, digest and payload. A clone shares the payload.
///
/// Bytes do not tell how long the digest is, so that bookies, who need not know it, keep it with the payload. Entries
/// are equal if their bytes are.
#[derive(Clone)]
pub struct Entry {
    /// The header and the digest, if it was sealed here and has room.
    head: [u8; HEAD_BYTES_MAX],
    head_bytes: u8,
    /// Bytes of a digest at the start of the body, if it is told from the payload and is not in the head.
    digest_in_body: u8,
    body: Bytes,
}

/// A replica of an entry is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Hash)]
pub enum EntryError {
    /// It is shorter than an entry without a payload.
    #[error("the entry is truncated: it has {bytes} bytes and needs at least {needed}")]
    TooShort {
        /// The minimum size in bytes.
        needed: usize,
        /// The actual size.
        bytes: usize,
    },
    /// A header field has an invalid negative value.
    #[error("the entry's {field} has the invalid value {value}")]
    Negative {
        /// The name of the field.
        field: &'static str,
        /// The stored value.
        value: i64,
    },
    /// The digest does not match. The entry is corrupt, or was written with another digest type or
    /// password.
    #[error("{} digest mismatch: this replica is corrupt", .0.name())]
    Digest(DigestType),
    /// It is valid, but has another ledger ID or entry ID.
    #[error("got entry {entry} of ledger {ledger} instead of the requested entry")]
    Misplaced {
        /// The ledger it belongs to.
        ledger: LedgerId,
        /// Its entry ID.
        entry: EntryId,
    },
}

impl Entry {
    /// Builds the entry a writer sends. `length` counts the payload bytes of the ledger including this entry's;
    /// the payload is digested where it is, and copied with the digest HMAC alone.
    ///
    /// # Panics
    /// If an id or the length exceeds 2^63 - 1, the range of the format.
    #[must_use]
    pub fn seal(
        digester: &Digester,
        ledger: LedgerId,
        entry: EntryId,
        lac: Option<EntryId>,
        length: u64,
        payload: Bytes,
    ) -> Self {
        let mut head = [0; HEAD_BYTES_MAX];
        let (header, room) = head.split_at_mut(HEADER_BYTES);
        let lac = lac.map_or(-1, |lac| signed(lac.get()));
        let fields = [signed(ledger.get()), signed(entry.get()), lac, signed(length)];
        for (at, field) in header.as_chunks_mut().0.iter_mut().zip(fields) {
            *at = field.to_be_bytes();
        }
        let mut digest = [0; DIGEST_BYTES_MAX];
        let digest_bytes = digester.write(header, &payload, &mut digest);
        if digest_bytes > room.len() {
            let body = Bytes::from([&digest[..digest_bytes], &payload].concat());
            return Self {
                head,
                head_bytes: HEADER_BYTES as u8,
                digest_in_body: digest_bytes as u8,
                body,
            };
        }
        room.copy_from_slice(&digest[..room.len()]);
        let head_bytes = (HEADER_BYTES + digest_bytes) as u8;
        Self { head, head_bytes, digest_in_body: 0, body: payload }
    }

    /// Takes an entry apart that came from a bookie or a file. What stands behind the header stays a slice of `bytes`,
    /// the digest and the payload: only who knows the ledger can tell them apart; see [`verified`](Self::verified).
    ///
    /// # Errors
    /// [`EntryError::TooShort`] and [`EntryError::Negative`] for bytes that cannot be an entry.
    #[inline(always)]
    pub fn from_bytes(mut bytes: Bytes) -> Result<Self, EntryError> {
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(EntryError::TooShort { needed: HEADER_BYTES, bytes: bytes.len() });
        };
        let mut head = [0; HEAD_BYTES_MAX];
        head[..HEADER_BYTES].copy_from_slice(header);
        bytes.advance(HEADER_BYTES);
        let entry = Self { head, head_bytes: HEADER_BYTES as u8, digest_in_body: 0, body: bytes };
        for (field, at, least) in
            [("ledger id", 0, 0), ("entry id", 8, 0), ("LAC", 16, -1), ("length", 24, 0)]
        {
            let value = entry.field(at);
            if value < least {
                return Err(EntryError::Negative { field, value });
            }
        }
        Ok(entry)
    }

    /// The entry in one piece, as it is stored and sent.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.size_bytes());
        bytes.put_slice(self.head());
        bytes.put_slice(&self.body);
        bytes.freeze()
    }

    /// The first of its bytes, which lie apart from [the others](Self::body).
    pub(crate) fn head(&self) -> &[u8] {
        &self.head[..usize::from(self.head_bytes)]
    }

    /// What stands behind [`head`](Self::head).
    pub(crate) const fn body(&self) -> &Bytes {
        &self.body
    }

    /// Like [`to_bytes`](Self::to_bytes), behind what is there.
    #[cfg(feature = "io")]
    pub(crate) fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self.head());
        bytes.extend_from_slice(&self.body);
    }

    /// The entry, if this is an undamaged copy of entry `entry` of ledger `ledger`, whose digests are `digester`'s. Its
    /// digest is told from its payload then.
    ///
    /// The header's LAC is not checked against the id: a copy made by a repair may carry a LAC at or above it.
    ///
    /// # Errors
    /// [`EntryError::TooShort`], [`EntryError::Digest`] and [`EntryError::Misplaced`]. Each concerns this copy only,
    /// not the entry.
    pub fn verified(
        mut self,
        digester: &Digester,
        ledger: LedgerId,
        entry: EntryId,
    ) -> Result<Self, EntryError> {
        self.verify(digester, ledger, entry)?;
        Ok(self)
    }

    /// As [`verified`](Self::verified), where it lies.
    #[inline]
    pub(crate) fn verify(
        &mut self,
        digester: &Digester,
        ledger: LedgerId,
        entry: EntryId,
    ) -> Result<(), EntryError> {
        let digest = digester.digest();
        if self.digest_bytes() != digest.size_bytes() {
            self.take_for_digest(digest.size_bytes())?;
        }
        let [found, payload] = self.digest_and_payload();
        if !digester.fits(&self.head[..HEADER_BYTES], payload, found) {
            return Err(EntryError::Digest(digest));
        }
        if (self.ledger(), self.entry()) != (ledger, entry) {
            return Err(EntryError::Misplaced { ledger: self.ledger(), entry: self.entry() });
        }
        Ok(())
    }

    /// Takes so many bytes behind the header for the digest.
    fn take_for_digest(&mut self, bytes: usize) -> Result<(), EntryError> {
        if self.digest_bytes() != 0 {
            // Sealed here with other digests than it is looked at with, which no ledger is.
            *self = Self::from_bytes(self.to_bytes())?;
        }
        if self.body.len() < bytes {
            let needed = HEADER_BYTES + bytes;
            return Err(EntryError::TooShort { needed, bytes: self.size_bytes() });
        }
        self.digest_in_body = bytes as u8;
        Ok(())
    }

    /// How long the digest is, if it is told from the payload.
    const fn digest_bytes(&self) -> usize {
        self.head_bytes as usize - HEADER_BYTES + self.digest_in_body as usize
    }

    /// The ledger named in the header.
    #[must_use]
    pub fn ledger(&self) -> LedgerId {
        LedgerId(self.field(0).unsigned_abs())
    }

    /// The entry id named in the header.
    #[must_use]
    pub fn entry(&self) -> EntryId {
        EntryId(self.field(8).unsigned_abs())
    }

    /// The LAC in the header: everything up to it was confirmed when the entry was first sent.
    #[must_use]
    pub fn lac(&self) -> Option<EntryId> {
        u64::try_from(self.field(16)).ok().map(EntryId)
    }

    /// Payload bytes of the ledger up to and including this entry.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.field(24).unsigned_abs()
    }

    /// The payload of an entry that was sealed here or is [`verified`](Self::verified); of any other, the digest stands
    /// before it.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.body[usize::from(self.digest_in_body)..]
    }

    /// The payload, as [`payload`](Self::payload) has it, without the rest.
    #[must_use]
    pub fn into_payload(mut self) -> Bytes {
        self.take_payload()
    }

    /// As [`into_payload`](Self::into_payload); what stays is no entry of its ledger any more.
    #[inline]
    pub(crate) fn take_payload(&mut self) -> Bytes {
        let mut body = mem::take(&mut self.body);
        body.advance(mem::take(&mut self.digest_in_body).into());
        body
    }

    /// The size of [`to_bytes`](Self::to_bytes), in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        usize::from(self.head_bytes) + self.body.len()
    }

    /// What stands behind the header, in two parts.
    fn digest_and_payload(&self) -> [&[u8]; 2] {
        let (in_body, payload) = self.body.split_at(self.digest_in_body.into());
        let in_head = &self.head()[HEADER_BYTES..];
        [if in_body.is_empty() { in_head } else { in_body }, payload]
    }

    fn field(&self, at: usize) -> i64 {
        let bytes = self.head[at..].first_chunk().expect("the fields lie within the head");
        i64::from_be_bytes(*bytes)
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        let (ours, others) = (self.digest_and_payload(), other.digest_and_payload());
        self.head[..HEADER_BYTES] == other.head[..HEADER_BYTES]
            && if ours[0].len() == others[0].len() {
                ours == others
            } else {
                ours.into_iter().flatten().eq(others.into_iter().flatten())
            }
    }
}

impl Eq for Entry {}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.head[..HEADER_BYTES].hash(state);
        // The same wherever the two are cut.
        let [digest, payload] = self.digest_and_payload();
        crc32c::crc32c_append(crc32c::crc32c(digest), payload).hash(state);
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("ledger", &self.ledger().get())
            .field("entry", &self.entry().get())
            .field("lac", &self.lac().map(EntryId::get))
            .field("length", &self.length())
            .field("payload_bytes", &self.payload().len())
            .finish()
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).expect("ids and lengths stay below 2^63")
}

/// The password of a ledger. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Password(Bytes);

impl Password {
    /// The bytes, as they are stored in the ledger's metadata.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Password {
    fn from(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl From<&str> for Password {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

/// What a client shows a bookie to write to or fence a ledger: SHA-1 over `ledger` and the password. Never shown.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct MasterKey([u8; 20]);

impl MasterKey {
    /// The key that belongs to `password`; the empty password has one as well.
    #[must_use]
    pub fn of(password: &Password) -> Self {
        Self(Sha1::new().chain_update("ledger").chain_update(password.as_bytes()).finalize().into())
    }

    /// The bytes, for the wire and the disk.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 20] {
        &self.0
    }
}

impl From<[u8; 20]> for MasterKey {
    fn from(bytes: [u8; 20]) -> Self {
        Self(bytes)
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MasterKey(..)")
    }
}

#[cfg(test)]
mod tests;
