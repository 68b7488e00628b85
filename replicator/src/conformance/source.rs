//! The rules of [`LogSource`].

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use georepl_cursor::{
    Entry, Kept, MarkDeleteRefused, Offset, Position, Progress, ReadId, ReadLimits, ReadOutcome,
    ReadSink, ReadStart, StartAt,
};
use tokio::sync::mpsc;

use super::harness::{
    Check, Checked, DEFAULT_TIMEOUT, Failures, UNUSUAL, checks, ensure, expect, expect_messages,
    message, messages, run,
};
use crate::message::Message;
use crate::source::{Fetched, LogSource};

/// Gives [`check_source`] access to your source. A method may panic to report a failure.
#[async_trait]
pub trait SourceFixture: Send + Sync {
    /// Opens the source of `topic`. The first call creates an empty log, with the source at its start.
    ///
    /// A later call is a restart after a crash: build a new source from what is stored, without closing the old one.
    async fn open(&self, topic: &str) -> Arc<dyn LogSource>;

    /// Durably appends each message as one entry, with all its fields. A sparse log may leave holes before a message,
    /// but not after the last one.
    async fn append(&self, topic: &str, messages: Vec<Message>);

    /// How long one check may take.
    fn timeout(&self) -> Duration {
        DEFAULT_TIMEOUT
    }
}

/// Checks a source's reads, rewinds, acknowledgements, ownership and persistence.
///
/// # Errors
/// [`Failures`] names each violated rule.
pub fn check_source(fixture: &dyn SourceFixture) -> BoxFuture<'_, Result<(), Failures>> {
    let checks = checks![|topic| Subject::open(fixture, topic);
        entries_are_read_in_order,
        origin_is_preserved,
        every_field_is_preserved,
        reads_respect_their_limits,
        entry_above_the_byte_limit_is_not_skipped,
        concurrent_reads_leave_no_gap,
        append_wakes_the_waiting_read,
        cancelled_read_takes_no_entry,
        rewind_redelivers_unacknowledged_entries,
        read_from_before_a_rewind_takes_no_entry,
        acknowledgements_only_advance,
        entries_never_change,
        progress_and_acknowledgements_survive_a_restart,
        owners_increase,
        seek_and_skip_survive_a_restart,
        backlog_is_reported,
    ];
    Box::pin(run(checks, fixture.timeout()))
}

const LIMITS: ReadLimits = ReadLimits { entries: 3, bytes: 1 << 20 };

async fn entries_are_read_in_order(mut it: Subject<'_>) -> Checked {
    it.append(0..20).await;
    let entries = it.expect_next(0..20).await?;
    let is_sorted = entries.is_sorted_by(|a, b| a.position < b.position);
    ensure(is_sorted, || "positions do not increase".into())?;
    let last = entries.last().map(|entry| entry.position);
    expect("last_position()", it.source.last_position().await?, last)
}

/// Without it, two-way replication sends each message back and forth for ever.
async fn origin_is_preserved(mut it: Subject<'_>) -> Checked {
    let mut replicated = message(0);
    replicated.origin = Some("elsewhere".into());
    it.fixture.append(&it.topic, vec![replicated]).await;
    expect_messages(&decode(&it.read(LIMITS).await?)?, 0..1, Some("elsewhere"))
}

async fn every_field_is_preserved(mut it: Subject<'_>) -> Checked {
    it.append(UNUSUAL).await;
    it.expect_next(UNUSUAL).await?;
    it.restart().await?;
    it.expect_next(UNUSUAL).await.map(drop)
}

async fn reads_respect_their_limits(mut it: Subject<'_>) -> Checked {
    it.append(0..10).await;
    let entries = it.read(ReadLimits { entries: 5, bytes: 1 }).await?;
    expect("the number of entries in a read of 1 byte", entries.len(), 1)?;
    let entries = it.read(ReadLimits { entries: 1, ..LIMITS }).await?;
    expect_messages(&decode(&entries)?, 1..2, None)
}

async fn entry_above_the_byte_limit_is_not_skipped(mut it: Subject<'_>) -> Checked {
    // A sparse log's cursor first learns how many indexes an entry takes.
    it.append(0..9).await;
    it.expect_next(0..9).await?;
    it.append(UNUSUAL).await;
    let mut next = UNUSUAL.start;
    while next < UNUSUAL.end {
        let entries = it.read(ReadLimits { entries: 20, bytes: 10_000 }).await?;
        let end = next + entries.len() as u64;
        expect_messages(&decode(&entries)?, next..end, None)?;
        next = end;
    }
    Ok(())
}

async fn concurrent_reads_leave_no_gap(mut it: Subject<'_>) -> Checked {
    it.append(0..12).await;
    // The first read may return less than it has reserved.
    for limits in [ReadLimits { bytes: 1, ..LIMITS }, LIMITS] {
        if let ReadStart::Waiting(_) = it.start(limits)? {
            break;
        }
    }
    let mut delivered = Vec::new();
    while !it.outstanding.is_empty() {
        if let (_, ReadOutcome::Entries(entries)) = it.outcome().await? {
            delivered.extend(entries);
        }
    }
    let count = delivered.len() as u64;
    expect_messages(&decode(&delivered)?, 0..count, None)?;
    it.next = it.next.plus(count);
    it.expect_next(count..12).await.map(drop)
}

async fn append_wakes_the_waiting_read(mut it: Subject<'_>) -> Checked {
    for number in 0..3 {
        it.start(LIMITS)?;
        it.append(number..number + 1).await;
        expect_messages(&decode(&it.entries(LIMITS).await?)?, number..number + 1, None)?;
    }
    Ok(())
}

async fn cancelled_read_takes_no_entry(mut it: Subject<'_>) -> Checked {
    let start = it.start(LIMITS)?;
    ensure(matches!(start, ReadStart::Waiting(_)), || "a read of an empty log must wait".into())?;
    expect("cancel_read()", it.source.cancel_read(), true)?;
    expect("the outcome", it.outcome().await?.1, ReadOutcome::Cancelled)?;
    expect("cancel_read() without a waiting read", it.source.cancel_read(), false)?;
    it.append(0..3).await;
    it.expect_next(0..3).await.map(drop)
}

async fn rewind_redelivers_unacknowledged_entries(mut it: Subject<'_>) -> Checked {
    it.append(0..9).await;
    let entries = it.expect_next(0..9).await?;
    it.source.acknowledge(entries[4].offset, None)?;
    it.rewind().await?;
    expect("the read position after a rewind", it.next, entries[4].offset)?;
    it.expect_next(4..9).await.map(drop)
}

/// Apache Pulsar lost messages in this way: a stale read moved the read position past entries that were never sent.
async fn read_from_before_a_rewind_takes_no_entry(mut it: Subject<'_>) -> Checked {
    for end in 1..=20 {
        it.start(LIMITS)?;
        // The read is either still waiting, or has just been woken.
        if end % 2 == 0 {
            it.append(end - 1..end).await;
            it.rewind().await?;
        } else {
            it.rewind().await?;
            it.append(end - 1..end).await;
        }
        it.expect_next(0..end).await?;
    }
    Ok(())
}

async fn acknowledgements_only_advance(mut it: Subject<'_>) -> Checked {
    it.append(0..6).await;
    let (entries, source) = (it.expect_next(0..6).await?, &it.source);
    source.acknowledge(entries[3].offset, Some(entries[2].position))?;
    source.acknowledge(entries[3].offset, None)?;
    let refused = source.acknowledge(entries[1].offset, None);
    let is_refused = matches!(refused, Err(MarkDeleteRefused::Backwards { .. }));
    ensure(is_refused, || format!("a backward acknowledgement returned {refused:?}"))?;
    let refused = source.acknowledge(it.next.plus(1), None);
    let is_refused = matches!(refused, Err(MarkDeleteRefused::BeyondEnd { .. }));
    ensure(is_refused, || format!("an acknowledgement past the end returned {refused:?}"))?;
    expect("acknowledged()", source.acknowledged(), entries[3].offset)?;
    let acknowledged = [2, 3].map(|index| source.is_acknowledged(entries[index].position));
    expect("is_acknowledged() around the boundary", acknowledged, [true, false])?;
    expect("the published position", source.progress().published(), Some(entries[2].position))
}

/// The replicator compares their checksums with the remote's.
async fn entries_never_change(mut it: Subject<'_>) -> Checked {
    it.append(0..4).await;
    let before = it.expect_next(0..4).await?;
    // Exposes a timestamp that is taken at each read.
    tokio::time::sleep(Duration::from_millis(5)).await;
    it.restart().await?;
    for (before, after) in before.iter().zip(it.expect_next(0..4).await?) {
        expect("a position after a restart", after.position, before.position)?;
        expect("an entry after a restart", &after.payload, &before.payload)?;
        let fetched = it.source.fetch(before.position).await?;
        expect("fetch()", fetched, Fetched::Entry(after.payload))?;
    }
    let Position { ledger, entry } = before[3].position;
    let beyond = it.source.fetch(Position::new(ledger, entry.next())).await?;
    expect("fetch() past the end", beyond, Fetched::Absent)
}

async fn progress_and_acknowledgements_survive_a_restart(mut it: Subject<'_>) -> Checked {
    it.append(0..9).await;
    let entries = it.expect_next(0..9).await?;
    let quarantined = entries[1].position;
    it.source.store(&|progress| progress.incarnation = 3).await?;
    it.source.acknowledge(entries[5].offset, Some(entries[4].position))?;
    let quarantine = |progress: &mut Progress| {
        progress.revision = 2;
        progress.kept.insert(quarantined, Kept::Quarantined);
    };
    it.source.store(&quarantine).await?;
    let mut expected = Progress { incarnation: 3, ..Progress::default() };
    expected.note_published(entries[4].position);
    quarantine(&mut expected);
    it.restart().await?;
    expect("progress()", Progress { others: [].into(), ..it.source.progress() }, expected)?;
    let fetched = it.source.fetch(quarantined).await?;
    expect("a quarantined entry", fetched, Fetched::Entry(entries[1].payload.clone()))?;
    it.expect_next(5..9).await.map(drop)
}

async fn owners_increase(mut it: Subject<'_>) -> Checked {
    let (first, second) = (it.source.acquire().await?, it.source.acquire().await?);
    expect("reacquire() by an earlier owner", it.source.reacquire(first).await?, None)?;
    let again = it.source.reacquire(second).await?.ok_or("reacquire() refused the latest owner")?;
    let restarted = it.restart().await?;
    let increase = first < second && second <= again && again < restarted;
    ensure(increase, || format!("the owners are {first}, {second}, {again}, then {restarted}"))
}

async fn seek_and_skip_survive_a_restart(mut it: Subject<'_>) -> Checked {
    it.append(0..9).await;
    let entries = it.expect_next(0..9).await?;
    it.source.acknowledge(entries[6].offset, None)?;
    let to = StartAt::Position(entries[2].position);
    it.source.seek(to, &|progress| progress.incarnation = 7).await?;
    it.restart().await?;
    expect("the incarnation after a seek", it.source.progress().incarnation, 7)?;
    it.expect_next(2..9).await?;
    it.source.skip(3).await?;
    it.restart().await?;
    it.expect_next(5..9).await?;
    it.source.skip(u64::MAX).await?;
    it.restart().await?;
    it.append(9..10).await;
    it.expect_next(9..10).await.map(drop)
}

async fn backlog_is_reported(mut it: Subject<'_>) -> Checked {
    it.append(0..5).await;
    // A source may learn of its backlog with a delay, and may count holes that it has not reached.
    let reports = async |source: &dyn LogSource, entries: Range<u64>| {
        while !entries.contains(&source.backlog())
            || (source.backlog_bytes() > 0) != (entries.start > 0)
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    reports(&*it.source, 5..u64::MAX).await;
    let timestamp = it.source.timestamp_ms(it.source.acknowledged()).await;
    ensure(timestamp.is_some(), || "the oldest entry has no timestamp".into())?;
    it.expect_next(0..5).await?;
    reports(&*it.source, 5..6).await;
    it.source.acknowledge(it.next, None)?;
    reports(&*it.source, 0..1).await;
    Ok(())
}

type Completion = (ReadId, ReadOutcome<Entry>);

/// A source, and the reads that a check has started on it.
struct Subject<'a> {
    fixture: &'a dyn SourceFixture,
    topic: String,
    source: Arc<dyn LogSource>,
    owner: u64,
    sink: Arc<Sink>,
    completions: mpsc::UnboundedReceiver<Completion>,
    outstanding: Vec<ReadId>,
    /// Where the next delivered entry must be.
    next: Offset,
}

struct Sink(mpsc::UnboundedSender<Completion>);

impl ReadSink for Sink {
    fn read_completed(&self, id: ReadId, outcome: ReadOutcome<Entry>) {
        // The check may have ended.
        let _ = self.0.send((id, outcome));
    }
}

impl<'a> Subject<'a> {
    async fn open(fixture: &'a dyn SourceFixture, topic: String) -> Checked<Self> {
        let source = fixture.open(&topic).await;
        let owner = source.acquire().await?;
        let (sender, completions) = mpsc::unbounded_channel();
        let (sink, next) = (Arc::new(Sink(sender)), source.rewind().read_position);
        Ok(Self { fixture, topic, source, owner, sink, completions, outstanding: Vec::new(), next })
    }

    /// Returns the new owner.
    async fn restart(&mut self) -> Checked<u64> {
        *self = Self::open(self.fixture, self.topic.clone()).await?;
        Ok(self.owner)
    }

    async fn append(&self, numbers: Range<u64>) {
        self.fixture.append(&self.topic, messages(numbers)).await;
    }

    fn start(&mut self, limits: ReadLimits) -> Checked<ReadStart> {
        let start = self.source.read(limits, self.sink.clone())?;
        let (ReadStart::Dispatched(id) | ReadStart::Waiting(id)) = start;
        self.outstanding.push(id);
        Ok(start)
    }

    async fn outcome(&mut self) -> Checked<Completion> {
        let (id, outcome) = self.completions.recv().await.expect("the subject owns a sender");
        let at = self.outstanding.iter().position(|read| *read == id);
        self.outstanding
            .remove(at.ok_or_else(|| format!("{id:?} completed but was not in flight"))?);
        Ok((id, outcome))
    }

    /// The entries of the only outstanding read.
    async fn entries(&mut self, limits: ReadLimits) -> Checked<Vec<Entry>> {
        let (id, entries) = match self.outcome().await? {
            (id, ReadOutcome::Entries(entries)) => (id, entries),
            (_, other) => return Err(format!("a read ended as {other:?}").into()),
        };
        let count = entries.len();
        let fits = (1..=limits.entries as usize).contains(&count);
        ensure(fits, || format!("a read of up to {} entries returned {count}", limits.entries))?;
        expect("the start of a read", id.from, self.next)?;
        for entry in &entries {
            expect("an entry's offset", entry.offset, self.next)?;
            self.next = self.next.plus(1);
        }
        Ok(entries)
    }

    async fn read(&mut self, limits: ReadLimits) -> Checked<Vec<Entry>> {
        self.start(limits)?;
        self.entries(limits).await
    }

    async fn expect_next(&mut self, numbers: Range<u64>) -> Checked<Vec<Entry>> {
        let mut all = Vec::new();
        for number in numbers.clone() {
            if number - numbers.start == all.len() as u64 {
                let left = u32::try_from(numbers.end - number)?.min(LIMITS.entries);
                let entries = self.read(ReadLimits { entries: left, ..LIMITS }).await?;
                expect_messages(&decode(&entries)?, number..number + entries.len() as u64, None)?;
                all.extend(entries);
            }
        }
        Ok(all)
    }

    async fn rewind(&mut self) -> Checked {
        let rewound = self.source.rewind();
        while !self.outstanding.is_empty() {
            let (id, _) = self.outcome().await?;
            ensure(id.generation < rewound.generation, || "a rewind kept the generation".into())?;
        }
        self.next = rewound.read_position;
        Ok(())
    }
}

fn decode(entries: &[Entry]) -> Checked<Vec<Message>> {
    let decoded = entries.iter().map(|entry| Message::decode(entry.payload.clone()));
    Ok(decoded.collect::<Result<Vec<_>, _>>()?.concat())
}
