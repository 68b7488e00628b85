//! The keys and values of BookKeeper's under-replication markers, locks and votes.
//!
//! The values are protobuf text:
//!
//! ```text
//! replica: "10.0.0.3:3181"
//! ctime: 1700000000000
//! ```

use bytes::{Bytes, BytesMut};

use super::FormatError;
use super::text::{Scanner, optional, quoted};
use crate::id::{BookieId, LedgerId};

pub(crate) const MARKERS: &str = "underreplication/ledgers";
pub(crate) const LOCKS: &str = "underreplication/locks";

pub(crate) fn marker_key(ledger: LedgerId) -> String {
    format!("{MARKERS}/{}", name_of(ledger))
}

pub(crate) fn lock_key(ledger: LedgerId) -> String {
    format!("{LOCKS}/{}", name_of(ledger))
}

/// The name of a ledger's marker and of its lock.
pub(crate) fn name_of(ledger: LedgerId) -> String {
    format!("ur{}", ledger.name())
}

pub(crate) fn ledger_of(name: &str) -> Option<LedgerId> {
    LedgerId::of_name(name.strip_prefix("ur")?)
}

/// An auditor's request to repair a ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marker {
    /// The bookies that lack replicas. An empty list requests a placement repair.
    pub(crate) replicas: Vec<BookieId>,
    /// When the ledger was marked, in milliseconds since 1970.
    pub(crate) ctime: Option<i64>,
}

impl Marker {
    pub(crate) fn encode(&self) -> Bytes {
        let mut text = BytesMut::new();
        for replica in &self.replicas {
            quoted(&mut text, "replica", replica.as_str().as_bytes());
        }
        optional(&mut text, "ctime", self.ctime);
        text.freeze()
    }

    pub(crate) fn decode(text: &[u8]) -> Result<Self, FormatError> {
        let (mut marker, mut rest) = (Self::default(), Scanner::new(text));
        let mut has_unknown_field = false;
        while let Some((_, name)) = rest.field()? {
            match name {
                "replica" => marker.replicas.push(rest.string()?.into()),
                "ctime" => marker.ctime = Some(rest.number("ctime")?),
                _ => {
                    rest.skip_value()?;
                    has_unknown_field = true;
                }
            }
        }
        // Arbitrary words must not pass for a placement marker.
        if has_unknown_field && marker == Self::default() {
            return Err(FormatError::Malformed("it has no known field".into()));
        }
        Ok(marker)
    }
}

/// The value of a lock or a vote.
pub(crate) fn encode_owner(name: &str) -> Bytes {
    let mut text = BytesMut::new();
    quoted(&mut text, "bookieId", name.as_bytes());
    text.freeze()
}

/// The name in a lock or a vote. Java may leave it out.
pub(crate) fn decode_owner(text: &[u8]) -> String {
    let mut rest = Scanner::new(text);
    let named = matches!(rest.field(), Ok(Some((_, "bookieId"))));
    named.then(|| rest.string().ok()).flatten().unwrap_or_else(|| "an unnamed process".into())
}

/// Whether `underreplication/LAYOUT` names the only layout that BookKeeper has ever had.
pub(crate) fn is_basic_layout(text: &[u8]) -> bool {
    let compact: Vec<_> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    compact == b"type:\"BASIC\"version:1"
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn markers_have_the_bytes_that_java_writes() {
        let stored = b"replica: \"10.0.0.3:3181\"\nreplica: \"bk-4\"\nctime: 1700000000000\n";
        let replicas = vec!["10.0.0.3:3181".into(), "bk-4".into()];
        let marker = Marker { replicas, ctime: Some(1_700_000_000_000) };
        assert_eq!(&marker.encode()[..], stored);
        assert_eq!(Marker::decode(stored), Ok(marker));
        assert_eq!(marker_key(LedgerId(12)), "underreplication/ledgers/urL0000000012");
        assert_eq!(decode_owner(&encode_owner("host-1")), "host-1");
    }

    #[test]
    fn an_empty_marker_requests_placement_and_garbage_does_not() {
        assert_eq!(Marker::decode(b""), Ok(Marker::default()));
        for garbage in [&b"two words"[..], b"\x00\x01", b"replica: \"cut"] {
            assert!(Marker::decode(garbage).is_err(), "{garbage:?}");
        }
        let newer = Marker::decode(b"replica: 'b1' priority: 3").unwrap();
        assert_eq!(newer.replicas, ["b1".into()]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_marker_or_an_error(bytes: Vec<u8>) {
            if let Ok(marker) = Marker::decode(&bytes) {
                prop_assert_eq!(Marker::decode(&marker.encode()), Ok(marker));
            }
        }
    }
}
