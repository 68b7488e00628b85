//! The task of one connection.

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use tokio::time::{Instant, Sleep, sleep_until};

use super::link::{Link, Reading, Turn};
use super::{Input, Limits, Lost, Machine, Output};
use crate::activity::Activity;
use crate::id::BookieId;
use crate::mailbox::Mailbox;
use crate::net::{Stream, TlsClient};
use crate::time::{Clock, Time};
use crate::transport::{CompletionSink, Request};
use crate::wire::auth::{AuthExchange, AuthPlugin};
use crate::wire::resolve::BookieAddress;

/// Requests and where their answers go.
pub(crate) type Asked = (Vec<Request>, Token);

type Token = Arc<dyn CompletionSink>;

/// What a connection is made with.
#[derive(Clone)]
pub(crate) struct Means {
    pub(crate) limits: Limits,
    pub(crate) frame_bytes_max: usize,
    pub(crate) in_flight_max: Option<usize>,
    pub(crate) tls: Option<TlsClient>,
    pub(crate) auth: Option<Arc<dyn AuthPlugin>>,
}

type Opening = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

enum Way {
    None,
    /// To a stream.
    Opening(Stage, Opening),
    Open(Box<Link>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Connecting,
    Securing,
}

struct Driver {
    bookie: BookieId,
    address: BookieAddress,
    means: Means,
    machine: Machine<Token>,
    way: Way,
    exchange: Option<Box<dyn AuthExchange>>,
    clock: Clock,
    alarm: Alarm,
    activity: Arc<Activity>,
}

/// One timer, set again only when it has gone off or is set too late: requests come and go without touching it.
struct Alarm {
    sleep: Pin<Box<Sleep>>,
    set_for: Option<Time>,
}

/// Carries out the requests of the mailbox until it is closed.
pub(crate) async fn run(
    bookie: BookieId,
    address: BookieAddress,
    means: Means,
    mailbox: Arc<Mailbox<Asked>>,
    activity: Arc<Activity>,
) {
    let machine = Machine::new(bookie.clone(), address.instance, means.limits.clone())
        .with_frame_bytes_max(means.frame_bytes_max)
        .with_in_flight_max(means.in_flight_max);
    let alarm = Alarm { sleep: Box::pin(sleep_until(Instant::now())), set_for: None };
    let mut driver = Driver {
        bookie,
        address,
        means,
        machine,
        way: Way::None,
        exchange: None,
        clock: Clock::new(),
        alarm,
        activity,
    };
    let mut asked = Vec::new();
    loop {
        if let Way::Open(link) = &mut driver.way {
            driver.machine.transmit(driver.clock.now(), &mut link.outgoing);
        }
        driver.set_alarm();
        // Each branch keeps its state outside of its future, so that nothing is lost with the ones that are dropped.
        tokio::select! {
            arrived = mailbox.recv_into(&mut asked) => {
                if arrived.is_err() {
                    return driver.handle(Input::Lost(Lost::Unwanted));
                }
                let now = driver.clock.now();
                for (requests, token) in asked.drain(..) {
                    driver.machine.handle(now, Input::Submit { token, requests });
                    driver.follow(now);
                }
            }
            event = driver.way.event() => driver.on_event(event),
            () = driver.alarm.wait() => driver.handle(Input::Wake),
        }
    }
}

enum Event {
    Opened(Stage, io::Result<Box<dyn Stream>>),
    Turned(io::Result<Turn>),
}

impl Way {
    /// What happens next on the way to the bookie. Cancel-safe.
    async fn event(&mut self) -> Event {
        match self {
            Self::None => pending().await,
            Self::Opening(stage, opening) => Event::Opened(*stage, opening.await),
            Self::Open(link) => Event::Turned(link.turn(Reading::Now).await),
        }
    }
}

impl Alarm {
    async fn wait(&mut self) {
        if self.set_for.is_none() {
            pending::<()>().await;
        }
        self.sleep.as_mut().await;
        self.set_for = None;
    }
}

impl Driver {
    fn set_alarm(&mut self) {
        if let Some(at) = self.machine.wake_at()
            && self.alarm.set_for.is_none_or(|set_for| set_for > at)
        {
            self.alarm.sleep.as_mut().reset(self.clock.instant(at));
            self.alarm.set_for = Some(at);
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Opened(stage, Ok(stream)) => {
                self.way = Way::Open(Box::new(Link::new(stream)));
                self.handle(match stage {
                    Stage::Connecting => Input::Connected,
                    Stage::Securing => Input::Secured,
                });
            }
            Event::Opened(stage, Err(error)) => {
                let reason = error.to_string();
                self.handle(Input::Lost(match stage {
                    Stage::Connecting => Lost::NotConnected(reason),
                    Stage::Securing => Lost::Tls(reason),
                }));
            }
            Event::Turned(Ok(Turn::Flushed)) => {}
            Event::Turned(Ok(Turn::Received)) => self.on_received(),
            Event::Turned(Ok(Turn::Closed)) => self.handle(Input::Lost(Lost::Closed)),
            Event::Turned(Err(error)) => {
                self.handle(Input::Lost(Lost::Broken(error.to_string())));
            }
        }
    }

    fn on_received(&mut self) {
        let now = self.clock.now();
        if let Way::Open(link) = &mut self.way {
            self.machine.handle(now, Input::Received(&mut link.incoming));
        }
        self.follow(now);
    }

    fn handle(&mut self, input: Input<'_, Token>) {
        let now = self.clock.now();
        self.machine.handle(now, input);
        self.follow(now);
    }

    /// Does what follows from an input.
    fn follow(&mut self, now: Time) {
        while let Some(output) = self.machine.poll_output() {
            if let Some(outcome) = self.carry_out(output) {
                self.machine.handle(now, outcome);
            }
        }
    }

    /// Does one thing; some have an outcome at once.
    fn carry_out(&mut self, output: Output<Token>) -> Option<Input<'static, Token>> {
        match output {
            Output::Connect => {
                let opening = Box::pin(open(self.address.clone()));
                self.way = Way::Opening(Stage::Connecting, opening);
            }
            Output::Secure => return self.secure(),
            Output::Challenge(heard) => return Some(self.prove(heard)),
            Output::Greet(protocol, frame) => {
                if let Way::Open(link) = &mut self.way {
                    protocol.encode_request(&frame, &mut link.outgoing);
                }
            }
            Output::Answers { token, mut responses } => {
                self.activity.record(&responses);
                token.complete(&mut responses);
            }
            Output::Disconnect(lost) => {
                self.way = Way::None;
                self.exchange = None;
                let (bookie, address) = (&self.bookie, &self.address.host_port);
                match lost {
                    Lost::Unwanted => tracing::debug!(%bookie, %address, "{lost}"),
                    _ => {
                        tracing::warn!(%bookie, %address, "lost the connection to a bookie: {lost}")
                    }
                }
            }
        }
        None
    }

    fn secure(&mut self) -> Option<Input<'static, Token>> {
        let lost = |reason: &str| Some(Input::Lost(Lost::Tls(reason.into())));
        let Some(tls) = self.means.tls.clone() else {
            return lost("TLS is not configured on this client");
        };
        let Way::Open(mut link) = std::mem::replace(&mut self.way, Way::None) else {
            return lost("there is no connection");
        };
        // What came in the clear must not pass for what was said in TLS.
        if !link.incoming.buffer().is_empty() {
            return lost("the bookie sent plain text after START_TLS");
        }
        let host = self.address.host().to_owned();
        self.way = Way::Opening(Stage::Securing, Box::pin(tls.connect(host, link.stream)));
        None
    }

    fn prove(&mut self, heard: Option<bytes::Bytes>) -> Input<'static, Token> {
        if heard.is_none() {
            self.exchange = self.means.auth.as_ref().map(|plugin| plugin.begin(&self.bookie));
        }
        let step = match &mut self.exchange {
            Some(exchange) => exchange.next(heard),
            None => Err("no authentication plugin is configured on this client".into()),
        };
        match step {
            Ok(step) => Input::Proof(step),
            Err(reason) => Input::Lost(Lost::Authentication(reason)),
        }
    }
}

async fn open(address: BookieAddress) -> io::Result<Box<dyn Stream>> {
    Ok(Box::new(crate::net::connect(&*address.host_port).await?))
}
