//! From what a client asks a bookie to what is sent, and from what is received to the answer.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::frame::Outgoing;
use super::message::{
    Priority, Request as Said, RequestFrame, ResponseBody as Body, ResponseFrame,
};
use super::status::Protocol;
use super::{v2, v3};
use crate::entry::{DIGEST_BYTES_MAX, Digester, Entry};
use crate::id::{EntryId, LedgerId};
use crate::transport::{AddKind, BookieError, Request, RequestBody, ResponseBody};

/// What an answer has to name, and all that it is matched by in v2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Place {
    kind: Kind,
    ledger: LedgerId,
    entry: EntryId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Add,
    Read,
    /// No entry is named.
    Ledger,
}

/// An answer that belongs to no request of this kind and place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OtherQuestion;

impl Place {
    #[inline]
    pub(super) fn of(request: &Request) -> Self {
        match &request.body {
            RequestBody::Add { entry, .. } => Self::added(request.ledger, entry.entry()),
            RequestBody::Read { entry, .. } => Self::read(request.ledger, Some(*entry)),
            _ => Self::read(request.ledger, None),
        }
    }

    /// None if it is the answer to nothing that a ledger's client asks.
    pub(super) const fn named_by(body: &Body) -> Option<Self> {
        Some(match *body {
            Body::Add { ledger, entry } => Self::added(ledger, entry),
            Body::Read { ledger, entry, .. } => Self::read(ledger, entry),
            Body::ReadLac { ledger, .. } | Body::WriteLac { ledger } => Self::read(ledger, None),
            _ => return None,
        })
    }

    pub(super) const fn added(ledger: LedgerId, entry: EntryId) -> Self {
        Self { kind: Kind::Add, ledger, entry }
    }

    pub(super) const fn read(ledger: LedgerId, entry: Option<EntryId>) -> Self {
        match entry {
            Some(entry) => Self { kind: Kind::Read, ledger, entry },
            None => Self { kind: Kind::Ledger, ledger, entry: EntryId::FIRST },
        }
    }

    /// The first of so many neighbours, and which of them this is.
    #[inline]
    pub(super) const fn in_blocks_of(self, places: usize) -> (Self, usize) {
        let at = self.entry.get() % places as u64;
        (Self { entry: EntryId(self.entry.get() - at), ..self }, at as usize)
    }
}

/// Whether the protocol has words for a request.
pub(super) fn can_say(protocol: Protocol, body: &RequestBody) -> bool {
    protocol == Protocol::V3
        || !matches!(body, RequestBody::WaitLac { .. } | RequestBody::WriteLac { .. })
}

/// Puts a request behind what is in `out`, if [`can_say`]; `lac_wait` is how long a bookie may hold a wait for the LAC.
pub(super) fn say(
    protocol: Protocol,
    transaction: u64,
    &Request { ledger, ref body, .. }: &Request,
    lac_wait: Duration,
    out: &mut Outgoing,
) {
    // A read-only bookie takes only adds of high priority, and recovery must not queue behind writers.
    let priority = match body {
        RequestBody::Add { kind: AddKind::Recovery, .. }
        | RequestBody::Read { fence: Some(_), .. } => Priority::High,
        _ => Priority::Normal,
    };
    let request = match *body {
        RequestBody::Add { ref entry, ref key, kind } => {
            return match protocol {
                Protocol::V2 => v2::encode_add(priority, entry, key, kind, out),
                Protocol::V3 => v3::encode_add(transaction, priority, entry, key, kind, out),
            };
        }
        RequestBody::Read { entry, fence: None } if protocol == Protocol::V3 => {
            return v3::encode_read(transaction, ledger, entry, out);
        }
        RequestBody::Read { entry, fence } => Said::Read { ledger, entry, fence },
        RequestBody::ReadLac { fence: None, .. } if protocol == Protocol::V3 => {
            Said::ReadLac { ledger }
        }
        RequestBody::ReadLac { fence, .. } => Said::ReadLast { ledger, fence },
        RequestBody::WaitLac { beyond, .. } => Said::WaitLac { ledger, beyond, within: lac_wait },
        RequestBody::WriteLac { lac, key, digester } => {
            Said::WriteLac { ledger, lac, key, body: lac_body(ledger, lac, &digester) }
        }
    };
    protocol.encode_request(&RequestFrame { transaction, priority, request }, out);
}

/// The answer to a request that a message is.
///
/// # Errors
/// [`OtherQuestion`] if it is an answer to another one; nothing may be concluded from it.
#[inline]
pub(super) fn understand(
    protocol: Protocol,
    request: &Request,
    ResponseFrame { status, body, .. }: ResponseFrame,
) -> Result<Result<ResponseBody, BookieError>, OtherQuestion> {
    let named = match (&request.body, &body, status) {
        // A bookie that did not look at the request sends no body.
        (_, Body::None, Err(BookieError::Unauthorized)) => {
            return Ok(Err(BookieError::NotAuthenticated));
        }
        (_, Body::None, Err(refused)) => return Ok(Err(refused)),
        // A wait for the LAC of an entry that came is answered with that entry.
        (RequestBody::WaitLac { .. }, Body::Read { ledger, .. }, _) => {
            Some(Place::read(*ledger, None))
        }
        _ => Place::named_by(&body),
    };
    if named != Some(Place::of(request)) {
        return Err(OtherQuestion);
    }
    let ledger = request.ledger;
    Ok(match (&request.body, body) {
        (RequestBody::Add { .. }, Body::Add { .. }) => status.map(|()| ResponseBody::Added),
        (RequestBody::WriteLac { .. }, Body::WriteLac { .. }) => {
            status.map(|()| ResponseBody::LacWritten)
        }
        (RequestBody::Read { .. }, Body::Read { bytes, .. }) => {
            status.and_then(|()| stored(bytes).map(ResponseBody::Entry))
        }
        (RequestBody::WaitLac { .. }, Body::Read { lac, .. }) => known_lac(status, || Ok(lac)),
        (RequestBody::ReadLac { fence, digester }, Body::Read { bytes, lac, .. })
            if fence.is_some() || protocol == Protocol::V2 =>
        {
            known_lac(status, || Ok(last_lac(ledger, bytes, digester)?.max(lac)))
        }
        (RequestBody::ReadLac { fence: None, digester }, Body::ReadLac { explicit, last, .. }) => {
            known_lac(status, || {
                let explicit = explicit.map(|body| written_lac(ledger, &body, digester));
                let last = last.map(|entry| last_lac(ledger, Some(entry), digester));
                Ok(explicit.transpose()?.max(last.transpose()?.flatten()))
            })
        }
        _ => return Err(OtherQuestion),
    })
}

/// The answer to a question for the LAC. A bookie without an entry of the ledger says "no such entry", which is to know
/// of none that is confirmed.
fn known_lac(
    status: Result<(), BookieError>,
    lac: impl FnOnce() -> Result<Option<EntryId>, BookieError>,
) -> Result<ResponseBody, BookieError> {
    let lac = match status {
        Ok(()) => lac()?,
        Err(BookieError::NoSuchEntry) => None,
        Err(refused) => return Err(refused),
    };
    Ok(ResponseBody::LastAddConfirmed { lac })
}

/// An entry that came as bytes. What cannot be one is a damaged copy.
#[inline(always)]
pub(super) fn stored(bytes: Option<Bytes>) -> Result<Entry, BookieError> {
    let bytes = bytes.ok_or(BookieError::Io)?;
    Entry::from_bytes(bytes).map_err(|_| BookieError::Io)
}

/// The LAC in the header of the last entry. It is believed only of an undamaged copy: a LAC that is too high would close
/// the ledger beyond what was acknowledged.
fn last_lac(
    ledger: LedgerId,
    bytes: Option<Bytes>,
    digester: &Digester,
) -> Result<Option<EntryId>, BookieError> {
    let entry = stored(bytes)?;
    let id = entry.entry();
    Ok(entry.verified(digester, ledger, id).map_err(|_| BookieError::Io)?.lac())
}

const LAC_BYTES: usize = 16;

/// Ledger and LAC, with a digest over both, as a writer sends them by themselves.
pub(super) fn lac_body(ledger: LedgerId, lac: EntryId, digester: &Digester) -> Bytes {
    let mut digest = [0; DIGEST_BYTES_MAX];
    let mut body = BytesMut::with_capacity(LAC_BYTES + digest.len());
    body.put_u64(ledger.get());
    body.put_u64(lac.get());
    let digest_bytes = digester.write(&body, &[], &mut digest);
    body.put_slice(&digest[..digest_bytes]);
    body.freeze()
}

/// The LAC that a writer sent by itself, of an undamaged copy.
fn written_lac(ledger: LedgerId, body: &[u8], digester: &Digester) -> Result<EntryId, BookieError> {
    let (said, digest) = body.split_at_checked(LAC_BYTES).ok_or(BookieError::Io)?;
    let (of_ledger, lac) = said.split_at(LAC_BYTES / 2);
    if of_ledger != ledger.get().to_be_bytes() || !digester.fits(said, &[], digest) {
        return Err(BookieError::Io);
    }
    let lac = lac.try_into().map(u64::from_be_bytes);
    Ok(EntryId(lac.expect("half of a LAC's bytes are its number")))
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;
    use crate::entry::{DigestType, MasterKey, Password};
    use crate::transport::RequestId;
    use crate::wire::Operation;

    const LEDGER: LedgerId = LedgerId(7);
    const CRC32C: Digester = Digester::Crc32c;
    const OK: Result<(), BookieError> = Ok(());

    const fn question(body: RequestBody) -> Request {
        Request { id: RequestId(0), ledger: LEDGER, body }
    }

    fn frame(operation: Operation, status: Result<(), BookieError>, body: Body) -> ResponseFrame {
        ResponseFrame { transaction: 1, operation, status, body }
    }

    fn entry(lac: u64) -> Bytes {
        Entry::seal(&CRC32C, LEDGER, EntryId(9), Some(EntryId(lac)), 3, Bytes::from_static(b"abc"))
            .to_bytes()
    }

    fn damaged(bytes: &Bytes) -> Option<Bytes> {
        let mut bytes = bytes.to_vec();
        bytes[23] ^= 1; // The lowest byte of the header's LAC.
        Some(bytes.into())
    }

    const fn lac(lac: Option<u64>) -> Result<ResponseBody, BookieError> {
        let lac = match lac {
            Some(lac) => Some(EntryId(lac)),
            None => None,
        };
        Ok(ResponseBody::LastAddConfirmed { lac })
    }

    #[test]
    fn the_lac_is_the_higher_of_the_last_entrys_and_the_written_one() {
        let asked = question(RequestBody::ReadLac { fence: None, digester: CRC32C });
        let answer = |explicit: Option<u64>, last: Option<u64>| {
            let explicit = explicit.map(|lac| lac_body(LEDGER, EntryId(lac), &CRC32C));
            let body = Body::ReadLac { ledger: LEDGER, explicit, last: last.map(entry) };
            understand(Protocol::V3, &asked, frame(Operation::ReadLac, OK, body))
        };
        assert_eq!(answer(None, None), Ok(lac(None)));
        assert_eq!(answer(Some(3), None), Ok(lac(Some(3))));
        assert_eq!(answer(Some(3), Some(8)), Ok(lac(Some(8))));
        assert_eq!(answer(Some(8), Some(3)), Ok(lac(Some(8))));
    }

    #[test]
    fn a_lac_of_a_damaged_copy_is_not_believed() {
        let asked = question(RequestBody::ReadLac { fence: None, digester: CRC32C });
        let mut explicit = lac_body(LEDGER, EntryId(1), &CRC32C).to_vec();
        explicit[15] ^= 4;
        let of_another_ledger = lac_body(LedgerId(8), EntryId(1), &CRC32C);
        for (explicit, last) in [
            (Some(explicit.into()), None),
            (Some(of_another_ledger), None),
            (Some(Bytes::from_static(b"short")), None),
            (None, damaged(&entry(3))),
            (None, Some(Bytes::from_static(b"short"))),
        ] {
            let body = Body::ReadLac { ledger: LEDGER, explicit, last };
            let answer = understand(Protocol::V3, &asked, frame(Operation::ReadLac, OK, body));
            assert_eq!(answer, Ok(Err(BookieError::Io)));
        }
        let key = MasterKey::of(&Password::default());
        let asked = question(RequestBody::ReadLac { fence: Some(key), digester: CRC32C });
        let body = Body::Read {
            ledger: LEDGER,
            entry: None,
            bytes: damaged(&entry(3)),
            lac: None,
            lac_since_ms: None,
        };
        let answer = understand(Protocol::V3, &asked, frame(Operation::Read, OK, body));
        assert_eq!(answer, Ok(Err(BookieError::Io)));
    }

    #[test]
    fn written_lacs_have_the_recorded_bytes_and_no_flipped_bit_in_them_is_believed() {
        let folder = std::path::PathBuf::from(env!("CARGO_MANIFEST_DIR"))
            .join("../tests/fixtures/bookkeeper/entries");
        let index = std::fs::read_to_string(folder.join("explicit-lacs.tsv")).expect("it is there");
        let recordings: Vec<_> = index.lines().skip(1).collect();
        assert_eq!(recordings.len(), 4);
        for recorded in recordings {
            let [file, digest, password, ledger, lac] =
                recorded.split('\t').collect::<Vec<_>>().try_into().expect("five fields");
            let digest = DigestType::named(digest).expect("a digest");
            let digester = Digester::of(digest, &Password::from(password));
            let ledger = LedgerId(ledger.parse().expect("a number"));
            let lac = EntryId(lac.parse().expect("a number"));
            let bytes = std::fs::read(folder.join(file)).expect("the recording is there");
            assert_eq!(lac_body(ledger, lac, &digester), bytes, "{file}");
            assert_eq!(written_lac(ledger, &bytes, &digester), Ok(lac), "{file}");
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                let read = written_lac(ledger, &damaged, &digester);
                // Without a digest the ledger alone tells.
                let unseen = digest == DigestType::Dummy && bit >= 64;
                assert_eq!(read.is_err(), !unseen, "{file} bit {bit}");
            }
            let others = DigestType::ALL.map(|digest| Digester::of(digest, &"other".into()));
            for other in others.into_iter().filter(|other| *other != digester) {
                assert_eq!(written_lac(ledger, &bytes, &other), Err(BookieError::Io), "{file}");
            }
        }
    }

    #[test]
    fn the_lac_of_the_last_entry_is_told_with_every_digest() {
        for digest in DigestType::ALL {
            let digester = Digester::of(digest, &Password::from("secret"));
            let last =
                Entry::seal(&digester, LEDGER, EntryId(9), Some(EntryId(8)), 0, Bytes::new());
            let asked = question(RequestBody::ReadLac { fence: None, digester });
            let told = |last| {
                let body = Body::ReadLac { ledger: LEDGER, explicit: None, last: Some(last) };
                understand(Protocol::V3, &asked, frame(Operation::ReadLac, OK, body))
            };
            assert_eq!(told(last.to_bytes()), Ok(lac(Some(8))), "{digest:?}");
            if digest != DigestType::Dummy {
                let damaged = damaged(&last.to_bytes()).expect("it has bytes");
                assert_eq!(told(damaged), Ok(Err(BookieError::Io)), "{digest:?}");
            }
        }
    }

    #[test]
    fn a_bookie_without_entries_knows_of_no_lac() {
        let asked = question(RequestBody::ReadLac { fence: None, digester: CRC32C });
        let body = Body::ReadLac { ledger: LEDGER, explicit: None, last: None };
        let none = frame(Operation::ReadLac, Err(BookieError::NoSuchEntry), body.clone());
        assert_eq!(understand(Protocol::V3, &asked, none), Ok(lac(None)));
        let ledger = frame(Operation::ReadLac, Err(BookieError::NoSuchLedger), body);
        assert_eq!(understand(Protocol::V3, &asked, ledger), Ok(Err(BookieError::NoSuchLedger)));
    }

    #[test]
    fn an_answer_to_another_question_is_none() {
        let add = RequestBody::Add {
            entry: Entry::seal(&CRC32C, LEDGER, EntryId(4), None, 0, Bytes::new()),
            key: MasterKey::of(&Password::default()),
            kind: AddKind::Normal,
        };
        let asked = question(add);
        let added = |ledger, entry| Body::Add { ledger, entry };
        let understood = |body| understand(Protocol::V3, &asked, frame(Operation::Add, OK, body));
        assert_eq!(understood(added(LEDGER, EntryId(4))), Ok(Ok(ResponseBody::Added)));
        assert_eq!(understood(added(LEDGER, EntryId(5))), Err(OtherQuestion));
        assert_eq!(understood(added(LedgerId(8), EntryId(4))), Err(OtherQuestion));
        assert_eq!(understood(Body::WriteLac { ledger: LEDGER }), Err(OtherQuestion));
        assert_eq!(understood(Body::None), Err(OtherQuestion), "success needs its body");
        let refused = frame(Operation::Add, Err(BookieError::Unauthorized), Body::None);
        assert_eq!(
            understand(Protocol::V3, &asked, refused),
            Ok(Err(BookieError::NotAuthenticated))
        );
    }

    #[test]
    fn what_fences_or_recovers_goes_first_as_the_java_client_has_it() {
        let key = MasterKey::of(&Password::default());
        let priority = |body| {
            can_say(Protocol::V2, &body).then(|| {
                let mut out = Outgoing::default();
                say(Protocol::V2, 0, &question(body), Duration::ZERO, &mut out);
                let bytes = out.get_u32() as usize;
                v2::decode_request(out.copy_to_bytes(bytes)).expect("a request").priority
            })
        };
        let entry = Entry::seal(&CRC32C, LEDGER, EntryId(4), None, 0, Bytes::new());
        let add = |kind| RequestBody::Add { entry: entry.clone(), key, kind };
        let read = |fence| RequestBody::Read { entry: EntryId(4), fence };
        for (body, expected) in [
            (add(AddKind::Normal), Priority::Normal),
            (add(AddKind::Recovery), Priority::High),
            (read(None), Priority::Normal),
            (read(Some(key)), Priority::High),
            (RequestBody::ReadLac { fence: Some(key), digester: CRC32C }, Priority::Normal),
        ] {
            assert_eq!(priority(body.clone()), Some(expected), "{body:?}");
        }
        assert_eq!(
            priority(RequestBody::WaitLac { beyond: None, digester: CRC32C }),
            None,
            "not in v2"
        );
    }
}
