//! Ledgers whose entries have other digests, and ledgers whose records do not say which.

use super::*;
use crate::bookie::{DurableBookies, DurableConfig};
use crate::disk::Disk;
use crate::fault::CrashDisk;
use crate::metadata::decode;
use crate::read::Tail;

fn with(digest: DigestType) -> LedgerOptions {
    LedgerOptions { digest, ..options() }
}

/// What a reader finds from the first entry to what it knows as the last.
async fn all(reader: &LedgerReader) -> Vec<Bytes> {
    let last = reader.last_add_confirmed().expect("it has entries");
    let read = reader.read(EntryId::FIRST, last).await.expect("its copies are good");
    read.into_iter().map(|entry| entry.payload).collect()
}

#[tokio::test]
async fn ledgers_of_every_digest_are_read_tailed_and_recovered_from_bookies_on_disk() {
    let store = Arc::new(MemoryMetadataStore::new());
    let disk: Arc<dyn Disk> = Arc::new(CrashDisk::new());
    let (bookies, failed) =
        DurableBookies::open(disk, (1..=3).map(bookie), &*store, &DurableConfig::default()).await;
    assert_eq!(failed, []);
    let registry = bookies.registry();
    let config = ClientConfig { explicit_lac_interval: None, ..ClientConfig::default() };
    let client = LedgerClient::new(Arc::new(bookies), store, registry, config);
    for digest in DigestType::ALL {
        let (sink, mut told) = mpsc::unbounded_channel();
        let writer = client.create(with(digest), Arc::new(Sink(sink))).await;
        let writer = writer.expect("three bookies");
        let ledger = writer.id();
        assert_eq!(writer.metadata().digest(), Some(digest));
        // One after the other, so that each tells of the one before it.
        for (id, payload) in (0..).zip(payloads(5)) {
            writer.append([payload]).expect("an open ledger");
            while told.recv().await != Some(Told::Confirmed(id)) {}
        }
        assert_eq!(all(&writer.reader()).await, payloads(5), "{digest:?}");

        let password = options().password;
        let reader = client.open(ledger, &password).await.expect("the bookies tell the LAC");
        assert_eq!(reader.stored_lac(), Some(EntryId(3)), "{digest:?}");
        let more = reader.wait_last_add_confirmed(Some(EntryId(3)));
        let (more, _) = tokio::join!(more, async { writer.append(payloads(1)) });
        assert_eq!(more, Ok(Tail::Confirmed(EntryId(4))), "{digest:?}");
        while told.recv().await != Some(Told::Confirmed(5)) {}

        drop(writer);
        let recovered = client.recover(ledger, &password).await.expect("all bookies are up");
        let expected = [payloads(5), payloads(1)].concat();
        assert_eq!(all(&recovered).await, expected, "{digest:?}");
        let end = LedgerEnd { last_entry: Some(EntryId(5)), length: 54 };
        assert_eq!(recovered.metadata().state(), LedgerState::Closed(end));
        assert_eq!(
            client.check(ledger, |_| {}).await.expect("it answers").under_replicated().count(),
            0
        );
    }
}

#[tokio::test(start_paused = true)]
async fn damage_is_noticed_by_every_digest_and_good_copies_are_read_instead() {
    for digest in DigestType::ALL {
        let cluster = Cluster::new();
        let (sink, mut told) = mpsc::unbounded_channel();
        let writer = cluster.client.create(with(digest), Arc::new(Sink(sink))).await;
        let writer = writer.expect("three bookies");
        writer.append(payloads(3)).expect("an open ledger");
        while told.recv().await != Some(Told::Confirmed(2)) {}
        writer.close().await.expect("all bookies are up");
        let (ledger, at) = (writer.id(), EntryId(1));
        // The one that is asked first for it.
        cluster.bookies.corrupt_entry(&bookie_of(&writer, at), ledger, at);
        let reader = cluster.open(ledger).await.expect("a closed ledger");
        let found = all(&reader).await;
        match digest {
            // As the name says.
            DigestType::Dummy => assert_ne!(found, payloads(3)),
            _ => assert_eq!(found, payloads(3), "{digest:?}"),
        }
    }
}

/// The bookie that is first in the write set of an entry.
fn bookie_of(writer: &LedgerWriter, entry: EntryId) -> BookieId {
    let record = writer.metadata();
    let slot = record.sizes().write_set(entry).next().expect("a write set has members");
    record.ensemble_of(entry)[slot.index()].clone()
}

/// The record of an open ledger in the first format, on b1 to b3, as a store has it.
fn first_format() -> Bytes {
    Bytes::from("BookieMetadataFormatVersion\t1\n3\n3\n0\n0\tb1\tb2\tb3\n")
}

/// A ledger of BookKeeper 4.0 with three entries, whose record knows neither digest nor password.
async fn of_the_first_format(
    cluster: &Cluster,
    digest: DigestType,
    password: &Password,
) -> LedgerId {
    let ledger = LedgerId(40);
    let put = cluster.store.put(&ledger_key(ledger), first_format(), Expected::Absent).await;
    put.expect("a new ledger");
    let (digester, key) = (Digester::of(digest, password), MasterKey::of(password));
    for (id, payload) in (0..).zip(payloads(3)) {
        let lac = EntryId(id).checked_prev();
        let entry = Entry::seal(&digester, ledger, EntryId(id), lac, (id + 1) * 9, payload);
        for number in 1..=3 {
            let add = RequestBody::Add { entry: entry.clone(), key, kind: AddKind::Normal };
            cluster.ask(number, ledger, add).result.expect("a new entry");
        }
    }
    ledger
}

#[tokio::test(start_paused = true)]
async fn a_ledger_whose_record_knows_no_password_is_read_and_recovered_with_the_bookies_password() {
    for digest in DigestType::ALL {
        let cluster = Cluster::new();
        let password = Password::from("of the bookies");
        let ledger = of_the_first_format(&cluster, digest, &password).await;
        let config = ClientConfig { unrecorded_digest: digest, ..ClientConfig::default() };
        let (transport, store) = (cluster.transport.clone(), cluster.store.clone());
        let client = LedgerClient::new(transport, store, cluster.registry.clone(), config);
        let reader = client.open(ledger, &password).await.expect("all bookies are up");
        assert_eq!(all(&reader).await, payloads(2), "{digest:?}");

        // What changes something shows the bookies the key.
        let wrong = client.recover(ledger, &Password::from("wrong")).await;
        let wrong = wrong.expect_err("the bookies know better");
        assert!(matches!(wrong, recover::Error::Unauthorized { .. }), "{wrong}");
        let recovered = client.recover(ledger, &password).await.expect("all bookies are up");
        assert_eq!(all(&recovered).await, payloads(3), "{digest:?}");
        let stored = cluster.store.get(&ledger_key(ledger)).await.expect("it answers");
        let stored = decode(&stored.expect("the ledger is there").value).expect("a record");
        assert_eq!(stored.format(), crate::metadata::FormatVersion::V1);
        let end = LedgerEnd { last_entry: Some(EntryId(2)), length: 27 };
        assert_eq!(stored.state(), LedgerState::Closed(end));
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_password_and_wrong_digest_are_refused_in_the_same_way_if_the_record_does_not_say() {
    let cluster = Cluster::new();
    let password = Password::from("of the bookies");
    let ledger = of_the_first_format(&cluster, DigestType::Hmac, &password).await;
    let refused = async |digest, password: &str| {
        let config = ClientConfig { unrecorded_digest: digest, ..ClientConfig::default() };
        let (transport, store) = (cluster.transport.clone(), cluster.store.clone());
        let client = LedgerClient::new(transport, store, cluster.registry.clone(), config);
        // In memory a bookie knows the LAC without looking at digests.
        let reader = client.open(ledger, &Password::from(password)).await.expect("all are up");
        let error = reader.read(EntryId(0), EntryId(0)).await.expect_err("no copy fits");
        assert!(error.to_string().contains("digest mismatch"), "{error}");
        error.lost()
    };
    assert_eq!(refused(DigestType::Hmac, "wrong").await, Some(EntryId(0)));
    assert_eq!(refused(DigestType::Crc32, "of the bookies").await, Some(EntryId(0)));
    assert_eq!(refused(DigestType::Crc32c, "of the bookies").await, Some(EntryId(0)));
}
