//! Sends runs of reads over a second connection in protocol v2, which alone has batch reads.
//!
//! Only entries are taken from that connection. After any error the rest of the run goes to the main
//! connection in v3, so a failure means the same with and without batch reads.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::mailbox::Mailbox;
use crate::transport::{BookieError, CompletionSink, Request, RequestBody, RequestId, Response};
use crate::wire::connection::driver::Asked;

pub(super) const ENTRIES_MAX: u32 = 500;
/// A bookie deadlocks once v2 reads hold all permits of its `maxReadsInProgressLimit`
/// (apache/bookkeeper#4827).
pub(super) const IN_FLIGHT_MAX: usize = 8;
/// Shorter runs, as at the tail of a ledger or in a striped one, are faster in v3.
const READS_MIN: usize = 8;
/// A bookie before 4.17 closes the connection at a batch read. It may be upgraded meanwhile.
const RETRY_AFTER: Duration = Duration::from_secs(300);

pub(super) struct BatchReads {
    connection: Arc<Mailbox<Asked>>,
    main: Arc<Mailbox<Asked>>,
    failed_at: Arc<Mutex<Option<Instant>>>,
}

/// The requests of one submission. On the v2 connection, a request's ID is its index.
struct Run {
    unanswered: Mutex<Vec<Option<Request>>>,
    sink: Arc<dyn CompletionSink>,
    main: Arc<Mailbox<Asked>>,
    failed_at: Arc<Mutex<Option<Instant>>>,
}

impl BatchReads {
    pub(super) fn new(connection: Arc<Mailbox<Asked>>, main: Arc<Mailbox<Asked>>) -> Self {
        Self { connection, main, failed_at: Arc::default() }
    }

    /// Takes the requests if they are mostly consecutive reads.
    pub(super) fn submit(&self, requests: &mut Vec<Request>, sink: &Arc<dyn CompletionSink>) {
        if !is_run(requests) || self.failed_at.lock().is_some_and(|at| at.elapsed() < RETRY_AFTER) {
            return;
        }
        let numbered = |(it, id): (&Request, u64)| Request { id: RequestId(id), ..it.clone() };
        let sent = requests.iter().zip(0..).map(numbered).collect();
        let run = Run {
            unanswered: Mutex::new(requests.drain(..).map(Some).collect()),
            sink: sink.clone(),
            main: self.main.clone(),
            failed_at: self.failed_at.clone(),
        };
        self.connection.push((sent, Arc::new(run)));
    }
}

impl Drop for BatchReads {
    fn drop(&mut self) {
        self.connection.close();
    }
}

fn is_run(requests: &[Request]) -> bool {
    let entry = |request: &Request| match request.body {
        RequestBody::Read { entry, fence: None } => Some(entry),
        _ => None,
    };
    let is_consecutive = |pair: &&[Request]| entry(&pair[0]).map(|it| it.next()) == entry(&pair[1]);
    let runs = || requests.len() - requests.windows(2).filter(is_consecutive).count();
    requests.len() >= READS_MIN
        && requests.iter().all(|request| entry(request).is_some())
        && requests.len() >= READS_MIN * runs()
}

impl CompletionSink for Run {
    fn complete(&self, responses: &mut Vec<Response>) {
        let (mut unanswered, mut failure) = (self.unanswered.lock(), None);
        responses.retain_mut(|response| {
            if response.result.is_err() {
                failure = Some(response.clone());
                return false;
            }
            let request = unanswered.get_mut(response.id.0 as usize).and_then(Option::take);
            request.map(|request| response.id = request.id).is_some()
        });
        if let Some(failure) = failure {
            if failure.result == Err(BookieError::Unreachable) {
                *self.failed_at.lock() = Some(Instant::now());
            }
            let rest = Vec::from_iter(unanswered.drain(..).flatten());
            if !rest.is_empty()
                && let Err((rest, _)) = self.main.try_push((rest, self.sink.clone()))
            {
                let (instance, result) = (None, Err(BookieError::Unreachable));
                let closed = Response { instance, result, ..failure };
                responses.extend(rest.iter().map(|it| Response { id: it.id, ..closed.clone() }));
            }
        }
        drop(unanswered);
        if !responses.is_empty() {
            self.sink.complete(responses);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{EntryId, LedgerId};
    use crate::transport::ResponseBody;

    fn reads(entries: impl Iterator<Item = u64>) -> Vec<Request> {
        let read = |entry| Request {
            id: RequestId(100 + entry),
            ledger: LedgerId(1),
            body: RequestBody::Read { entry: EntryId(entry), fence: None },
        };
        entries.map(read).collect()
    }

    fn take<T>(mailbox: &Mailbox<T>) -> Vec<T> {
        let mut items = Vec::new();
        mailbox.take_into(&mut items);
        items
    }

    /// Submits ten reads, of which the v2 connection answers the first and fails the second.
    fn fail_second(batches: &BatchReads, error: BookieError) -> Vec<u64> {
        let responses = Arc::new(Mailbox::<Response>::new());
        batches.submit(&mut reads(0..10), &(responses.clone() as _));
        let (_, run) = take(&batches.connection).pop().expect("it uses the v2 connection");
        let response =
            |id, result| Response { id: RequestId(id), bookie: "b".into(), instance: None, result };
        run.complete(&mut vec![response(0, Ok(ResponseBody::Added)), response(1, Err(error))]);
        run.complete(&mut vec![response(2, Ok(ResponseBody::Added))]);
        take(&responses).iter().map(|it| it.id.0).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn error_moves_the_rest_to_the_main_connection_and_a_hang_up_pauses_batch_reads() {
        let batches = BatchReads::new(Arc::default(), Arc::default());
        for error in [BookieError::NoSuchEntry, BookieError::Unreachable] {
            assert_eq!(fail_second(&batches, error), [100]);
            assert_eq!(take(&batches.main).pop().unwrap().0, reads(1..10));
        }
        let mut requests = reads(0..10);
        batches.submit(&mut requests, &(Arc::new(Mailbox::<Response>::new()) as _));
        assert_eq!(requests.len(), 10);
        tokio::time::advance(RETRY_AFTER).await;
        batches.main.close();
        assert_eq!(fail_second(&batches, BookieError::Io), Vec::from_iter(100..110));
    }

    #[test]
    fn only_long_runs_without_a_fence_are_batched() {
        assert!(is_run(&reads(0..8)));
        assert!(!is_run(&reads(0..7)) && !is_run(&reads((0..40).step_by(2))));
        assert!(!is_run(&reads((0..40).filter(|it| it % 4 != 0))), "it is striped");
        let mut fenced = reads(0..20);
        let fence = Some(crate::entry::MasterKey::of(&crate::entry::Password::default()));
        fenced[19].body = RequestBody::Read { entry: EntryId(19), fence };
        assert!(!is_run(&fenced));
    }
}
