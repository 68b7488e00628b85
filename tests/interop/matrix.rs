//! Ledgers of every digest, in both protocols, open and closed, in the hands of this project and of the Java client.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use georepl_storage::wire::{ENTRY_BYTES_MAX, Protocol};
use georepl_storage::{
    BookKeeperConfig, BookieId, ClientConfig, DigestType, EntryId, Expected, LedgerClient,
    LedgerEnd, LedgerId, LedgerOptions, LedgerReader, LedgerState, LedgerWriter, OpenError,
    QuorumSizes, Storage, Tail, decode_metadata, encode_metadata, ledger_key, write,
};
use georepl_tests::rig::{Rig, Running};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::mpsc;

use super::{
    BOTH, Sink, Told, confirmed, password, patient_bookies, patient_client, payloads, replaced,
};

/// The newest release, and the last one whose clients find no LAC above what bookies tell.
const RELEASES: [&str; 2] = ["4.18.0", "4.14.7"];

const ENTRIES: u64 = 20;
const ENTRY_BYTES: usize = 700;

/// What Java's client calls a wrong password.
const UNAUTHORIZED: i64 = -102;

/// What it calls a wrong digest.
const DIGEST_MISMATCH: i64 = -5;

/// The bytes before a payload that have the same length in all entries.
const HEADER_BYTES: usize = 32;

/// Bookies and metadata of a rig, and clients of it: ours of both protocols and two of Java, which speak either.
struct Cluster {
    v2: (Storage, LedgerClient),
    v3: (Storage, LedgerClient),
    java: Mutex<Running>,
    java_writer: Mutex<Running>,
    /// Dropped last, or Java clients that are still closing would complain of its end.
    rig: Rig,
}

impl Cluster {
    async fn up(release: &str, bookies: &str) -> Self {
        Self::of(Rig::up(&["--version", release, "--no-autorecovery", "--bookies", bookies])).await
    }

    async fn of(rig: Rig) -> Self {
        let client = async |protocol| {
            let bookies = patient_bookies(protocol);
            let config = BookKeeperConfig { bookies, ..BookKeeperConfig::new(rig.uri()) };
            let storage = Storage::bookkeeper(config).await.expect("the cluster is there");
            let client = storage.client(patient_client());
            (storage, client)
        };
        let (v2, v3) = (client(Protocol::V2).await, client(Protocol::V3).await);
        let (java, java_writer) = (Mutex::new(rig.serve()), Mutex::new(rig.serve()));
        Self { rig, v2, v3, java, java_writer }
    }

    const fn client(&self, protocol: Protocol) -> &LedgerClient {
        match protocol {
            Protocol::V2 => &self.v2.1,
            Protocol::V3 => &self.v3.1,
        }
    }

    const fn storage(&self, protocol: Protocol) -> &Storage {
        match protocol {
            Protocol::V2 => &self.v2.0,
            Protocol::V3 => &self.v3.0,
        }
    }

    async fn create(&self, case: Case) -> (LedgerWriter, mpsc::UnboundedReceiver<Told>) {
        let (sink, told) = mpsc::unbounded_channel();
        let options = LedgerOptions {
            sizes: QuorumSizes::new(3, 3, 2).expect("valid sizes"),
            password: password(),
            digest: case.digest,
            custom: BTreeMap::new(),
        };
        let writer = self.client(case.protocol).create(options, Arc::new(Sink(sink))).await;
        (writer.expect("enough bookies"), told)
    }

    /// A ledger of ours with these entries, all confirmed, one after the other: each tells of the one before it.
    async fn written(
        &self,
        case: Case,
        entries: Vec<Bytes>,
    ) -> (LedgerWriter, mpsc::UnboundedReceiver<Told>) {
        let (writer, mut told) = self.create(case).await;
        for (id, entry) in (0..).zip(entries) {
            writer.append([entry]).expect("it is open");
            confirmed(&mut told, id).await;
        }
        (writer, told)
    }

    /// What the Java client answers, in the protocol of the case. It finds out the digest by itself.
    fn java(&self, case: Case, command: &[&str]) -> Value {
        self.java.lock().ask(&case.command(&[command, &["--password", "secret"]].concat()))
    }

    /// A ledger that the Java client has written and closed.
    fn written_by_java(&self, case: Case, options: &[&str]) -> LedgerId {
        let write = ["write", "--seed", "5", "--digest", case.java_digest()];
        ledger_of(&self.java(case, &[&write[..], options].concat()))
    }

    /// A ledger that the Java client has written and keeps open.
    fn begun_by_java(&self, case: Case, options: &[&str]) -> Begun {
        let name = format!("{:?}-{:?}", case.digest, case.protocol);
        let path = |what| self.rig.path(&format!("{what}-{name}"));
        let (go, end) = (path("go"), path("end"));
        let paths = [&go, &end].map(|path| path.to_str().expect("a plain path"));
        let write = ["write", "--seed", "5", "--digest", case.java_digest(), "--no-close"];
        let stay = ["--password", "secret", "--extra-on", paths[0], "--linger-until", paths[1]];
        let mut java = self.java_writer.lock();
        java.tell(&case.command(&[&write[..], &stay, options].concat()));
        Begun { ledger: ledger_of(&java.line()), go, end }
    }

    /// Has the Java client write one more entry.
    fn more_by_java(&self, begun: &Begun) {
        std::fs::write(&begun.go, "").expect("there is room");
    }

    /// Waits until it has.
    fn written_more_by_java(&self) {
        let extra = self.java_writer.lock().line();
        assert_eq!(extra["rc"], 0, "{extra}");
    }

    /// Has the Java client let go of the ledger without closing it.
    fn left_by_java(&self, begun: &Begun) {
        std::fs::write(&begun.end, "").expect("there is room");
        let left = self.java_writer.lock().line();
        assert_eq!(left["closed"], false, "{left}");
    }
}

/// A ledger that a Java client writes, and the files that it waits for: to write one more entry, and to end.
struct Begun {
    ledger: LedgerId,
    go: PathBuf,
    end: PathBuf,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    digest: DigestType,
    protocol: Protocol,
}

impl Case {
    fn all() -> impl Iterator<Item = Self> {
        let both = |digest| BOTH.into_iter().map(move |protocol| Self { digest, protocol });
        DigestType::ALL.into_iter().flat_map(both)
    }

    /// Each digest once, in one protocol or the other.
    fn some() -> impl Iterator<Item = Self> {
        let protocols = BOTH.into_iter().cycle();
        DigestType::ALL
            .into_iter()
            .zip(protocols)
            .map(|(digest, protocol)| Self { digest, protocol })
    }

    const fn java_digest(self) -> &'static str {
        match self.digest {
            DigestType::Crc32c => "crc32c",
            DigestType::Crc32 => "crc32",
            DigestType::Hmac => "mac",
            DigestType::Dummy => "dummy",
        }
    }

    fn command<'a>(self, command: &[&'a str]) -> Vec<&'a str> {
        let protocol: &[&str] = if self.protocol == Protocol::V2 { &["--v2"] } else { &[] };
        [command, protocol].concat()
    }
}

fn ledger_of(answer: &Value) -> LedgerId {
    LedgerId(answer["ledger"].as_u64().unwrap_or_else(|| panic!("{answer}")))
}

/// All that a reader knows to be confirmed.
async fn all(reader: &LedgerReader) -> Vec<Bytes> {
    let last = reader.last_add_confirmed().expect("it has entries");
    let read = reader.read(EntryId::FIRST, last).await.expect("its copies are good");
    read.into_iter().map(|entry| entry.payload).collect()
}

async fn we_read_tail_and_recover_what_java_wrote(cluster: &Cluster, case: Case) {
    let sizes = ["--entries", "20", "--size", "700"];
    let closed = cluster.written_by_java(case, &sizes);
    for protocol in BOTH {
        let reader = cluster.client(protocol).open(closed, &password()).await;
        let reader = reader.expect("it is closed");
        assert_eq!(reader.metadata().digest(), Some(case.digest));
        assert!(all(&reader).await == payloads(5, 0..ENTRIES, ENTRY_BYTES), "{case:?}");
    }

    let begun = cluster.begun_by_java(case, &sizes);
    let ledger = begun.ledger;
    for protocol in BOTH {
        let reader = cluster.client(protocol).open(ledger, &password()).await;
        let reader = reader.expect("the bookies tell the LAC");
        // Each entry tells of the one before it.
        assert_eq!(reader.stored_lac(), Some(EntryId(ENTRIES - 2)), "{case:?} by {protocol:?}");
        assert!(all(&reader).await == payloads(5, 0..ENTRIES - 1, ENTRY_BYTES), "{case:?}");
    }
    let client = cluster.client(case.protocol);
    let reader = client.open(ledger, &password()).await.expect("the bookies tell the LAC");
    cluster.more_by_java(&begun);
    let more = reader.wait_last_add_confirmed(reader.last_add_confirmed()).await;
    assert_eq!(more, Ok(Tail::Confirmed(EntryId(ENTRIES - 1))), "{case:?}");
    cluster.written_more_by_java();
    let recovered = client.recover(ledger, &password()).await.expect("all answer");
    cluster.left_by_java(&begun);
    assert!(all(&recovered).await == payloads(5, 0..=ENTRIES, ENTRY_BYTES), "{case:?}");
    let length = (ENTRIES + 1) * ENTRY_BYTES as u64;
    let end = LedgerEnd { last_entry: Some(EntryId(ENTRIES)), length };
    assert_eq!(recovered.metadata().state(), LedgerState::Closed(end), "{case:?}");
}

async fn java_reads_checks_tails_and_recovers_what_we_wrote(cluster: &Cluster, case: Case) {
    let entries = payloads(7, 0..ENTRIES, ENTRY_BYTES);
    let (writer, _) = cluster.written(case, entries.clone()).await;
    writer.close().await.expect("all bookies are well");
    let closed = writer.id().to_string();
    let read = cluster.java(case, &["read", "--ledger", &closed, "--verify-seed", "7"]);
    assert_eq!(
        (&read["entries"], &read["wrong"]),
        (&ENTRIES.into(), &0.into()),
        "{case:?}: {read}"
    );
    assert_eq!(read["closed"], true, "{case:?}");
    // A close does not wait for third copies.
    let (client, begun) = (cluster.client(case.protocol), Instant::now());
    while client.check(writer.id(), |_| {}).await.expect("all answer").under_replicated().count()
        > 0
    {
        assert!(begun.elapsed() < super::ANSWERED_WITHIN, "{case:?}: copies are missing");
    }
    let check = cluster.java(case, &["check", "--ledger", &closed]);
    assert_eq!((&check["rc"], &check["lacking_fragments"]), (&0.into(), &0.into()), "{case:?}");

    let (writer, mut told) = cluster.written(case, entries[..10].to_vec()).await;
    let open = writer.id().to_string();
    // Each entry tells of the one before it.
    let last = (ENTRIES - 2).to_string();
    let begun =
        cluster.java(case, &["tail", "--ledger", &open, "--last", &last, "--verify-seed", "7"]);
    assert!(matches!(begun["lac"].as_u64(), Some(8 | 9)), "{case:?}: {begun}");
    for (id, entry) in (0..).zip(&entries).skip(10) {
        writer.append([entry.clone()]).expect("it is open");
        confirmed(&mut told, id).await;
    }
    let read = cluster.java.lock().line();
    assert_eq!(read["entries"], ENTRIES - 1, "{case:?}: {read}");
    assert_eq!((&read["wrong"], &read["closed"]), (&0.into(), &false.into()), "{case:?}");
    let opened = cluster.java(case, &["open-recovery", "--ledger", &open]);
    let length = ENTRIES * ENTRY_BYTES as u64;
    assert_eq!(
        (&opened["lac"], &opened["length"]),
        (&(ENTRIES - 1).into(), &length.into()),
        "{case:?}: {opened}"
    );
    writer.append(payloads(7, ENTRIES..=ENTRIES, ENTRY_BYTES)).expect("it does not know yet");
    let failed = told.recv().await.expect("open").expect_err("it is fenced");
    assert!(matches!(failed, write::Error::Fenced { .. }), "{case:?}: {failed}");
    for protocol in BOTH {
        let reader = cluster.client(protocol).open(writer.id(), &password()).await;
        assert!(all(&reader.expect("it is closed")).await == entries, "{case:?}");
    }
}

async fn shortest_and_longest_entries_are_read_by_the_others(cluster: &Cluster, case: Case) {
    let longest = ENTRY_BYTES_MAX - HEADER_BYTES - case.digest.size_bytes();
    let mixed = || [0, longest, 0, 1].into_iter().enumerate();
    let entries: Vec<_> = mixed().map(|(id, size)| super::payload(7, id as u64, size)).collect();
    let (writer, _) = cluster.written(case, entries).await;
    writer.close().await.expect("all bookies are well");
    let ledger = writer.id().to_string();
    let read = cluster.java(case, &["read", "--ledger", &ledger, "--verify-seed", "7"]);
    let bytes = longest as u64 + 1;
    assert_eq!((&read["entries"], &read["bytes"]), (&4.into(), &bytes.into()), "{case:?}: {read}");
    assert_eq!(read["wrong"], 0, "{case:?}");

    for size in [0, longest] {
        let size_text = size.to_string();
        let written = cluster.written_by_java(case, &["--entries", "2", "--size", &size_text]);
        let reader = cluster.client(case.protocol).open(written, &password()).await;
        assert!(all(&reader.expect("it is closed")).await == payloads(5, 0..2, size), "{case:?}");
    }
}

async fn empty_ledgers_are_read_and_recovered_by_the_others(cluster: &Cluster, case: Case) {
    let client = cluster.client(case.protocol);
    for options in [&["--entries", "0"][..], &["--entries", "0", "--no-close"]] {
        let ledger = cluster.written_by_java(case, options);
        let reader = client.open(ledger, &password()).await.expect("all bookies answer");
        assert_eq!(reader.last_add_confirmed(), None, "{case:?}");
        let recovered = client.recover(ledger, &password()).await.expect("all bookies answer");
        let empty = LedgerState::Closed(LedgerEnd::default());
        assert_eq!(recovered.metadata().state(), empty, "{case:?}");
    }
    let (writer, _) = cluster.create(case).await;
    let ledger = writer.id().to_string();
    let opened = cluster.java(case, &["open-recovery", "--ledger", &ledger]);
    assert_eq!((&opened["lac"], &opened["length"]), (&(-1).into(), &0.into()), "{case:?}");
    let (writer, _) = cluster.create(case).await;
    writer.close().await.expect("all bookies are well");
    let ledger = writer.id().to_string();
    let read = cluster.java(case, &["read", "--ledger", &ledger]);
    assert_eq!((&read["entries"], &read["closed"]), (&0.into(), &true.into()), "{case:?}");
}

async fn wrong_password_is_refused_by_both(cluster: &Cluster, case: Case) {
    let (writer, _) = cluster.written(case, payloads(7, 0..2, 10)).await;
    writer.close().await.expect("all bookies are well");
    let ledger = writer.id();
    let refused = cluster.client(case.protocol).open(ledger, &"wrong".into()).await;
    assert_eq!(refused.map(drop), Err(OpenError::Unauthorized { ledger }));
    let ledger = ledger.to_string();
    let read = ["read", "--ledger", &ledger, "--password", "wrong"];
    let refused = cluster.java.lock().ask(&case.command(&read));
    assert_eq!(refused["code"], UNAUTHORIZED, "{case:?}: {refused}");
}

/// Both go by the record, whatever digest their user expects; Java's client refuses instead only if it is set to. Where the
/// record itself is wrong, both refuse the entries.
async fn wrong_digest_is_treated_alike_by_both(cluster: &Cluster, case: Case) {
    let entries = payloads(7, 0..2, ENTRY_BYTES);
    let (writer, _) = cluster.written(case, entries.clone()).await;
    writer.close().await.expect("all bookies are well");
    let digest =
        if case.digest == DigestType::Crc32 { DigestType::Hmac } else { DigestType::Crc32 };
    let (storage, ledger) = (cluster.storage(case.protocol), writer.id().to_string());
    let client = storage.client(ClientConfig { unrecorded_digest: digest, ..patient_client() });
    let open = async || client.open(writer.id(), &password()).await.expect("it is closed");
    let read = ["read", "--ledger", &ledger, "--digest", Case { digest, ..case }.java_digest()];
    assert!(all(&open().await).await == entries, "{case:?}");
    assert_eq!(cluster.java(case, &read)["entries"], 2, "{case:?}");
    let insisting = [&read[..], &["--conf", "enableDigestTypeAutodetection=false"]].concat();
    assert_eq!(cluster.java(case, &insisting)["code"], DIGEST_MISMATCH, "{case:?}");

    let (store, key) = (storage.store(), ledger_key(writer.id()));
    let record = store.get(&key).await.expect("it answers").expect("the ledger exists");
    let wrong =
        encode_metadata(&decode_metadata(&record.value).expect("a record").with_digest(digest));
    store
        .put(&key, wrong, Expected::Version(record.version))
        .await
        .expect("nobody else changes it");
    let refused = open().await.read(EntryId::FIRST, EntryId(1)).await.expect_err("no copy fits");
    assert!(refused.to_string().contains("digest mismatch"), "{case:?}: {refused}");
    assert_eq!(cluster.java(case, &read)["code"], DIGEST_MISMATCH, "{case:?}");
}

async fn matrix(release: &str) {
    let cluster = Cluster::up(release, "3").await;
    for case in Case::all() {
        we_read_tail_and_recover_what_java_wrote(&cluster, case).await;
        java_reads_checks_tails_and_recovers_what_we_wrote(&cluster, case).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_digest_in_every_protocol_is_read_tailed_and_recovered_by_the_others_newest_release()
{
    matrix(RELEASES[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/full servers"]
async fn every_digest_in_every_protocol_is_read_tailed_and_recovered_by_the_others_4_14_7() {
    matrix(RELEASES[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/full servers"]
async fn ledgers_at_the_bounds_are_read_by_the_others_and_wrong_passwords_and_digests_refused() {
    for release in RELEASES {
        let cluster = Cluster::up(release, "3").await;
        for case in Case::all() {
            shortest_and_longest_entries_are_read_by_the_others(&cluster, case).await;
            empty_ledgers_are_read_and_recovered_by_the_others(&cluster, case).await;
            wrong_password_is_refused_by_both(&cluster, case).await;
            wrong_digest_is_treated_alike_by_both(&cluster, case).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn java_and_we_recover_a_ledger_at_once_while_it_is_written_and_agree() {
    let cluster = Cluster::up(RELEASES[0], "3").await;
    for case in Case::some() {
        // In one batch, so that none of them tells of another, and both have much to recover.
        let (writer, mut told) = cluster.create(case).await;
        writer.append(payloads(7, 0..300, ENTRY_BYTES)).expect("it is open");
        confirmed(&mut told, 299).await;
        let (ledger, password) = (writer.id(), password());
        cluster.java(case, &["open-recovery", "--ledger", &ledger.to_string(), "--announce"]);
        let writing = async {
            let mut acknowledged = 300;
            while writer.append(payloads(7, [acknowledged], ENTRY_BYTES)).is_ok()
                && told.recv().await.expect("open").is_ok()
            {
                acknowledged += 1;
            }
            acknowledged
        };
        let recovery = cluster.client(case.protocol).recover(ledger, &password);
        let (acknowledged, ours) = tokio::join!(writing, recovery);
        let found = all(&ours.expect("all answer")).await;
        let entries = found.len() as u64;
        assert!((acknowledged..=acknowledged + 1).contains(&entries), "{case:?}: {entries}");
        assert!(found == payloads(7, 0..entries, ENTRY_BYTES), "{case:?}");
        let theirs = cluster.java.lock().line();
        assert_eq!(theirs["closed"], true, "{case:?}: {theirs}");
        assert_eq!(theirs["recorded_last"], entries - 1, "{case:?}: {theirs}");
    }
}

/// The members of the last ensemble that a reader knows.
fn members(reader: &LedgerReader) -> Vec<String> {
    reader.metadata().last_ensemble().1.iter().map(ToString::to_string).collect()
}

/// Kills the first member of a ledger's last ensemble.
fn kill_member(cluster: &Cluster, members: &[String]) {
    let lost = cluster.rig.bookies().iter().position(|id| *id == members[0]);
    let lost = (1 + lost.expect("it is one of the rig's")).to_string();
    cluster.rig.run(&["kill-bookie", &lost]);
}

#[tokio::test(flavor = "multi_thread")]
async fn ledgers_of_several_ensembles_are_read_and_recovered_by_the_others() {
    // The spare bookie comes later, so that all ledgers have the one that is killed.
    let cluster = Cluster::up(RELEASES[0], "3").await;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for case in Case::all() {
        ours.push((case, cluster.written(case, payloads(7, 0..ENTRIES, ENTRY_BYTES)).await));
        // With an ack quorum of 2 it may have its last entry confirmed, and end, before it has replaced anybody.
        let options = ["--entries", "20", "--size", "700", "--ack-quorum", "3", "--aside"];
        theirs.push((case, cluster.begun_by_java(case, &options)));
    }
    cluster.rig.run(&["add-bookie"]);
    for protocol in BOTH {
        let mut known = cluster.storage(protocol).registry().bookies();
        let all_four = known.wait_for(|bookies| bookies.len() == 4);
        let all_four = tokio::time::timeout(super::ANSWERED_WITHIN, all_four).await;
        all_four.expect("it registers").expect("the registry is there");
    }
    cluster.rig.run(&["kill-bookie", "1"]);

    for (case, (writer, mut told)) in ours {
        writer.append(payloads(7, [ENTRIES], ENTRY_BYTES)).expect("it is open");
        replaced(&writer, &cluster.rig.bookies()[0]).await;
        writer.append(payloads(7, ENTRIES + 1..2 * ENTRIES, ENTRY_BYTES)).expect("it is open");
        confirmed(&mut told, 2 * ENTRIES - 1).await;
        assert_eq!(writer.metadata().ensembles().len(), 2, "{case:?}");
        let ledger = writer.id().to_string();
        let opened = cluster.java(case, &["open-recovery", "--ledger", &ledger]);
        assert_eq!(opened["lac"], 2 * ENTRIES - 1, "{case:?}: {opened}");
        let read = cluster.java(case, &["read", "--ledger", &ledger, "--verify-seed", "7"]);
        assert_eq!(
            (&read["entries"], &read["wrong"]),
            (&(2 * ENTRIES).into(), &0.into()),
            "{case:?}: {read}"
        );
        let check = cluster.java(case, &["check", "--ledger", &ledger]);
        assert!(
            check["lacking_fragments"].as_u64() > Some(0),
            "{case:?}: that of the bookie that was killed: {check}"
        );
    }
    for (case, begun) in theirs {
        cluster.more_by_java(&begun);
        cluster.written_more_by_java();
        cluster.left_by_java(&begun);
        let recovered = cluster.client(case.protocol).recover(begun.ledger, &password()).await;
        let recovered = recovered.expect("enough answer");
        assert_eq!(recovered.metadata().ensembles().len(), 2, "{case:?}");
        assert!(all(&recovered).await == payloads(5, 0..=ENTRIES, ENTRY_BYTES), "{case:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_recovery_repairs_a_ledger_of_ours_while_it_is_written() {
    // What fails once is tried again soon, and not after five minutes; and a bookie that is lost while the Auditor starts
    // is noticed, and not a day later.
    let settings =
        ["lockReleaseOfFailedLedgerGracePeriod=3000", "auditorPeriodicBookieCheckInterval=5"];
    let options = settings.into_iter().flat_map(|setting| ["--ar-set", setting]);
    let rig = Rig::up(&["--bookies", "4"].into_iter().chain(options).collect::<Vec<_>>());
    let cluster = Cluster::of(rig).await;
    let case = Case { digest: DigestType::Crc32c, protocol: Protocol::V3 };
    let (writer, mut told) = cluster.written(case, payloads(7, 0..ENTRIES, ENTRY_BYTES)).await;
    let before = members(&writer.reader());
    kill_member(&cluster, &before);
    writer.append(payloads(7, ENTRIES..=ENTRIES, ENTRY_BYTES)).expect("it is open");
    confirmed(&mut told, ENTRIES).await;
    replaced(&writer, &before[0]).await;
    // AutoRecovery fences a ledger unless an entry of the new ensemble confirms all of the old one.
    writer.append(payloads(7, ENTRIES + 1..2 * ENTRIES, ENTRY_BYTES)).expect("it is open");
    confirmed(&mut told, 2 * ENTRIES - 1).await;

    // It finds the bookie gone when its session has ended, copies what the first fragment lacks, and changes the record
    // under the writer, which does not fence it.
    let client = cluster.client(case.protocol);
    let deadline = Instant::now() + Duration::from_secs(180);
    loop {
        let report = client.check(writer.id(), |_| {}).await.expect("the bookies answer");
        let is_lost = |id: &BookieId| id.as_str() == before[0];
        let is_named = report.fragments.iter().any(|fragment| fragment.members.iter().any(is_lost));
        if report.under_replicated().count() == 0 && !is_named {
            break;
        }
        assert!(Instant::now() < deadline, "it is not repaired: {report:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    writer.append(payloads(7, 2 * ENTRIES..3 * ENTRIES, ENTRY_BYTES)).expect("it is open");
    confirmed(&mut told, 3 * ENTRIES - 1).await;
    let length = 3 * ENTRIES * ENTRY_BYTES as u64;
    let end = LedgerEnd { last_entry: Some(EntryId(3 * ENTRIES - 1)), length };
    assert_eq!(writer.close().await, Ok(end));
    let reader = client.open(writer.id(), &password()).await.expect("it is closed");
    assert!(all(&reader).await == payloads(7, 0..3 * ENTRIES, ENTRY_BYTES));
}
