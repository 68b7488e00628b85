use std::future::ready;

use futures::FutureExt;
use georepl_cursor::Place;
use georepl_storage::fault::{Fault, FaultTransport};
use georepl_storage::{
    AppendSink, BookieId, DigestType, LedgerId, LedgerOptions, LedgerWriter, Password, QuorumSizes,
    write,
};

use super::*;
use crate::message::{MessageMetadata, compose};
use crate::pulsar::source::bookies::span::SPAN_READS;

const TOPIC: &str = "shop/eu/persistent/orders";
const ENTRIES: u64 = 60;

struct Ignore;

impl AppendSink for Ignore {
    fn confirmed(&self, _: LedgerId, _: EntryId) {}
    fn failed(&self, _: LedgerId, _: write::Error) {}
}

/// Three bookies with one open ledger of a topic.
struct Cluster {
    bookies: Arc<Bookies>,
    faults: Arc<FaultTransport>,
    ensemble: Vec<BookieId>,
    writer: LedgerWriter,
    _directory: tempfile::TempDir,
}

fn entry(number: u64) -> Bytes {
    compose(&MessageMetadata::default(), &number.to_be_bytes())
}

impl Cluster {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let storage = Storage::embedded(directory.path()).await.unwrap();
        let password = Password::from("managedLedgerPassword");
        let options = LedgerOptions {
            sizes: QuorumSizes::new(3, 3, 3).unwrap(),
            password: password.clone(),
            digest: DigestType::Crc32c,
            custom: [("pulsar/managed-ledger".into(), TOPIC.into())].into(),
        };
        let client = storage.client(ClientConfig::default());
        let writer = client.create(options, Arc::new(Ignore)).await.unwrap();
        writer.append((0..ENTRIES).map(entry)).unwrap();
        let reader = client.open(writer.id(), &password).await.unwrap();
        let ensemble = reader.metadata().last_ensemble().1.to_vec();
        let faults = Arc::new(FaultTransport::new(storage.transport().clone()));
        let bookies = Bookies {
            client: storage.client_through(faults.clone(), ClientConfig::default()).into(),
            ..Bookies::new(
                Box::new(|()| unreachable!("it has a client")),
                Box::new(|_| ready(Ok(Some(false))).boxed()),
                Rate::UNLIMITED,
            )
        };
        Self { bookies: bookies.into(), faults, ensemble, writer, _directory: directory }
    }

    /// The broker has delivered entry 4.
    fn job(&self) -> Job {
        let end = Place { ledger: self.writer.id(), entries: ENTRIES };
        let bytes = ENTRIES * entry(0).len() as u64;
        Job {
            topic: "persistent://shop/eu/orders".into(),
            managed_ledger: TOPIC.into(),
            ledgers: vec![ClosedLedger { end, bytes, is_offloaded: false }],
            proof: (Position::new(end.ledger, EntryId(4)), entry(4)),
            permits: None,
        }
    }

    async fn read(&self, job: Job) -> Result<Vec<Bytes>, String> {
        let mut entries = Vec::new();
        for batch in self.bookies.read(job).collect::<Vec<_>>().await {
            entries.extend(batch.entries.into_iter().filter_map(|it| it.1));
            if let Some(fallback) = batch.fallback {
                assert!(entries.is_empty(), "{fallback}");
                return Err(fallback.to_string());
            }
        }
        Ok(entries)
    }
}

#[tokio::test]
async fn only_the_ledger_that_the_broker_describes_is_read() {
    let cluster = Cluster::new().await;
    let refusal = async |change: fn(&mut Job)| {
        let mut job = cluster.job();
        change(&mut job);
        cluster.read(job).await.unwrap_err()
    };
    assert!(refusal(|_| ()).await.contains("does not end where"));
    // It would fail if the ledger had been fenced or recovered.
    cluster.writer.close().await.unwrap();

    assert_eq!(cluster.read(cluster.job()).await, Ok(Vec::from_iter((5..ENTRIES).map(entry))));
    assert!(refusal(|job| job.managed_ledger.push('2')).await.contains("does not belong"));
    assert!(refusal(|job| job.ledgers[0].end.entries -= 1).await.contains("does not end where"));
    assert!(refusal(|job| job.ledgers[0].bytes += 1).await.contains("does not end where"));
    assert!(refusal(|job| job.proof.1 = entry(5)).await.contains("has other bytes"));
    let unknown = |job: &mut Job| {
        (job.ledgers[0].end.ledger, job.proof.0.ledger) = (LedgerId(99), LedgerId(99));
    };
    assert!(refusal(unknown).await.contains("does not exist"));

    let mut job = cluster.job();
    let end = Place { ledger: LedgerId(99), ..job.ledgers[0].end };
    job.ledgers.push(ClosedLedger { end, ..job.ledgers[0] });
    let last = cluster.bookies.read(job).collect::<Vec<_>>().await.pop().unwrap();
    assert_eq!(last.fallback, Some(Fallback::Deleted(end.ledger)));
}

#[tokio::test]
async fn large_entries_after_small_ones_do_not_make_a_large_read() {
    let cluster = Cluster::new().await;
    let large = compose(&MessageMetadata::default(), &vec![7; 1 << 20]);
    let more = Vec::from_iter((ENTRIES..2_000).map(entry).chain(vec![large; 24]));
    cluster.writer.append(more.clone()).unwrap();
    cluster.writer.close().await.unwrap();
    let mut job = cluster.job();
    job.ledgers[0].end.entries += more.len() as u64;
    job.ledgers[0].bytes += more.iter().map(|it| it.len() as u64).sum::<u64>();

    let batches = cluster.bookies.read(job).collect::<Vec<_>>().await;
    let reads =
        batches.into_iter().map(|it| Vec::from_iter(it.entries.into_iter().filter_map(|it| it.1)));
    let reads = Vec::from_iter(reads);
    let largest = reads.iter().map(|read| read.iter().map(|it| it.len() as u64).sum::<u64>()).max();
    assert!(largest <= Some(SPAN_READS * READ_BYTES), "{largest:?}");
    assert!(reads.concat().into_iter().eq((5..ENTRIES).map(entry).chain(more)));
}

#[tokio::test]
async fn brokers_that_may_have_payload_processors_serve_everything() {
    let mut cluster = Cluster::new().await;
    cluster.writer.close().await.unwrap();
    for (response, reason) in [
        (Ok(Some(true)), "has brokerEntry"),
        (Ok(None), "only a superuser"),
        (Err("timed out"), "timed out"),
    ] {
        Arc::get_mut(&mut cluster.bookies).unwrap().has_payload_processors =
            Box::new(move |_| ready(response.map_err(String::from)).boxed());
        assert!(cluster.read(cluster.job()).await.unwrap_err().contains(reason));
    }
}

#[tokio::test]
async fn overloaded_bookies_pause_the_reads_and_unreachable_ones_end_them() {
    let cluster = Cluster::new().await;
    let Cluster { bookies, faults, ensemble, writer, .. } = &cluster;
    writer.close().await.unwrap();
    let fail = |ids: &[BookieId], error| {
        ids.iter().for_each(|id| faults.inject(id, Fault::Answer(error)));
    };
    let whole = Ok(Vec::from_iter((5..ENTRIES).map(entry)));

    fail(ensemble, BookieError::TooManyRequests);
    let heal = async {
        while bookies.health.lock().busy_until.is_none() && bookies.available().is_ok() {
            tokio::task::yield_now().await;
        }
        ensemble.iter().for_each(|id| faults.heal(id));
    };
    assert_eq!(tokio::join!(cluster.read(cluster.job()), heal).0, whole);

    fail(&ensemble[1..], BookieError::Unreachable);
    assert_eq!(cluster.read(cluster.job()).await, whole);
    assert_eq!(bookies.available(), Ok(()));

    fail(ensemble, BookieError::Unreachable);
    assert!(cluster.read(cluster.job()).await.unwrap_err().contains("TLS options"));
    assert!(matches!(bookies.available(), Err(Fallback::Unavailable(_))));
}
