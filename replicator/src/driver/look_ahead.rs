//! Reads a topic for a [`Search`], while the replicator waits for the end of a transaction.

use std::future::pending;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;

use georepl_cursor::{Entry, Position, ReadEntriesError, ReadFailed, ReadLimits, ReadRefused};

use crate::limits::Limits;
use crate::machine::Input;
use crate::message::Frame;
use crate::source::{LogSource, Scan};
use crate::transactions::Search;
use crate::why::TransactionEnd;

pub(super) struct LookAhead {
    search: Search,
    /// None if the topic is closed.
    reader: Option<Arc<dyn Scan>>,
    /// Kept between turns: a read that is dropped rewinds its reader.
    read: Option<Read>,
    /// Reads in a row that have failed.
    failures: u32,
    /// The first entry that could not be looked at.
    missed: Option<Position>,
}

type Read = Pin<Box<dyn Future<Output = Result<Vec<Entry>, ReadEntriesError>> + Send>>;

impl LookAhead {
    /// The one that will tell of the first entry of `stretch`: `current`, or else a new one.
    pub(super) fn over(
        stretch: RangeInclusive<Position>,
        current: Option<Box<Self>>,
        source: &dyn LogSource,
    ) -> Box<Self> {
        let first = *stretch.start();
        current.filter(|current| current.search.covers(first)).unwrap_or_else(|| {
            let reader = source.scan(first);
            let search = Search::new(stretch);
            Box::new(Self { search, reader, read: None, failures: 0, missed: None })
        })
    }

    /// What the next read brings; never, if nothing is looked for. Cancel-safe.
    pub(super) async fn next<E>(this: Option<&mut Self>, limits: &Limits) -> Input<E> {
        let Some(this) = this else { return pending().await };
        let Some(reader) = this.reader.clone() else { return Input::CursorClosed };
        let under_way =
            this.read.get_or_insert_with(|| read(reader.clone(), this.failures, limits));
        let read = under_way.await;
        this.read = None;
        let (mut outcomes, through) = (Vec::new(), this.search.last);
        let failed = match read {
            Ok(entries) => {
                for Entry { position, payload, .. } in entries {
                    let seen = Frame::parse(payload).and_then(|frame| {
                        let facts = frame.facts()?;
                        // A damaged commit marker may read as an abort.
                        if facts.outcome().is_some() {
                            frame.verify()?;
                        }
                        this.search.see(position, &facts, &mut outcomes);
                        Ok(())
                    });
                    if seen.is_err() {
                        this.missed.get_or_insert(position);
                    }
                }
                None
            }
            Err(ReadEntriesError::Failed(ReadFailed { lost: Some(lost), .. })) => {
                this.missed.get_or_insert(lost);
                None
            }
            Err(ReadEntriesError::Closed | ReadEntriesError::Refused(ReadRefused::Closed)) => {
                return Input::CursorClosed;
            }
            Err(error) => Some(error),
        };
        this.failures = if failed.is_some() { this.failures.saturating_add(1) } else { 0 };
        let unless_missed = |end| this.missed.map_or(end, TransactionEnd::Unreadable);
        let others = match failed {
            None if !reader.is_at_end() => TransactionEnd::Sought(None),
            None => unless_missed(TransactionEnd::Awaited),
            Some(
                ReadEntriesError::Terminated
                | ReadEntriesError::Refused(ReadRefused::Terminated { .. }),
            ) => unless_missed(TransactionEnd::Never),
            Some(error) => TransactionEnd::Sought(Some(error.to_string().into())),
        };
        Input::Decided { outcomes, through, others }
    }
}

fn read(reader: Arc<dyn Scan>, failures: u32, limits: &Limits) -> Read {
    let pause = (failures > 0).then(|| limits.read_backoff.delay(failures));
    let limits = ReadLimits { entries: limits.read_entries, bytes: limits.read_bytes };
    Box::pin(async move {
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        reader.next(limits).await
    })
}
