//! Entries around the frame size limit.

use super::*;
use crate::bookie::conformance::{LEDGER, key};
use crate::{Entry, EntryId, RequestId, ResponseBody};

/// A bookie with an entry of 6 MiB, a full Pulsar chunk and a small entry.
async fn bookie(config: TcpConfig) -> (Tcp, Vec<Entry>) {
    let tcp = Tcp::new(config, None).await;
    let sink: Arc<dyn CompletionSink> = Arc::new(Mailbox::<Response>::new());
    let mut entries = Vec::new();
    for (id, bytes) in (0..).zip([6 << 20, 5_253_000, 10]) {
        let payload = vec![7; bytes].into();
        let entry = Entry::seal(&Digester::Crc32c, LEDGER, EntryId(id), None, 0, payload);
        entries.push(entry.clone());
        let body = RequestBody::Add { entry, key: key(""), kind: AddKind::Normal };
        let request = Request { id: RequestId(id), ledger: LEDGER, body };
        tcp.bookies.submit(&b1(), &mut vec![request], &sink);
    }
    (tcp, entries)
}

const fn read(entry: u64) -> RequestBody {
    RequestBody::Read { entry: EntryId(entry), fence: None }
}

#[tokio::test]
async fn oversized_entry_fails_only_its_own_read() {
    for (protocol, batch) in [(Protocol::V3, 1), (Protocol::V2, 1), (Protocol::V2, 8)] {
        let mut config = config(protocol);
        config.limits.batch_entries_max = batch;
        let (tcp, entries) = bookie(config).await;
        let mut one = One::new(tcp);
        one.send(0, LEDGER, (0..3).map(read).collect());
        let mut responses = one.answers(3).await;
        responses.sort_by_key(|(id, _)| *id);
        assert_eq!(responses[0].1.as_ref().err(), Some(&BookieError::BadRequest));
        for id in [1, 2] {
            let expected = Ok(ResponseBody::Entry(entries[id].clone()));
            assert!(responses[id].1 == expected, "entry {id}, {protocol:?}, batch {batch}");
        }
    }
}

#[tokio::test]
async fn raised_limit_admits_a_larger_entry() {
    let (mut tcp, entries) = bookie(config(Protocol::V3)).await;
    tcp.transport = tcp.transport.with_frame_bytes_max(7 << 20);
    assert!(One::new(tcp).ask(read(0)).await == Ok(ResponseBody::Entry(entries[0].clone())));
}
