//! A connection to a bookie that sends what it likes, when it likes, cut as it likes.
//!
//! The input is a script: a byte of settings, and then steps of one byte each, the low three bits of which say what is
//! done, with what they need behind them. The rules hold whatever the script does; what the machine is told is only what a
//! stream could bring.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::time::Duration;

use bytes::{Buf, Bytes};
use georepl_storage::wire::{
    AUTH_DISABLED, AuthMessage, AuthStep, FRAME_BYTES_MAX, Incoming, Input, Limits, Lost, Machine,
    Operation, Outgoing, Output, Protocol, Request, RequestFrame, ResponseBody as Body,
    ResponseFrame, Security,
};
use georepl_storage::{
    AddKind, BookieError, Digester, Entry, EntryId, Evidence, LedgerId, MasterKey, Password,
    RequestBody, RequestId, Response, ResponseBody, Time,
};

const LEDGER: LedgerId = LedgerId(7);

/// Follows the script to its end, and then lets time pass.
///
/// # Panics
/// If a request is answered twice or never, or later than its limits say; if an acknowledgement, an entry or a denial is
/// told that no answer on this connection gave to this request; if two requests are out in v2 that one answer could be
/// for; if more is kept than the limits say; or if the machine wants to be woken in the past.
pub fn connection(script: &[u8]) {
    let mut script = Script(script);
    let mut run = Run::new(script.byte());
    while let Some(step) = script.next() {
        run.step(step & 7, step >> 3, &mut script);
    }
    run.end();
}

/// What is left of the script.
struct Script<'a>(&'a [u8]);

impl<'a> Script<'a> {
    fn next(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    fn byte(&mut self) -> u8 {
        self.next().unwrap_or(0)
    }

    fn bytes(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }
}

/// The stream, as a driver has it.
enum Way {
    None,
    Opening,
    Securing,
    Open(Incoming),
}

struct Run {
    limits: Limits,
    machine: Machine<()>,
    now: Time,
    way: Way,
    /// By token, without an answer.
    open: BTreeMap<u64, RequestBody>,
    next_token: u64,
    /// On this connection.
    sent: Vec<RequestFrame>,
    /// Those of them that are not answered; only in v2.
    places: Vec<(Operation, Option<EntryId>)>,
    /// What was sent and the socket has not taken.
    unflushed: Outgoing,
    /// What is being handled.
    heard: Option<ResponseFrame>,
}

impl Run {
    fn new(settings: u8) -> Self {
        let is_set = |bit: u8| settings >> bit & 1 == 1;
        let limits = Limits {
            protocol: if is_set(0) { Protocol::V3 } else { Protocol::V2 },
            security: if is_set(1) { Security::StartTls } else { Security::Plain },
            auth_plugin: is_set(2).then(|| "p".into()),
            pending_bytes_max: 8 << 10,
            unflushed_bytes_max: 2 << 10,
            ..Limits::default()
        };
        Self {
            machine: Machine::new("b".into(), None, limits.clone()),
            limits,
            now: Time::ZERO,
            way: Way::None,
            open: BTreeMap::new(),
            next_token: 0,
            sent: Vec::new(),
            places: Vec::new(),
            unflushed: Outgoing::default(),
            heard: None,
        }
    }

    fn step(&mut self, step: u8, with: u8, script: &mut Script<'_>) {
        match step {
            0 => self.submit(asked(with % 7, u64::from(with / 7))),
            1 => self.answer(with, script),
            2 => self.arrive(script.bytes(with.into())),
            3 => {
                let content = script.byte();
                let content = script.bytes(content.into());
                let length = u32::try_from(content.len()).expect("at most 255");
                self.arrive(&[&length.to_be_bytes()[..], content].concat());
            }
            4 => self.pass(Duration::from_millis(
                [0, 1, 99, 1_000, 5_000, 10_000][usize::from(with % 6)],
            )),
            5 => self.event(with % 4),
            6 => {
                let count = 8 * (1 + usize::from(with));
                self.arrive(script.bytes(count));
            }
            _ => self.submit(add(9, 1 << 10 << (with % 4))),
        }
    }

    fn event(&mut self, event: u8) {
        match (event, &self.way) {
            (0, Way::Opening) => {
                self.way = Way::Open(Incoming::default());
                self.handle(Input::Connected);
            }
            (1, Way::Securing) => {
                self.way = Way::Open(Incoming::default());
                self.handle(Input::Secured);
            }
            (2, Way::Open(_)) => {
                self.unflushed = Outgoing::default();
                self.transmit();
            }
            (3, _) => self.handle(Input::Lost(Lost::Closed)),
            _ => {}
        }
    }

    fn submit(&mut self, body: RequestBody) {
        let token = self.next_token;
        self.next_token += 1;
        self.open.insert(token, body.clone());
        let requests =
            vec![georepl_storage::Request { id: RequestId(token), ledger: LEDGER, body }];
        self.handle(Input::Submit { token: (), requests });
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        self.wake();
    }

    fn wake(&mut self) {
        if self.machine.wake_at().is_some_and(|at| at <= self.now) {
            self.handle(Input::Wake);
            assert!(self.machine.wake_at().is_none_or(|at| at > self.now), "it would spin");
        }
    }

    /// The answer that a request should have, or one that is like it.
    fn answer(&mut self, with: u8, script: &mut Script<'_>) {
        let (which, detail, cut) = (script.byte(), script.byte(), script.byte());
        let Some(asked) = self.sent.get(usize::from(which) % self.sent.len().max(1)) else {
            return;
        };
        let mut frame = truth(asked);
        match with % 8 {
            1 => frame.status = Err(REFUSALS[usize::from(detail) % REFUSALS.len()]),
            2 => frame.transaction += u64::from(detail),
            3 => frame.body = named(frame.body, detail.into()),
            // In v2 there is no such answer.
            4 if self.limits.protocol == Protocol::V3 => frame.body = Body::None,
            _ => {}
        }
        let protocol = match frame.operation {
            Operation::StartTls => Protocol::V3,
            _ => self.limits.protocol,
        };
        let mut out = Outgoing::default();
        protocol.encode_response(&frame, &mut out);
        let mut bytes = out.copy_to_bytes(out.remaining()).to_vec();
        match with % 8 {
            5 => bytes.truncate(bytes.len().saturating_sub(detail.into())),
            6 => {
                let at = usize::from(which >> 3) % bytes.len();
                bytes[at] ^= detail;
            }
            7 => bytes.extend_from_within(..),
            _ => {}
        }
        for piece in bytes.chunks(usize::from(cut).max(1)) {
            self.arrive(piece);
        }
    }

    /// Hands in one frame at a time, so that it is known which one an answer follows from.
    fn arrive(&mut self, bytes: &[u8]) {
        let Way::Open(incoming) = &mut self.way else { return };
        incoming.buffer().extend_from_slice(bytes);
        while let Way::Open(incoming) = &mut self.way {
            let frame = match incoming.next_frame() {
                Ok(None) => break,
                Ok(Some(frame)) => frame,
                Err(error) => return self.handle(Input::Lost(error.into())),
            };
            let mut one = Incoming::default();
            one.buffer().extend_from_slice(&(frame.len() as u32).to_be_bytes());
            one.buffer().extend_from_slice(&frame);
            self.heard = self.machine.answers_in().decode_response(frame).ok();
            self.handle(Input::Received(&mut one));
            self.heard = None;
        }
        if let Way::Open(incoming) = &mut self.way {
            let kept_bytes = incoming.buffer().capacity();
            assert!(kept_bytes <= 2 * FRAME_BYTES_MAX, "{kept_bytes} bytes for one frame");
        }
    }

    fn transmit(&mut self) {
        let mut before = self.unflushed.remaining();
        self.machine.transmit(self.now, &mut self.unflushed);
        let mut pieces = [IoSlice::new(&[]); 16];
        let count = self.unflushed.chunks_vectored(&mut pieces);
        let all = Vec::from_iter(pieces[..count].iter().map(|piece| &piece[..])).concat();
        let mut new = Bytes::from(all).slice(before..);
        while new.has_remaining() {
            assert!(before < self.limits.unflushed_bytes_max, "the socket is behind");
            let (protocol, bytes) = (self.limits.protocol, new.get_u32() as usize);
            self.send(protocol, protocol.decode_request(new.split_to(bytes)).expect("a request"));
            before += bytes;
        }
    }

    fn handle(&mut self, input: Input<'_, ()>) {
        self.machine.handle(self.now, input);
        while let Some(output) = self.machine.poll_output() {
            if let Some(outcome) = self.carry_out(output) {
                self.machine.handle(self.now, outcome);
            }
        }
        self.transmit();
        let kept_bytes: usize = self.open.values().map(entry_bytes).sum();
        assert!(self.open.len() <= 1 || kept_bytes <= self.limits.pending_bytes_max);
        let is_apart = matches!(self.way, Way::None);
        assert!(!is_apart || self.open.is_empty(), "requests without a connection wait for ever");
    }

    fn carry_out(&mut self, output: Output<()>) -> Option<Input<'static, ()>> {
        match output {
            Output::Connect => self.way = Way::Opening,
            Output::Secure => {
                let way = std::mem::replace(&mut self.way, Way::Securing);
                let Way::Open(mut incoming) = way else { panic!("there is nothing to secure") };
                if !incoming.buffer().is_empty() {
                    return Some(Input::Lost(Lost::Tls("the bookie went on in the clear".into())));
                }
            }
            Output::Challenge(heard) => return Some(proof(heard)),
            Output::Greet(protocol, frame) => self.send(protocol, frame),
            Output::Answers { responses, .. } => {
                for Response { id, result, .. } in responses {
                    let asked = self.open.remove(&id.0).expect("each request is answered once");
                    if self.limits.protocol == Protocol::V2 {
                        let place = place_of(&asked);
                        self.places.retain(|other| *other != place);
                    }
                    self.check(&asked, result);
                }
            }
            Output::Disconnect(_) => {
                self.way = Way::None;
                self.unflushed = Outgoing::default();
                (self.sent, self.places) = Default::default();
            }
        }
        None
    }

    fn send(&mut self, protocol: Protocol, frame: RequestFrame) {
        assert!(matches!(self.way, Way::Open(_)), "there is nothing to send it on");
        let place = match &frame.request {
            Request::Add { entry, .. } => Some((Operation::Add, Some(entry.entry()))),
            Request::Read { entry, .. } => Some((Operation::Read, Some(*entry))),
            Request::ReadLast { .. } => Some((Operation::Read, None)),
            _ => None,
        };
        if let Some(place) = place.filter(|_| protocol == Protocol::V2) {
            assert!(!self.places.contains(&place), "one answer could be for two requests");
            self.places.push(place);
        }
        self.sent.push(frame);
    }

    /// Whether a request may be told this.
    fn check(&self, asked: &RequestBody, result: Result<ResponseBody, BookieError>) {
        let tells = |error: &BookieError| {
            error.evidence() == Evidence::Absent || *error == BookieError::Fenced
        };
        if result.as_ref().is_err_and(|error| !tells(error)) {
            return;
        }
        let heard = self.heard.as_ref().expect("what a bookie tells is in an answer");
        let of_it = |frame: &&RequestFrame| match self.limits.protocol {
            Protocol::V3 => frame.transaction == heard.transaction,
            Protocol::V2 => frame.request.operation() == heard.operation,
        };
        assert!(self.sent.iter().filter(of_it).any(|frame| says(&frame.request, asked)));
        let names = match &heard.body {
            Body::Add { ledger, entry } => (*ledger, Some(*entry)),
            Body::Read { ledger, entry, .. } => (*ledger, *entry),
            Body::ReadLac { ledger, .. } | Body::WriteLac { ledger } => (*ledger, None),
            // A refusal that looks at nothing; the transaction says to what.
            Body::None => (LEDGER, place_of(asked).1),
            other => panic!("{other:?} is no answer to {asked:?}"),
        };
        let is_wait = matches!(asked, RequestBody::WaitLac { .. });
        let entry = if is_wait { names.1 } else { place_of(asked).1 };
        assert_eq!(names, (LEDGER, entry), "it is of another entry");
        match result {
            // There is no entry, so none is confirmed.
            Ok(ResponseBody::LastAddConfirmed { lac: None })
                if heard.status == Err(BookieError::NoSuchEntry) => {}
            Ok(ResponseBody::Entry(entry)) => {
                assert_eq!(heard.status, Ok(()));
                let Body::Read { bytes, .. } = &heard.body else { panic!("{heard:?}") };
                assert_eq!(bytes.as_ref(), Some(&entry.to_bytes()));
            }
            result => assert_eq!(heard.status, result.map(drop)),
        }
    }

    /// Time alone brings an answer to everything.
    fn end(&mut self) {
        let Limits { connect_timeout, request_timeout, lac_wait, .. } = self.limits;
        let latest = self.now + connect_timeout.max(request_timeout + lac_wait);
        while let Some(at) = self.machine.wake_at() {
            assert!(at <= latest, "it waits for longer than its limits");
            self.now = self.now.max(at);
            self.wake();
        }
        assert!(self.open.is_empty(), "somebody waits for ever");
        self.handle(Input::Lost(Lost::Unwanted));
        assert_eq!(self.machine.wake_at(), None);
    }
}

const REFUSALS: [BookieError; 10] = [
    BookieError::NoSuchLedger,
    BookieError::NoSuchEntry,
    BookieError::BadRequest,
    BookieError::Io,
    BookieError::Unauthorized,
    BookieError::BadVersion,
    BookieError::Fenced,
    BookieError::ReadOnly,
    BookieError::TooManyRequests,
    BookieError::UnknownLedgerState,
];

fn key() -> MasterKey {
    MasterKey::of(&Password::default())
}

fn add(entry: u64, payload_bytes: usize) -> RequestBody {
    let entry = sealed(EntryId(entry), payload_bytes);
    RequestBody::Add { entry, key: key(), kind: AddKind::Normal }
}

fn sealed(entry: EntryId, payload_bytes: usize) -> Entry {
    Entry::seal(&Digester::Crc32c, LEDGER, entry, None, 1, Bytes::from(vec![1; payload_bytes]))
}

fn asked(kind: u8, entry: u64) -> RequestBody {
    let id = EntryId(entry);
    match kind {
        0 => add(entry, 1),
        1 => RequestBody::Read { entry: id, fence: None },
        2 => RequestBody::Read { entry: id, fence: Some(key()) },
        3 => RequestBody::ReadLac { fence: None, digester: Digester::Crc32c },
        4 => RequestBody::ReadLac { fence: Some(key()), digester: Digester::Crc32c },
        5 => RequestBody::WaitLac { beyond: Some(id), digester: Digester::Crc32c },
        _ => RequestBody::WriteLac { lac: id, key: key(), digester: Digester::Crc32c },
    }
}

fn entry_bytes(body: &RequestBody) -> usize {
    match body {
        RequestBody::Add { entry, .. } => entry.size_bytes(),
        _ => 0,
    }
}

/// What an answer in v2 names.
fn place_of(body: &RequestBody) -> (Operation, Option<EntryId>) {
    match body {
        RequestBody::Add { entry, .. } => (Operation::Add, Some(entry.entry())),
        RequestBody::Read { entry, .. } => (Operation::Read, Some(*entry)),
        _ => (Operation::Read, None),
    }
}

/// Whether this is what was put for the request.
fn says(request: &Request, body: &RequestBody) -> bool {
    match (request, body) {
        (Request::Add { entry, .. }, RequestBody::Add { entry: asked, .. }) => entry == asked,
        (Request::Read { entry, fence, .. }, RequestBody::Read { entry: asked, fence: key }) => {
            (entry, fence) == (asked, key)
        }
        (Request::ReadLast { fence, .. }, RequestBody::ReadLac { fence: key, .. }) => fence == key,
        (Request::ReadLac { .. }, RequestBody::ReadLac { fence: None, .. }) => true,
        (Request::WaitLac { beyond, .. }, RequestBody::WaitLac { beyond: asked, .. }) => {
            beyond == asked
        }
        (Request::WriteLac { lac, .. }, RequestBody::WriteLac { lac: asked, .. }) => lac == asked,
        _ => false,
    }
}

/// The plugin's next step, by what it heard.
fn proof(heard: Option<Bytes>) -> Input<'static, ()> {
    let said = Bytes::from_static(b"it is me");
    match heard.as_deref().map(|payload| payload.first().map_or(0, |first| first % 4)) {
        None | Some(1) => Input::Proof(AuthStep::Send(said)),
        Some(0) => Input::Proof(AuthStep::SendLast(said)),
        Some(2) => Input::Proof(AuthStep::Done),
        Some(_) => Input::Lost(Lost::Authentication("no".into())),
    }
}

/// The answer of a good bookie that has every entry.
fn truth(asked: &RequestFrame) -> ResponseFrame {
    let read =
        |entry, bytes, lac| Body::Read { ledger: LEDGER, entry, bytes, lac, lac_since_ms: None };
    let stored = |entry| Some(sealed(entry, 1).to_bytes());
    let body = match &asked.request {
        Request::Add { entry, .. } => Body::Add { ledger: LEDGER, entry: entry.entry() },
        Request::Read { entry, .. } => read(Some(*entry), stored(*entry), None),
        Request::ReadLast { .. } => read(None, stored(EntryId(4)), None),
        Request::WaitLac { .. } => read(None, None, Some(EntryId(4))),
        Request::ReadLac { .. } => {
            Body::ReadLac { ledger: LEDGER, explicit: None, last: stored(EntryId(4)) }
        }
        Request::WriteLac { .. } => Body::WriteLac { ledger: LEDGER },
        Request::Auth(_) => {
            Body::Auth(AuthMessage { plugin: AUTH_DISABLED.into(), payload: Bytes::new() })
        }
        Request::StartTls => Body::StartTls,
        other => panic!("{other:?} is never sent"),
    };
    let operation = asked.request.operation();
    ResponseFrame { transaction: asked.transaction, operation, status: Ok(()), body }
}

/// The same of another entry, or, for an even number, of another ledger.
fn named(body: Body, other: u64) -> Body {
    let (at, by) = (LedgerId(LEDGER.get() + 1 - other % 2), other % 2 * other);
    match body {
        Body::Add { entry, .. } => Body::Add { ledger: at, entry: EntryId(entry.get() + by) },
        Body::Read { entry, bytes, lac, lac_since_ms, .. } => {
            let entry = entry.map(|entry| EntryId(entry.get() + by));
            Body::Read { ledger: at, entry, bytes, lac, lac_since_ms }
        }
        Body::WriteLac { .. } => Body::WriteLac { ledger: at },
        Body::ReadLac { explicit, last, .. } => Body::ReadLac { ledger: at, explicit, last },
        Body::Auth(message) => Body::Auth(AuthMessage { plugin: "p".into(), ..message }),
        other => other,
    }
}
