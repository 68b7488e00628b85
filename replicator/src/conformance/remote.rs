//! The rules of [`RemoteProducer`].

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};
use tokio::sync::mpsc;

use super::harness::{
    Check, Checked, DEFAULT_TIMEOUT, Failures, UNUSUAL, checks, ensure, expect, expect_messages,
    message, run,
};
use crate::message::{Frame, Message, Splicer};
use crate::producer::{
    EventSink, Opening, Prepared, RemoteProducer, RemoteSession, SessionEvent, SessionEvents,
};
use crate::session::{
    Incarnation, OpenError, Outgoing, Receipt, Revision, SessionId, Source, Watermark,
};

/// Gives [`check_remote`] access to your remote. A method may panic to report a failure.
#[async_trait]
pub trait RemoteFixture: Send + Sync {
    /// Starts the remote. A later call is a restart after a crash: build a new one from what is stored, without closing the
    /// old one. The remote must create topics on demand.
    async fn open(&self) -> Arc<dyn RemoteProducer>;

    /// The durable messages of `topic`, in order. See [`Message::decode`].
    async fn stored(&self, topic: &str) -> Vec<Message>;

    /// Makes node 0 or node 1 of a cluster the leader of all topics, and returns that node's remote. A node keeps running
    /// while the other one leads. By default there is one node, and the check of a move is left out.
    async fn move_topics(&self, _node: usize) -> Option<Arc<dyn RemoteProducer>> {
        None
    }

    /// Deletes a topic as an operator would, while the remote keeps running. By default it returns false, and the check of a
    /// deletion is left out.
    async fn delete_topic(&self, _topic: &str) -> bool {
        false
    }

    /// A message that the remote cannot store, for example one above its size limit. By default there is none, and the check
    /// of a refusal is left out.
    fn unstorable(&self) -> Option<Message> {
        None
    }

    /// How long one check may take.
    fn timeout(&self) -> Duration {
        DEFAULT_TIMEOUT
    }
}

/// Checks that a remote stores each entry once and in order, across sessions and restarts.
///
/// Most rules need a watermark. A remote that does not [keep one](RemoteProducer::keeps_watermark) is checked only for
/// storing, confirming and restarting.
///
/// # Errors
/// [`Failures`] names each violated rule.
pub fn check_remote(fixture: &dyn RemoteFixture) -> BoxFuture<'_, Result<(), Failures>> {
    let subject = move |topic| async move {
        Checked::Ok(Subject { fixture, topic, remote: fixture.open().await })
    };
    Box::pin(async move {
        let mut checks = checks![subject;
            entries_are_stored_in_order,
            every_field_is_preserved,
            confirmed_entries_survive_a_restart,
        ];
        if fixture.open().await.keeps_watermark() {
            checks.extend(checks![subject;
                watermark_survives_a_restart,
                duplicates_are_not_stored,
                entry_after_a_gap_is_not_stored,
                damaged_entry_is_refused,
                new_session_fences_the_old_one,
                handshake_waits_for_appends_in_flight,
                earlier_sessions_are_refused,
                new_incarnation_stores_positions_again,
                earlier_revisions_are_refused,
                sources_are_independent,
                backlog_is_stored_in_one_session,
                unstorable_message_is_refused_alone,
                deleted_topic_has_no_watermark,
                watermark_moves_with_its_topic,
            ]);
        }
        run(checks, fixture.timeout()).await
    })
}

const WEST: &str = "west";
/// How long a fenced session may take to react. It is allowed to stay silent.
const GRACE: Duration = Duration::from_millis(500);

async fn entries_are_stored_in_order(it: Subject<'_>) -> Checked {
    let mut session = it.open(1).await?;
    expect("the watermark of a new source", session.watermark, None)?;
    for batch in [0..1, 1..7, 7..25] {
        session.submit(batch);
    }
    session.expect_receipts(0..25, Receipt::Published).await?;
    it.expect_stored(0..25).await
}

async fn every_field_is_preserved(mut it: Subject<'_>) -> Checked {
    let mut session = it.open(1).await?;
    let mut batch = Vec::from_iter(UNUSUAL.map(|number| outgoing(WEST, number)));
    batch[0].previous = None;
    session.session.submit(batch);
    session.expect_receipts(UNUSUAL, Receipt::Published).await?;
    it.restart().await;
    it.expect_stored(UNUSUAL).await
}

async fn confirmed_entries_survive_a_restart(mut it: Subject<'_>) -> Checked {
    it.open(1).await?.publish(0..5).await?;
    it.restart().await;
    it.open(2).await?.publish(5..8).await?;
    it.expect_stored(0..8).await
}

async fn watermark_survives_a_restart(mut it: Subject<'_>) -> Checked {
    it.open(1).await?.publish(0..5).await?;
    expect("the watermark", it.open(2).await?.watermark, Some(watermark(1, 4)))?;
    it.open(3).await?.publish(5..6).await?;
    it.restart().await;
    expect("the watermark after a restart", it.open(4).await?.watermark, Some(watermark(1, 5)))
}

async fn duplicates_are_not_stored(mut it: Subject<'_>) -> Checked {
    it.open(1).await?.publish(0..5).await?;
    it.restart().await;
    let mut session = it.open(2).await?;
    session.submit(2..5);
    session.expect_receipts(2..5, Receipt::Duplicate).await?;
    session.publish(5..7).await?;
    it.expect_stored(0..7).await
}

async fn entry_after_a_gap_is_not_stored(it: Subject<'_>) -> Checked {
    let mut session = it.open(1).await?;
    session.publish(0..2).await?;
    session.submit(3..4);
    session.expect_receipts(3..4, Receipt::Gap).await?;
    it.open(2).await?;
    it.expect_stored(0..2).await
}

async fn damaged_entry_is_refused(it: Subject<'_>) -> Checked {
    let mut session = it.open(1).await?;
    let mut batch: Vec<_> = (0..2).map(|number| outgoing(WEST, number)).collect();
    batch[0].entry.payload = "massage 0".into();
    session.session.submit(batch);
    let receipts = session.receipts(2).await?;
    let is_refused = matches!(receipts[..], [Receipt::Refused(..), Receipt::Gap(_)]);
    ensure(is_refused, || format!("a wrong checksum and the next entry got {receipts:?}"))?;
    it.open(2).await?;
    it.expect_stored(0..0).await
}

async fn new_session_fences_the_old_one(it: Subject<'_>) -> Checked {
    let mut old = it.open(1).await?;
    old.publish(0..2).await?;
    let _new = it.open(2).await?;
    old.submit(2..4);
    let _reaction = tokio::time::timeout(GRACE, old.receipts(2)).await;
    it.open(3).await?;
    it.expect_stored(0..2).await
}

async fn handshake_waits_for_appends_in_flight(it: Subject<'_>) -> Checked {
    let mut old = it.open(1).await?;
    old.publish(0..1).await?;
    old.submit(1..200);
    tokio::task::yield_now().await;
    let mut new = it.open(2).await?;
    let last = new.watermark.ok_or("the watermark is missing")?;
    let stored =
        (0..200).find(|number| watermark(1, *number) == last).ok_or("wrong watermark")? + 1;
    let _reaction = tokio::time::timeout(GRACE, old.receipts(199)).await;
    it.expect_stored(0..stored).await?;
    new.publish(stored..201).await?;
    it.expect_stored(0..201).await
}

async fn earlier_sessions_are_refused(mut it: Subject<'_>) -> Checked {
    it.open(5).await?;
    for _ in 0..2 {
        for owner in [4, 5] {
            let (asked, newest) = (session_id(owner), session_id(5));
            let refusal = OpenError::LaterOwner { asked, newest };
            expect("the error of an earlier session", it.open(owner).await.err(), Some(refusal))?;
        }
        it.restart().await;
    }
    Ok(())
}

async fn new_incarnation_stores_positions_again(mut it: Subject<'_>) -> Checked {
    it.open(1).await?.publish(0..4).await?;
    let opened = it.open_as(WEST, 2, 2, 0).await?.watermark;
    expect("the watermark in a new incarnation", opened, Some(watermark(1, 3)))?;
    it.restart().await;
    let refusal = it.open(3).await.err();
    let is_refused = matches!(refusal, Some(OpenError::LaterIncarnation { .. }));
    ensure(is_refused, || format!("an earlier incarnation got {refusal:?}"))?;
    it.open_as(WEST, 4, 2, 0).await?.publish(0..2).await?;
    it.restart().await;
    expect("the watermark", it.open_as(WEST, 5, 2, 0).await?.watermark, Some(watermark(2, 1)))?;
    expect_messages(&it.fixture.stored(&it.topic).await, (0..4).chain(0..2), Some(WEST))
}

async fn earlier_revisions_are_refused(mut it: Subject<'_>) -> Checked {
    it.open_as(WEST, 1, 1, 2).await?;
    it.restart().await;
    let refusal = it.open_as(WEST, 2, 1, 1).await.err();
    let is_refused = matches!(refusal, Some(OpenError::LaterRevision { .. }));
    ensure(is_refused, || format!("an earlier revision got {refusal:?}"))
}

async fn sources_are_independent(mut it: Subject<'_>) -> Checked {
    let mut west = it.open(5).await?;
    west.publish(0..3).await?;
    let mut north = it.open_as("north", 1, 1, 0).await?;
    expect("the watermark of another cluster", north.watermark, None)?;
    north.publish(0..2).await?;
    west.publish(3..4).await?;
    expect("the number of stored messages", it.fixture.stored(&it.topic).await.len(), 6)?;
    it.topic.push_str("-2");
    expect("the watermark of another topic", it.open(1).await?.watermark, None)
}

/// A log with a limit on its appends has to declare that limit, or to refuse a larger batch.
async fn backlog_is_stored_in_one_session(subject: Subject<'_>) -> Checked {
    const SMALL: u64 = 3_000;
    const ALL: u64 = SMALL + 600;
    let entry = |number| {
        let bytes = if number < SMALL { 1 } else { 4_000 };
        outgoing_as(WEST, number, &Message::new(vec![b'x'; bytes], 1))
    };
    let mut session = subject.open(1).await?;
    session.session.submit((0..ALL).map(entry).collect());
    let receipts = session.receipts(ALL as usize).await?;
    let other = receipts.iter().find(|receipt| !matches!(receipt, Receipt::Published(_)));
    expect("a receipt other than `Published`", other, None)?;
    let stored = subject.fixture.stored(&subject.topic).await.len();
    expect("the number of stored messages", stored as u64, ALL)
}

async fn unstorable_message_is_refused_alone(subject: Subject<'_>) -> Checked {
    let Some(unstorable) = subject.fixture.unstorable() else { return Ok(()) };
    let mut batch = Vec::from_iter((0..7).map(|number| outgoing(WEST, number)));
    batch[3] = outgoing_as(WEST, 3, &unstorable);
    let mut session = subject.open(1).await?;
    session.session.submit(batch);
    let receipts = session.receipts(7).await?;
    use Receipt::{Gap, Published, Refused};
    let is_refused = matches!(receipts[2..], [Published(_), Refused(..), Gap(_), ..]);
    ensure(is_refused, || {
        format!("the fourth of seven messages is unstorable, and they got {receipts:?}")
    })?;
    expect("the watermark", subject.open(2).await?.watermark, Some(watermark(1, 2)))?;
    subject.expect_stored(0..3).await
}

async fn deleted_topic_has_no_watermark(subject: Subject<'_>) -> Checked {
    let mut old = subject.open(1).await?;
    old.publish(0..3).await?;
    if !subject.fixture.delete_topic(&subject.topic).await {
        return Ok(());
    }
    drop(old);
    let mut new = subject.open(2).await?;
    expect("the watermark of a deleted topic", new.watermark, None)?;
    new.publish(0..2).await?;
    subject.expect_stored(0..2).await
}

async fn watermark_moves_with_its_topic(mut subject: Subject<'_>) -> Checked {
    let mut sessions = Vec::new();
    for round in 0..3_u64 {
        let Some(leader) = subject.fixture.move_topics(round as usize % 2).await else { break };
        subject.remote = leader;
        let session = sessions.push_mut(subject.open(round + 1).await?);
        let expected = (round * 5).checked_sub(1).map(|last| watermark(1, last));
        expect("the watermark at the next leader", session.watermark, expected)?;
        session.publish(round * 5..round * 5 + 5).await?;
        subject.expect_stored(0..round * 5 + 5).await?;
    }
    Ok(())
}

struct Subject<'a> {
    fixture: &'a dyn RemoteFixture,
    topic: String,
    remote: Arc<dyn RemoteProducer>,
}

struct Session {
    cluster: &'static str,
    watermark: Option<Watermark>,
    session: Box<dyn RemoteSession>,
    events: mpsc::UnboundedReceiver<SessionEvent>,
}

struct Sink(mpsc::UnboundedSender<SessionEvent>);

impl EventSink for Sink {
    fn session_event(&self, _: SessionId, event: SessionEvent) {
        // The check may have ended.
        let _ = self.0.send(event);
    }
}

impl Subject<'_> {
    async fn restart(&mut self) {
        self.remote = self.fixture.open().await;
    }

    async fn open(&self, owner: u64) -> Result<Session, OpenError> {
        self.open_as(WEST, owner, 1, 0).await
    }

    async fn open_as(
        &self,
        cluster: &'static str,
        owner: u64,
        incarnation: u64,
        revision: u64,
    ) -> Result<Session, OpenError> {
        let opening = Opening {
            source: Source { cluster: cluster.into(), topic: self.topic.as_str().into() },
            session: session_id(owner),
            incarnation: Incarnation(incarnation),
            revision: Revision(revision),
        };
        let (sender, events) = mpsc::unbounded_channel();
        let sink = SessionEvents::new(opening.session, Arc::new(Sink(sender)));
        let opened = self.remote.open(opening, sink).await?;
        Ok(Session { cluster, watermark: opened.watermark, session: opened.session, events })
    }

    async fn expect_stored(&self, numbers: Range<u64>) -> Checked {
        expect_messages(&self.fixture.stored(&self.topic).await, numbers, Some(WEST))
    }
}

impl Session {
    fn submit(&mut self, numbers: Range<u64>) {
        self.session.submit(numbers.map(|number| outgoing(self.cluster, number)).collect());
    }

    async fn publish(&mut self, numbers: Range<u64>) -> Checked {
        self.submit(numbers.clone());
        self.expect_receipts(numbers, Receipt::Published).await
    }

    async fn expect_receipts(
        &mut self,
        numbers: Range<u64>,
        receipt: fn(Position) -> Receipt,
    ) -> Checked {
        let expected: Vec<_> = numbers.map(position).map(receipt).collect();
        expect("the list of receipts", self.receipts(expected.len()).await?, expected)
    }

    /// The next `count` receipts, sorted by position.
    async fn receipts(&mut self, count: usize) -> Checked<Vec<Receipt>> {
        let mut receipts = Vec::new();
        while receipts.len() < count {
            match self.events.recv().await.ok_or("the remote dropped the session's events")? {
                SessionEvent::Receipts(more) => receipts.extend(more),
                SessionEvent::Lost(reason) => return Err(format!("session lost: {reason}").into()),
                SessionEvent::NotWritable(_) | SessionEvent::Irregular(_) => {}
            }
        }
        use Receipt::{Duplicate, Gap, Published, Refused};
        receipts.sort_by_key(|(Published(at) | Duplicate(at) | Gap(at) | Refused(at, _))| *at);
        Ok(receipts)
    }
}

const fn session_id(owner: u64) -> SessionId {
    SessionId { owner, counter: 1 }
}

/// Positions have holes and change their ledger, as those of a real source do.
const fn position(number: u64) -> Position {
    Position::new(LedgerId(1 + number / 4), EntryId(number % 4 * 2))
}

fn outgoing(cluster: &str, number: u64) -> Outgoing<Prepared> {
    outgoing_as(cluster, number, &message(number))
}

fn outgoing_as(cluster: &str, number: u64, message: &Message) -> Outgoing<Prepared> {
    let frame = Frame::parse(message.encode("conformance", number)).expect("a new frame");
    let facts = frame.facts().expect("a new frame");
    let entry = Prepared::new(Splicer::new(cluster).splice(&facts, position(number)));
    Outgoing { previous: number.checked_sub(1).map(position), position: position(number), entry }
}

fn watermark(incarnation: u64, number: u64) -> Watermark {
    let Outgoing { position, entry, .. } = outgoing(WEST, number);
    Watermark { incarnation: Incarnation(incarnation), position, checksum: entry.checksum }
}
