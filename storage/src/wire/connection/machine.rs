//! The state machine of one connection to a bookie. It connects, sends requests, matches responses
//! to them, and disconnects.
//!
//! ```text
//!             request                connected            handshake done
//!   Apart ──────────────► Connecting ─────────► Greeting ─────────────► Ready
//!     ▲                       │                     │                     │
//!     └─── lost, then delay ──┴──────── lost ───────┴──── lost, invalid frame, timeout
//! ```
//!
//! The machine connects when it has a request to send. In `Greeting` the client starts TLS and then
//! authenticates, each only if the limits ask for it. Requests wait meanwhile. A lost connection
//! fails all of them. The next request reconnects, after a delay if the last attempt got no
//! response.
//!
//! 1. Each request gets exactly one response, in any order of events.
//! 2. A response for another ledger or entry than the requested one is not used, and ends the
//!    connection.
//! 3. A v2 response has no request ID, so no two requests that could match the same response are in
//!    flight together. A timeout ends the connection, because a late response could be taken for a
//!    later request's. Reads of consecutive entries are sent as one batch read, whose response has
//!    a request ID. It may have only the first entries, and the rest are requested again.
//! 4. In v3 a timeout fails only that request. The connection ends if nothing at all has arrived
//!    since the request was sent.
//!
//! The driver executes the outputs in order. After [`Output::Disconnect`] it passes in nothing from
//! the old connection.

use std::collections::VecDeque;

use bytes::Bytes;

use super::frame_limit::{FrameLimit, skip_response};
use super::pending::{Asked, Number, Peer, Pending, weight};
use super::{Limits, Security};
use crate::backoff::Backoff;
use crate::id::{BookieId, Instance};
use crate::time::Time;
use crate::transport::{self, BookieError, Response, ResponseBody};
use crate::wire::AUTH_DISABLED;
use crate::wire::frame::{FRAME_BYTES_MAX, FrameError, Incoming, Outgoing};
use crate::wire::message::{
    Added, AuthMessage, DecodeError, Found, Priority, Request, RequestFrame, ResponseBody as Body,
    ResponseFrame,
};
use crate::wire::status::Protocol;
use crate::wire::words::{self, Place};

/// What happens to a connection. `T` is the name of somebody who asks.
#[derive(Debug)]
pub enum Input<'a, T> {
    /// Somebody asks.
    Submit {
        /// Comes back with the answers.
        token: T,
        /// What is asked, in order.
        requests: Vec<transport::Request>,
    },
    /// The stream is open.
    Connected,
    /// The stream is encrypted.
    Secured,
    /// The next step of the proof.
    Proof(AuthStep),
    /// Bytes came. The whole frames among them are taken.
    Received(&'a mut Incoming),
    /// There is no stream, or it is of no more use.
    Lost(Lost),
    /// The time of [`Machine::wake_at`] has come.
    Wake,
}

/// What has to be done for a connection.
#[derive(Debug)]
pub enum Output<T> {
    /// Open a stream to the bookie.
    Connect,
    /// Go on in TLS on the stream that there is.
    Secure,
    /// Find the next step of the proof. None to begin it.
    Challenge(Option<Bytes>),
    /// Send a step of the greeting, in this protocol.
    Greet(Protocol, RequestFrame),
    /// Tell who asked.
    Answers {
        /// Whom.
        token: T,
        /// What.
        responses: Vec<Response>,
    },
    /// Close the stream, whatever its state.
    Disconnect(Lost),
}

/// A step of the client's proof.
#[derive(Clone, PartialEq, Eq)]
pub enum AuthStep {
    /// Say this, and wait for the bookie's answer.
    Send(Bytes),
    /// Say this; that is all.
    SendLast(Bytes),
    /// There is nothing more to say.
    Done,
}

impl std::fmt::Debug for AuthStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Send(_) => "Send(..)",
            Self::SendLast(_) => "SendLast(..)",
            Self::Done => "Done",
        })
    }
}

/// Why there is no connection any more.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lost {
    /// No stream could be opened.
    #[error("cannot connect: {0}")]
    NotConnected(String),
    /// The stream broke.
    #[error("the connection failed: {0}")]
    Broken(String),
    /// The bookie closed it.
    #[error("the bookie closed the connection")]
    Closed,
    /// It took too long until requests could be sent.
    #[error("the connection attempt timed out; check that this is a bookie's port")]
    TooSlow,
    /// No answer at all came for as long as a request may take.
    #[error("the bookie sent nothing within the request timeout")]
    Silent,
    /// A request in v2 was not answered in time.
    #[error("a request timed out, and its late response could be mistaken for another")]
    Overdue,
    /// What came is no frame.
    #[error("the bookie sent an invalid frame: {0}")]
    Frame(#[from] FrameError),
    /// What came is no message.
    #[error("the bookie sent an invalid message: {0}")]
    Message(#[from] DecodeError),
    /// What came is an answer to something else.
    #[error("the bookie's response does not match the request")]
    OtherQuestion,
    /// The bookie does not speak TLS.
    #[error("the bookie rejected START_TLS; check that TLS is enabled on it")]
    TlsRefused,
    /// TLS could not be agreed on.
    #[error("TLS failed: {0}")]
    Tls(String),
    /// The bookie wants another kind of proof.
    #[error(
        "authentication plugin mismatch: the bookie uses {theirs:?}, and this client uses {ours:?}"
    )]
    OtherPlugin {
        /// The client's plugin.
        ours: String,
        /// The bookie's.
        theirs: String,
    },
    /// The proof was not accepted, or could not be made.
    #[error("authentication failed: {0}")]
    Authentication(String),
    /// Nobody needs it any more.
    #[error("the transport was closed")]
    Unwanted,
}

/// The connection to one bookie.
///
/// One input, then all outputs by [`poll_output`](Self::poll_output), then [`transmit`](Self::transmit) or the next input.
#[derive(Debug)]
pub struct Machine<T> {
    limits: Limits,
    frame_limit: FrameLimit,
    state: State,
    pending: Pending<T>,
    /// Attempts in a row that brought no answer.
    failures: u32,
    outputs: VecDeque<Output<T>>,
}

#[derive(Debug)]
enum State {
    Apart { until: Time },
    Connecting { until: Time },
    Greeting { step: Greeting, until: Time },
    Ready { heard_at: Option<Time> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Greeting {
    AskingForTls,
    Securing,
    Proving,
}

impl<T: Clone> Machine<T> {
    /// A connection that is made once something is asked. What is answered over it is ascribed to this life of the bookie.
    #[must_use]
    pub fn new(bookie: BookieId, instance: Option<Instance>, limits: Limits) -> Self {
        Self {
            limits,
            frame_limit: FrameLimit(FRAME_BYTES_MAX),
            state: State::Apart { until: Time::ZERO },
            pending: Pending::new(Peer { bookie, instance }),
            failures: 0,
            outputs: VecDeque::new(),
        }
    }

    /// Sets the frame size limit to the bookie's `nettyMaxFrameSizeBytes`.
    #[must_use]
    pub const fn with_frame_bytes_max(mut self, bytes: usize) -> Self {
        self.frame_limit = FrameLimit(bytes);
        self
    }

    /// Limits the v2 requests that are in flight. A batch read counts as one.
    pub(crate) const fn with_in_flight_max(mut self, requests: Option<usize>) -> Self {
        self.pending.in_flight_max = requests;
        self
    }

    /// Takes what has happened.
    pub fn handle(&mut self, now: Time, input: Input<'_, T>) {
        match input {
            Input::Submit { token, requests } => self.on_submit(now, token, requests),
            Input::Connected => self.on_connected(),
            Input::Secured => self.on_secured(),
            Input::Proof(step) => self.on_proof(step),
            Input::Received(incoming) => match self.on_received(now, incoming) {
                Ok(()) => self.pending.extend_on_progress(now + self.limits.request_timeout),
                Err(lost) => self.lose(now, lost),
            },
            Input::Lost(lost) => self.lose(now, lost),
            Input::Wake => self.on_wake(now),
        }
        self.pending.hand_over(|token, responses| {
            self.outputs.push_back(Output::Answers { token, responses });
        });
    }

    /// Puts the requests that may be sent behind what waits for the socket. To be called after inputs, and when the socket
    /// has taken what waited.
    pub fn transmit(&mut self, now: Time, out: &mut Outgoing) {
        if let State::Ready { .. } = self.state {
            self.pending.transmit(now, &self.limits, out);
        }
    }

    /// The next thing to do; none until the next input.
    pub fn poll_output(&mut self) -> Option<Output<T>> {
        self.outputs.pop_front()
    }

    /// When [`Input::Wake`] is due.
    #[must_use]
    pub fn wake_at(&self) -> Option<Time> {
        let state = match self.state {
            State::Connecting { until } | State::Greeting { until, .. } => Some(until),
            // The end of a pause is noticed by the next request.
            State::Apart { .. } | State::Ready { .. } => None,
        };
        [state, self.pending.next_due()].into_iter().flatten().min()
    }

    /// In which protocol the next answer comes.
    #[must_use]
    pub const fn answers_in(&self) -> Protocol {
        match self.state {
            State::Greeting { step: Greeting::AskingForTls, .. } => Protocol::V3,
            _ => self.limits.protocol,
        }
    }

    fn on_submit(&mut self, now: Time, token: T, mut requests: Vec<transport::Request>) {
        let is_paused = matches!(self.state, State::Apart { until } if now < until);
        let (mut held, mut responses) = (self.pending.bytes(), Vec::new());
        requests.retain(|request| {
            let bytes = weight(request);
            let refusal = if !words::can_say(self.limits.protocol, &request.body) {
                BookieError::BadVersion
            } else if !self.frame_limit.admits(&request.body, bytes) {
                // The bookie would hang up, and take the requests of others with it.
                BookieError::BadRequest
            } else if is_paused {
                BookieError::Unreachable
            } else if held > 0 && held + bytes > self.limits.pending_bytes_max {
                BookieError::TooManyRequests
            } else {
                held += bytes;
                return true;
            };
            responses.push(self.pending.peer.response(request.id, Err(refusal)));
            false
        });
        if matches!(self.state, State::Apart { .. }) && !requests.is_empty() {
            self.state = State::Connecting { until: now + self.limits.connect_timeout };
            self.outputs.push_back(Output::Connect);
        }
        self.pending.push(now, &token, requests, held - self.pending.bytes(), &self.limits);
        if !responses.is_empty() {
            self.outputs.push_back(Output::Answers { token, responses });
        }
    }

    fn on_connected(&mut self) {
        let State::Connecting { until } = self.state else { return };
        match self.limits.security {
            Security::Plain => self.prove(until),
            Security::StartTls => {
                self.state = State::Greeting { step: Greeting::AskingForTls, until };
                self.greet(Protocol::V3, Request::StartTls);
            }
        }
    }

    fn on_secured(&mut self) {
        if let State::Greeting { step: Greeting::Securing, until } = self.state {
            self.prove(until);
        }
    }

    /// Begins to prove who the client is, or skips that.
    fn prove(&mut self, until: Time) {
        if self.limits.auth_plugin.is_some() {
            self.state = State::Greeting { step: Greeting::Proving, until };
            self.outputs.push_back(Output::Challenge(None));
        } else {
            self.state = State::Ready { heard_at: None };
        }
    }

    fn on_proof(&mut self, step: AuthStep) {
        if !matches!(self.state, State::Greeting { step: Greeting::Proving, .. }) {
            return;
        }
        let is_last = !matches!(step, AuthStep::Send(_));
        if let AuthStep::Send(payload) | AuthStep::SendLast(payload) = step {
            let plugin = self.limits.auth_plugin.clone().unwrap_or_default();
            let message = AuthMessage { plugin, payload };
            self.greet(self.limits.protocol, Request::Auth(message));
        }
        if is_last {
            self.state = State::Ready { heard_at: None };
        }
    }

    fn on_received(&mut self, now: Time, incoming: &mut Incoming) -> Result<(), Lost> {
        if matches!(self.state, State::Ready { .. }) && incoming.discard_skipped() {
            self.hear(now);
        }
        loop {
            match self.state {
                State::Ready { .. } => self.take_added(now, incoming),
                State::Greeting { .. } => {}
                State::Apart { .. } | State::Connecting { .. } => return Ok(()),
            }
            let frame = match incoming.next_frame_within(self.frame_limit.response_bytes()) {
                Err(error) if matches!(self.state, State::Ready { .. }) => {
                    let failed = skip_response(self.limits.protocol, incoming, error)?;
                    let Some(failed) = failed else { return Ok(()) };
                    self.hear(now);
                    self.on_answer(failed)?;
                    continue;
                }
                frame => frame?,
            };
            let Some(frame) = frame else { return Ok(()) };
            if self.take_found(&frame) {
                self.hear(now);
                continue;
            }
            let frame = self.answers_in().decode_response(frame)?;
            match (&self.state, &frame.body) {
                (&State::Greeting { step, .. }, _) => self.on_greeted(step, frame)?,
                // To the last step of the proof, which needs no answer.
                (_, Body::Auth(_)) => {}
                _ => {
                    self.hear(now);
                    self.on_answer(frame)?;
                }
            }
        }
    }

    /// The short way for adds that have succeeded. It ends before whatever else there is.
    fn take_added(&mut self, now: Time, incoming: &mut Incoming) {
        let (protocol, mut is_heard) = (self.limits.protocol, false);
        incoming.take_while(|frame| {
            let Some(Added { transaction, ledger, entry }) = protocol.added(frame) else {
                return false;
            };
            let Some(asked) = self.asked_at(transaction, Place::added(ledger, entry)) else {
                return false;
            };
            asked.answer(Ok(ResponseBody::Added));
            is_heard = true;
            true
        });
        if is_heard {
            self.hear(now);
        }
    }

    /// The short way for a read that has succeeded. Nothing is sent, and so nothing taken, before the connection is ready.
    fn take_found(&mut self, frame: &Bytes) -> bool {
        let Some(Found { transaction, ledger, entry, bytes, .. }) =
            self.limits.protocol.found(frame)
        else {
            return false;
        };
        let Some(asked) = self.asked_at(transaction, Place::read(ledger, Some(entry))) else {
            return false;
        };
        asked.answer(words::stored(Some(bytes)).map(ResponseBody::Entry));
        true
    }

    /// As [`asked`](Self::asked), if the request is for the place that the answer names.
    #[inline(always)]
    fn asked_at(&mut self, transaction: Number, place: Place) -> Option<Asked<'_, T>> {
        self.asked(transaction, Some(place)).filter(|asked| Place::of(asked.request()) == place)
    }

    const fn hear(&mut self, now: Time) {
        (self.state, self.failures) = (State::Ready { heard_at: Some(now) }, 0);
    }

    fn on_greeted(&mut self, step: Greeting, frame: ResponseFrame) -> Result<(), Lost> {
        match (step, frame.status, frame.body) {
            (Greeting::AskingForTls, Ok(()), Body::StartTls) => {
                if let State::Greeting { step, .. } = &mut self.state {
                    *step = Greeting::Securing;
                }
                self.outputs.push_back(Output::Secure);
            }
            (Greeting::AskingForTls, ..) => return Err(Lost::TlsRefused),
            (Greeting::Proving, Err(refused), _) => {
                return Err(Lost::Authentication(format!("the bookie {refused}")));
            }
            (Greeting::Proving, Ok(()), Body::Auth(message)) => {
                let ours = self.limits.auth_plugin.clone().unwrap_or_default();
                if message.plugin == AUTH_DISABLED {
                    self.state = State::Ready { heard_at: None };
                } else if message.plugin != ours {
                    return Err(Lost::OtherPlugin { ours, theirs: message.plugin });
                } else {
                    self.outputs.push_back(Output::Challenge(Some(message.payload)));
                }
            }
            (Greeting::Proving | Greeting::Securing, ..) => return Err(Lost::OtherQuestion),
        }
        Ok(())
    }

    /// The request that an answer is for. None if that was given up, or has its answer: nobody waits for this one.
    #[inline(always)]
    fn asked(&mut self, transaction: Number, place: Option<Place>) -> Option<Asked<'_, T>> {
        let number = match self.limits.protocol {
            Protocol::V3 => transaction,
            Protocol::V2 => self.pending.take_place(place?)?,
        };
        self.pending.sent(number)
    }

    fn on_answer(&mut self, frame: ResponseFrame) -> Result<(), Lost> {
        if let Body::BatchRead { ledger, first, entries } = frame.body {
            let told = frame.status.map(|()| entries);
            return self.on_row(frame.transaction, Place::read(ledger, Some(first)), told);
        }
        let protocol = self.limits.protocol;
        if let Some(asked) = self.asked(frame.transaction, Place::named_by(&frame.body)) {
            let understood = words::understand(protocol, asked.request(), frame);
            asked.answer(understood.map_err(|words::OtherQuestion| Lost::OtherQuestion)?);
        }
        Ok(())
    }

    /// The answer to several reads: each entry is the answer to one of them, and a refusal is that to the first.
    fn on_row(
        &mut self,
        number: Number,
        place: Place,
        told: Result<Vec<Bytes>, BookieError>,
    ) -> Result<(), Lost> {
        let mut row = self.pending.take_row(number).ok_or(Lost::OtherQuestion)?;
        let first = self.pending.sent(number).filter(|first| Place::of(first.request()) == place);
        let first = first.ok_or(Lost::OtherQuestion)?;
        match told {
            // The bookie has no batch reads, or the response was oversized. Read entry by entry.
            Err(BookieError::BadRequest) => self.limits.batch_entries_max = 1,
            Err(refused) => {
                first.answer(Err(refused));
                row.start += 1;
            }
            // An answer that tells of nothing would be asked for for ever.
            Ok(entries) if entries.is_empty() || entries.len() as u64 > row.end - row.start => {
                return Err(Lost::OtherQuestion);
            }
            Ok(entries) => {
                for (bytes, number) in entries.into_iter().zip(&mut row) {
                    if let Some(asked) = self.pending.sent(number) {
                        asked.answer(words::stored(Some(bytes)).map(ResponseBody::Entry));
                    }
                }
            }
        }
        self.pending.ask_again(row);
        Ok(())
    }

    fn on_wake(&mut self, now: Time) {
        let is_late = match self.state {
            State::Connecting { until } | State::Greeting { until, .. } => until <= now,
            State::Apart { .. } | State::Ready { .. } => false,
        };
        if is_late {
            return self.lose(now, Lost::TooSlow);
        }
        if let Some(sent_at) = self.pending.time_out(now)
            && let State::Ready { heard_at } = self.state
        {
            match self.limits.protocol {
                Protocol::V2 => self.lose(now, Lost::Overdue),
                Protocol::V3 if heard_at < Some(sent_at) => self.lose(now, Lost::Silent),
                Protocol::V3 => {}
            }
        }
    }

    /// Gives the connection up. Whether requests were carried out that were sent and not answered is not known.
    fn lose(&mut self, now: Time, lost: Lost) {
        let pause = match self.state {
            State::Apart { .. } => return,
            State::Ready { heard_at: Some(_) } => std::time::Duration::ZERO,
            State::Ready { heard_at: None } | State::Connecting { .. } | State::Greeting { .. } => {
                self.failures = self.failures.saturating_add(1);
                let Limits { retry_first: first, retry_longest: longest, .. } = self.limits;
                Backoff { first, longest }.delay(self.failures)
            }
        };
        self.state = State::Apart { until: now + pause };
        self.outputs.push_back(Output::Disconnect(lost));
        self.pending.abandon();
    }

    fn greet(&mut self, protocol: Protocol, request: Request) {
        let transaction = self.pending.spare_number();
        let frame = RequestFrame { transaction, priority: Priority::Normal, request };
        self.outputs.push_back(Output::Greet(protocol, frame));
    }
}
