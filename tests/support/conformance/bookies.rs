//! What a bookie answers, whichever transport leads to it.
//!
//! What only bookies of this project promise, such as the order within a batch, is asked in
//! `storage/src/bookie/conformance.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use georepl_storage::wire::ENTRY_BYTES_MAX;
use georepl_storage::{
    AddKind, BookieError, BookieId, BookieTransport, CompletionSink, Digester, Entry, EntryId,
    LedgerId, Mailbox, MasterKey, Request, RequestBody, RequestId, Response, ResponseBody,
};

/// What a bookie says.
pub type Answer = Result<ResponseBody, BookieError>;

/// It has stored an entry.
pub const ADDED: Answer = Ok(ResponseBody::Added);

/// One bookie, asked about a ledger that nobody else in this process asks about.
pub struct Asker {
    transport: Arc<dyn BookieTransport>,
    bookie: BookieId,
    ledger: LedgerId,
}

impl Asker {
    /// Asks this bookie by this way.
    #[must_use]
    pub fn new(transport: Arc<dyn BookieTransport>, bookie: BookieId) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(7_000);
        Self { transport, bookie, ledger: LedgerId(NEXT.fetch_add(1, Ordering::Relaxed)) }
    }

    /// The same, about a ledger that is there.
    #[must_use]
    pub fn about(self, ledger: LedgerId) -> Self {
        Self { ledger, ..self }
    }

    /// The one response to a request.
    pub async fn response(&self, body: RequestBody) -> Response {
        let answers = Arc::new(Mailbox::<Response>::new());
        let (id, sink): (_, Arc<dyn CompletionSink>) = (RequestId(17), answers.clone());
        let mut batch = vec![Request { id, ledger: self.ledger, body }];
        self.transport.submit(&self.bookie, &mut batch, &sink);
        let mut responses = Vec::new();
        answers.recv_into(&mut responses).await.expect("it stays open");
        let [response] = <[Response; 1]>::try_from(responses).expect("one answer");
        assert_eq!((response.id, &response.bookie), (id, &self.bookie));
        response
    }

    /// What it says.
    pub async fn ask(&self, body: RequestBody) -> Answer {
        self.response(body).await.result
    }

    /// The request to add an entry that confirms the one before it, with the empty password.
    #[must_use]
    pub fn add(&self, id: u64, kind: AddKind) -> RequestBody {
        RequestBody::Add { entry: self.entry(id, 10), key: key(""), kind }
    }

    fn entry(&self, id: u64, bytes: usize) -> Entry {
        let (id, payload) = (EntryId(id), Bytes::from(vec![id as u8; bytes]));
        Entry::seal(&Digester::Crc32c, self.ledger, id, id.checked_prev(), 9, payload)
    }

    /// Adds entries 0, 1 and 2.
    async fn three(&self) {
        for id in 0..3 {
            assert_eq!(self.ask(self.add(id, AddKind::Normal)).await, ADDED);
        }
    }
}

/// Runs the suite on the [`Asker`] that the expression makes, together with what has to live as long.
#[macro_export]
macro_rules! bookie_conformance {
    ($make:expr) => {
        $crate::bookie_conformance! { $make =>
            shortest_and_longest_entries_are_returned_byte_for_byte
            denials_tell_ledger_and_entry_apart
            the_lac_is_what_entries_and_the_writer_have_told
            a_wait_for_the_lac_ends_when_an_entry_moves_it_past
            the_first_key_binds_the_ledger
            a_fenced_ledger_takes_only_what_a_recovery_adds
            a_read_fences_a_ledger_never_seen
            a_bookie_that_is_not_there_cannot_be_reached
        }
    };
    ($make:expr => $($name:ident)*) => {
        $(
            #[tokio::test]
            async fn $name() {
                let (_kept, bookie) = $make;
                $crate::conformance::bookies::$name(bookie).await;
            }
        )*
    };
}

/// The longest one fits into the frames of both directions.
pub async fn shortest_and_longest_entries_are_returned_byte_for_byte(bookie: Asker) {
    for (id, bytes) in (0..).zip([0, 10, ENTRY_BYTES_MAX - 36]) {
        let entry = bookie.entry(id, bytes);
        let add = RequestBody::Add { entry: entry.clone(), key: key(""), kind: AddKind::Normal };
        assert_eq!(bookie.ask(add).await, ADDED, "{bytes} bytes");
        let found = bookie.ask(read(id, None)).await;
        assert!(found == Ok(ResponseBody::Entry(entry)), "{bytes} bytes");
    }
}

/// Recoveries count both as denials.
pub async fn denials_tell_ledger_and_entry_apart(bookie: Asker) {
    assert_eq!(bookie.ask(read(0, None)).await, Err(BookieError::NoSuchLedger));
    bookie.three().await;
    assert_eq!(bookie.ask(read(50, None)).await, Err(BookieError::NoSuchEntry));
}

/// Readers of an idle ledger learn of its last entry by the latter.
pub async fn the_lac_is_what_entries_and_the_writer_have_told(bookie: Asker) {
    bookie.three().await;
    assert_eq!(bookie.ask(read_lac(None)).await, lac(Some(1)));
    let tell = RequestBody::WriteLac { lac: EntryId(2), key: key(""), digester: Digester::Crc32c };
    assert_eq!(bookie.ask(tell).await, Ok(ResponseBody::LacWritten));
    assert_eq!(bookie.ask(read_lac(None)).await, lac(Some(2)));
    assert_eq!(bookie.ask(wait(1)).await, lac(Some(2)), "it is past already");
}

/// And holds up no request behind it.
pub async fn a_wait_for_the_lac_ends_when_an_entry_moves_it_past(bookie: Asker) {
    bookie.three().await;
    let both = tokio::join!(bookie.ask(wait(1)), bookie.ask(bookie.add(3, AddKind::Normal)));
    assert_eq!(both, (lac(Some(2)), ADDED));
}

/// With another one nothing is added or fenced.
pub async fn the_first_key_binds_the_ledger(bookie: Asker) {
    bookie.three().await;
    let key = key("wrong");
    let add = RequestBody::Add { entry: bookie.entry(3, 10), key, kind: AddKind::Normal };
    for request in [add, read_lac(Some(key)), read(1, Some(key))] {
        assert_eq!(bookie.ask(request).await, Err(BookieError::Unauthorized));
    }
    assert_eq!(bookie.ask(bookie.add(3, AddKind::Normal)).await, ADDED, "it was not fenced");
}

/// The fence is answered with the LAC.
pub async fn a_fenced_ledger_takes_only_what_a_recovery_adds(bookie: Asker) {
    bookie.three().await;
    assert_eq!(bookie.ask(read_lac(Some(key("")))).await, lac(Some(1)));
    assert_eq!(bookie.ask(bookie.add(3, AddKind::Normal)).await, Err(BookieError::Fenced));
    assert_eq!(bookie.ask(bookie.add(3, AddKind::Recovery)).await, ADDED);
    let found = Ok(ResponseBody::Entry(bookie.entry(3, 10)));
    assert_eq!(bookie.ask(read(3, Some(key("")))).await, found);
}

/// Or the entry that it has denied could still arrive.
pub async fn a_read_fences_a_ledger_never_seen(bookie: Asker) {
    assert_eq!(bookie.ask(read(0, Some(key("")))).await, Err(BookieError::NoSuchEntry));
    assert_eq!(bookie.ask(bookie.add(0, AddKind::Normal)).await, Err(BookieError::Fenced));
}

/// Which denies nothing.
pub async fn a_bookie_that_is_not_there_cannot_be_reached(bookie: Asker) {
    let nobody = Asker { bookie: "nobody".into(), ..bookie };
    let Response { result, instance, .. } = nobody.response(read(0, None)).await;
    assert_eq!((result, instance), (Err(BookieError::Unreachable), None));
}

fn key(password: &str) -> MasterKey {
    MasterKey::of(&password.into())
}

const fn read(id: u64, fence: Option<MasterKey>) -> RequestBody {
    RequestBody::Read { entry: EntryId(id), fence }
}

/// The request for the LAC.
#[must_use]
pub const fn read_lac(fence: Option<MasterKey>) -> RequestBody {
    RequestBody::ReadLac { fence, digester: Digester::Crc32c }
}

/// The request for a LAC beyond this one.
#[must_use]
pub const fn wait(beyond: u64) -> RequestBody {
    RequestBody::WaitLac { beyond: Some(EntryId(beyond)), digester: Digester::Crc32c }
}

/// The answer to either.
pub fn lac(lac: Option<u64>) -> Answer {
    Ok(ResponseBody::LastAddConfirmed { lac: lac.map(EntryId) })
}
