use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;

use super::*;

const CRC32C: Digester = Digester::Crc32c;

/// What the recording's index says of one entry.
struct Recorded {
    bytes: Bytes,
    digest: DigestType,
    password: Password,
    master_key: String,
    ledger: LedgerId,
    entry: EntryId,
    lac: Option<EntryId>,
    length: u64,
    payload: Vec<u8>,
}

impl Recorded {
    fn digester(&self) -> Digester {
        Digester::of(self.digest, &self.password)
    }
}

fn recordings() -> Vec<Recorded> {
    let folder =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/bookkeeper/entries");
    let index = fs::read_to_string(folder.join("index.tsv")).expect("the index is there");
    let recorded = |line: &str| {
        let fields: Vec<_> = line.split('\t').collect();
        let number = |at: usize| fields[at].parse::<i64>().expect("a number");
        let id = |at: usize| u64::try_from(number(at)).expect("not negative");
        Recorded {
            bytes: fs::read(folder.join(fields[0])).expect("the recording is there").into(),
            digest: DigestType::named(fields[1]).expect("a digest"),
            password: Password::from(fields[2].trim_matches('-')),
            master_key: fields[3].into(),
            ledger: LedgerId(id(4)),
            entry: EntryId(id(5)),
            lac: u64::try_from(number(6)).ok().map(EntryId),
            length: id(7),
            payload: split_mix(id(9).wrapping_add(id(5)), id(8) as usize),
        }
    };
    index.lines().skip(1).map(recorded).collect()
}

fn split_mix(mut state: u64, bytes: usize) -> Vec<u8> {
    let mut payload = Vec::new();
    while payload.len() < bytes {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = state;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        payload.extend((word ^ (word >> 31)).to_le_bytes());
    }
    payload.truncate(bytes);
    payload
}

/// All kinds of digesters; the password matters to one of them.
fn digesters() -> [Digester; 4] {
    DigestType::ALL.map(|digest| Digester::of(digest, &Password::from("secret")))
}

fn with_damage(entry: &Entry, bit: usize) -> Result<Entry, EntryError> {
    let mut bytes = entry.to_bytes().to_vec();
    bytes[bit / 8] ^= 1 << (bit % 8);
    Entry::from_bytes(bytes.into())
}

#[test]
fn recorded_entries_decode_to_what_was_written() {
    let recordings = recordings();
    assert_eq!(recordings.len(), 60);
    for recorded in recordings {
        let entry = Entry::from_bytes(recorded.bytes.clone()).expect("a recorded entry");
        let entry = entry.verified(&recorded.digester(), recorded.ledger, recorded.entry);
        let entry = entry.expect("a good copy");
        assert_eq!(entry.lac(), recorded.lac);
        assert_eq!(entry.length(), recorded.length);
        assert_eq!(entry.payload(), &recorded.payload);
        assert_eq!(entry.to_bytes(), recorded.bytes);
    }
}

#[test]
fn sealed_entries_have_the_recorded_bytes() {
    for recorded in recordings() {
        let digester = recorded.digester();
        let Recorded { bytes, ledger, entry, lac, length, payload, .. } = recorded;
        let sealed = Entry::seal(&digester, ledger, entry, lac, length, payload.into());
        assert_eq!(sealed.to_bytes(), bytes);
        assert_eq!(sealed.size_bytes(), bytes.len());
        assert_eq!(sealed, Entry::from_bytes(bytes).expect("a recorded entry"));
    }
}

#[test]
fn master_keys_are_the_recorded_ones() {
    for recorded in recordings() {
        let key = MasterKey::of(&recorded.password);
        let hex: String = key.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, recorded.master_key);
    }
}

#[test]
fn every_flipped_bit_is_noticed_by_every_digest() {
    let (ledger, id) = (LedgerId(7), EntryId(3));
    for digester in digesters() {
        let payload = Bytes::from_static(b"payload");
        let good = Entry::seal(&digester, ledger, id, Some(EntryId(2)), 100, payload);
        for bit in 0..good.size_bytes() * 8 {
            let damaged = with_damage(&good, bit);
            let noticed = damaged.and_then(|entry| entry.verified(&digester, ledger, id)).is_err();
            // Without a digest the ids alone tell.
            let is_id = bit < 16 * 8;
            assert!(noticed || digester == Digester::Dummy && !is_id, "{digester:?} bit {bit}");
        }
    }
}

#[test]
fn wrong_digest_and_wrong_password_are_refused_in_the_same_way() {
    let (ledger, id) = (LedgerId(7), EntryId(3));
    let digests = DigestType::ALL.into_iter().filter(|digest| *digest != DigestType::Dummy);
    for sealed_by in digesters() {
        let payload = Bytes::from_static(b"thirty-two bytes or a few more...");
        let sealed = Entry::seal(&sealed_by, ledger, id, None, 33, payload.clone());
        let stored = Entry::from_bytes(sealed.to_bytes()).expect("a sealed entry");
        let found = stored.clone().verified(&sealed_by, ledger, id).expect("its own digest");
        assert_eq!(found.payload(), &payload);
        for digest in digests.clone() {
            for password in ["secret", "wrong"] {
                let other = Digester::of(digest, &Password::from(password));
                if other != sealed_by {
                    // Whether it came from a bookie or was sealed in this process.
                    for copy in [&stored, &sealed] {
                        let refused = copy.clone().verified(&other, ledger, id);
                        assert_eq!(refused, Err(EntryError::Digest(digest)), "{sealed_by:?}");
                    }
                }
            }
        }
    }
}

#[test]
fn entries_too_short_for_their_digest_are_refused_by_name() {
    for digester in digesters() {
        let needed = 32 + digester.digest().size_bytes();
        let sealed = Entry::seal(&digester, LedgerId(7), EntryId(3), None, 0, Bytes::new());
        assert_eq!(sealed.size_bytes(), needed);
        for bytes in 0..needed {
            let cut = Entry::from_bytes(sealed.to_bytes().slice(..bytes));
            let cut = cut.and_then(|entry| entry.verified(&digester, LedgerId(7), EntryId(3)));
            let needed = if bytes < 32 { 32 } else { needed };
            assert_eq!(cut, Err(EntryError::TooShort { needed, bytes }));
        }
    }
}

#[test]
fn an_entry_of_another_place_is_refused_by_name() {
    for digester in digesters() {
        let entry = Entry::seal(&digester, LedgerId(7), EntryId(3), None, 0, Bytes::new());
        let misplaced = Err(EntryError::Misplaced { ledger: LedgerId(7), entry: EntryId(3) });
        assert_eq!(entry.clone().verified(&digester, LedgerId(7), EntryId(4)), misplaced);
        assert_eq!(entry.verified(&digester, LedgerId(8), EntryId(3)), misplaced);
    }
}

#[test]
fn secrets_are_not_shown() {
    let password = Password::from("secret");
    let digester = Digester::of(DigestType::Hmac, &password);
    let shown = format!("{password:?} {:?} {digester:?}", MasterKey::of(&password));
    assert_eq!(shown, "Password(..) MasterKey(..) Hmac(DigestKey(..))");
}

fn hash(entry: &Entry) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    entry.hash(&mut hasher);
    hasher.finish()
}

proptest! {
    #[test]
    fn arbitrary_bytes_decode_to_the_same_bytes_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
        if let Ok(entry) = Entry::from_bytes(bytes.clone().into()) {
            prop_assert_eq!(entry.to_bytes(), bytes);
            for digester in digesters() {
                let (ledger, id) = (entry.ledger(), entry.entry());
                let _digest_is_checked_without_a_panic = entry.clone().verified(&digester, ledger, id);
            }
        }
    }

    #[test]
    fn arbitrary_damage_to_one_byte_is_noticed(
        digest in 0..3_usize,
        payload in prop::collection::vec(any::<u8>(), 0..60),
        at: prop::sample::Index,
        other in 1..=u8::MAX,
    ) {
        let digester = digesters()[digest];
        let sealed = Entry::seal(&digester, LedgerId(7), EntryId(3), Some(EntryId(2)), 90, payload.into());
        let mut bytes = sealed.to_bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= other;
        let read = Entry::from_bytes(bytes.into());
        let verified = read.and_then(|damaged| damaged.verified(&digester, LedgerId(7), EntryId(3)));
        prop_assert!(verified.is_err(), "byte {at}");
    }

    #[test]
    fn an_entry_is_a_view_of_the_bytes_it_came_in(payload in prop::collection::vec(any::<u8>(), 1..200)) {
        for digester in digesters() {
            let sealed = Entry::seal(&digester, LedgerId(7), EntryId(3), None, 0, payload.clone().into());
            let bytes = sealed.to_bytes();
            let entry = Entry::from_bytes(bytes.clone()).expect("a sealed entry");
            let entry = entry.verified(&digester, LedgerId(7), EntryId(3)).expect("a good copy");
            let begins = bytes[32 + digester.digest().size_bytes()..].as_ptr();
            prop_assert_eq!(entry.payload().as_ptr(), begins, "nothing was copied");
        }
    }

    #[test]
    fn a_sealed_entry_survives_the_way_to_a_bookie_and_back(
        ledger in 0..=i64::MAX as u64,
        entry in 0..=i64::MAX as u64,
        lac in prop::option::of(0..=i64::MAX as u64),
        length in 0..=i64::MAX as u64,
        payload in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let (ledger, entry) = (LedgerId(ledger), EntryId(entry));
        for digester in digesters() {
            let payload = Bytes::from(payload.clone());
            let sealed = Entry::seal(&digester, ledger, entry, lac.map(EntryId), length, payload.clone());
            let stored = Entry::from_bytes(sealed.to_bytes()).expect("a sealed entry");
            prop_assert_eq!(&stored, &sealed);
            prop_assert_eq!(hash(&stored), hash(&sealed));
            let back = stored.verified(&digester, ledger, entry).expect("a good copy");
            prop_assert_eq!(&back, &sealed);
            prop_assert_eq!(back.payload(), &payload);
            prop_assert_eq!((back.lac().map(EntryId::get), back.length()), (lac, length));
        }
    }

    #[test]
    fn entries_are_equal_if_their_bytes_are(
        a in prop::collection::vec(0..2_u8, 4..8),
        b in prop::collection::vec(0..2_u8, 4..8),
    ) {
        let entry = |tail: &[u8]| Entry::from_bytes([&[0; 32][..], tail].concat().into()).expect("an entry");
        let (a, b) = (entry(&a), entry(&b));
        let mut recut = b.clone();
        recut.take_for_digest(4).expect("four bytes more");
        prop_assert_eq!(a == recut, a.to_bytes() == b.to_bytes());
        prop_assert_eq!(a == b, a.to_bytes() == b.to_bytes());
    }
}

#[test]
fn crc32c_is_what_new_ledgers_have() {
    assert_eq!(Digester::default(), CRC32C);
    assert_eq!(DigestType::default(), CRC32C.digest());
}
