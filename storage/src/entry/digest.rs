//! What shows damage to an entry, or to a LAC that is told by itself: a digest over the bytes.
//!
//! | type | bytes | digest |
//! |---|---|---|
//! | CRC32C | 4 | CRC-32 by Castagnoli's polynomial |
//! | CRC32 | 8 | CRC-32 by the polynomial of IEEE 802.3, with four zero bytes before it |
//! | HMAC | 20 | HMAC with SHA-1, keyed with SHA-1 over `mac` and the ledger's password |
//! | DUMMY | 0 | |

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha1::{Digest, Sha1};

use super::Password;

/// The longest digest, in bytes.
pub(crate) const DIGEST_BYTES_MAX: usize = 20;

/// The checksum of a ledger's entries. The ledger's metadata names the type, and it never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DigestType {
    /// CRC32C (Castagnoli), in 4 bytes. It is the default and the fastest.
    #[default]
    Crc32c,
    /// CRC32 (IEEE 802.3), in 8 bytes.
    Crc32,
    /// HMAC-SHA1 with the ledger's password, in 20 bytes. A reader that knows the password also
    /// detects forged entries.
    Hmac,
    /// No checksum. Only the transport protects the entries, and a corrupt replica counts as valid.
    Dummy,
}

impl DigestType {
    /// All types.
    pub const ALL: [Self; 4] = [Self::Crc32c, Self::Crc32, Self::Hmac, Self::Dummy];

    /// The type's name in BookKeeper's metadata.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Crc32c => "CRC32C",
            Self::Crc32 => "CRC32",
            Self::Hmac => "HMAC",
            Self::Dummy => "DUMMY",
        }
    }

    /// The type with this name in BookKeeper's metadata.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|digest| digest.name() == name)
    }

    /// The size of a digest, in bytes.
    #[must_use]
    pub const fn size_bytes(self) -> usize {
        match self {
            Self::Crc32c => 4,
            Self::Crc32 => 8,
            Self::Hmac => DIGEST_BYTES_MAX,
            Self::Dummy => 0,
        }
    }
}

/// Makes and checks the digests of one ledger. Its key is never shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Digester {
    /// [`DigestType::Crc32c`].
    #[default]
    Crc32c,
    /// [`DigestType::Crc32`].
    Crc32,
    /// [`DigestType::Hmac`].
    Hmac(DigestKey),
    /// [`DigestType::Dummy`].
    Dummy,
}

/// What the digests of a ledger with HMAC are keyed with. Never shown.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct DigestKey([u8; 20]);

impl Digester {
    /// That of a ledger with these digests and this password.
    #[must_use]
    pub fn of(digest: DigestType, password: &Password) -> Self {
        match digest {
            DigestType::Crc32c => Self::Crc32c,
            DigestType::Crc32 => Self::Crc32,
            DigestType::Hmac => Self::Hmac(DigestKey::of(password)),
            DigestType::Dummy => Self::Dummy,
        }
    }

    /// The type of its digests.
    #[must_use]
    pub const fn digest(&self) -> DigestType {
        match self {
            Self::Crc32c => DigestType::Crc32c,
            Self::Crc32 => DigestType::Crc32,
            Self::Hmac(_) => DigestType::Hmac,
            Self::Dummy => DigestType::Dummy,
        }
    }

    /// Writes the digest over `head` and, behind it, `payload` to the start of `out`. Returns its length in bytes.
    #[inline]
    pub(crate) fn write(
        &self,
        head: &[u8],
        payload: &[u8],
        out: &mut [u8; DIGEST_BYTES_MAX],
    ) -> usize {
        match self {
            Self::Crc32c => out[..4].copy_from_slice(&crc32c(head, payload).to_be_bytes()),
            Self::Crc32 => out[..8].copy_from_slice(&crc32(head, payload).to_be_bytes()),
            Self::Hmac(key) => *out = key.begin(head, payload).finalize().into_bytes().into(),
            Self::Dummy => {}
        }
        self.digest().size_bytes()
    }

    /// Whether `found` is the digest over `head` and `payload`.
    #[inline]
    pub(crate) fn fits(&self, head: &[u8], payload: &[u8], found: &[u8]) -> bool {
        match self {
            Self::Crc32c => found == crc32c(head, payload).to_be_bytes(),
            Self::Crc32 => found == crc32(head, payload).to_be_bytes(),
            // In a time that does not tell how much of it is right.
            Self::Hmac(key) => key.begin(head, payload).verify_slice(found).is_ok(),
            Self::Dummy => found.is_empty(),
        }
    }
}

impl DigestKey {
    fn of(password: &Password) -> Self {
        Self(Sha1::new().chain_update("mac").chain_update(password.as_bytes()).finalize().into())
    }

    fn begin(&self, head: &[u8], payload: &[u8]) -> Hmac<Sha1> {
        let keyed = Hmac::new_from_slice(&self.0).expect("a key may have any length");
        keyed.chain_update(head).chain_update(payload)
    }
}

impl fmt::Debug for DigestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DigestKey(..)")
    }
}

fn crc32c(head: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(head), payload)
}

fn crc32(head: &[u8], payload: &[u8]) -> u64 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(head);
    crc.update(payload);
    crc.finalize().into()
}
