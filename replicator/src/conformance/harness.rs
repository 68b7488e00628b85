//! Runs checks and collects their failures.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use futures::future::BoxFuture;

use crate::callback;
use crate::message::Message;

/// The checks that an implementation failed.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failures {
    /// At least one.
    pub checks: Vec<Failure>,
}

/// One failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The check's name, which states the rule.
    pub name: &'static str,
    /// What it observed.
    pub message: String,
}

impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "failed conformance checks:")?;
        self.checks.iter().try_for_each(|it| write!(f, "\n  {}: {}", it.name, it.message))
    }
}

/// Like `Display`, because `unwrap` prints this.
impl fmt::Debug for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failures {}

pub(super) type Checked<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
pub(super) type Check<'a> = (&'static str, BoxFuture<'a, Checked>);

pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Pairs each check function with its name, and gives it a subject for its own topic.
macro_rules! checks {
    ($subject:expr; $($check:ident),+ $(,)?) => {
        vec![$({
            let name = stringify!($check);
            let subject = $subject(format!("persistent://public/default/conformance-{name}"));
            let check: Check<'_> = (name, Box::pin(async move { $check(subject.await?).await }));
            check
        }),+]
    };
}
pub(super) use checks;

pub(super) async fn run(checks: Vec<Check<'_>>, timeout: Duration) -> Result<(), Failures> {
    let mut failures = Vec::new();
    for (name, check) in checks {
        let outcome = tokio::time::timeout(timeout, callback::run("the check", || check)).await;
        let message = match outcome {
            Ok(Ok(Ok(()))) => continue,
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(panicked)) => panicked.to_string(),
            Err(_) => format!("timed out after {timeout:?}: a call or a completion is missing"),
        };
        failures.push(Failure { name, message });
    }
    if failures.is_empty() { Ok(()) } else { Err(Failures { checks: failures }) }
}

pub(super) fn expect<T: PartialEq + fmt::Debug>(what: &str, found: T, expected: T) -> Checked {
    ensure(found == expected, || format!("{what} is {found:?}, expected {expected:?}"))
}

pub(super) fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(violation().into()) }
}

/// The numbers of the test messages that implementations tend to alter.
pub(super) const UNUSUAL: Range<u64> = 1_000..1_014;

/// The test message with this number.
pub(super) fn message(number: u64) -> Message {
    let mut message = Message::new(format!("message {number}"), 1_700_000_000_000 + number)
        .with_key(format!("key {number}"))
        .with_property("number", number.to_string());
    let every_byte = || (0..=u8::MAX).cycle();
    match number.wrapping_sub(UNUSUAL.start) {
        0 => message.payload.clear(),
        1 => message.payload = every_byte().take(100_000).collect(),
        2 => message.key = Some(every_byte().take(256).collect()),
        3 => message.key = None,
        4 => message.key = Some("".into()),
        5 => message.properties.clear(),
        6 => message = message.with_property("empty", "").with_property("Größe", "a=b;\n\"c\""),
        7 => message.event_time_ms = Some(1_600_000_000_123),
        8 => message = message.with_property("long", "x".repeat(1_000)),
        9 => message.payload = " padded\n".into(),
        10..=12 => message = Message::new("repeated", 1_700_000_000_000).with_key("repeated"),
        _ => {}
    }
    message
}

/// Compares messages with the test messages `numbers`. A broker may add properties.
pub(super) fn expect_messages(
    found: &[Message],
    numbers: impl IntoIterator<Item = u64>,
    origin: Option<&str>,
) -> Checked {
    let expected: Vec<_> = numbers.into_iter().map(message).collect();
    let starts = |all: &[Message]| {
        Vec::from_iter(all.iter().map(|it| it.payload.slice(..it.payload.len().min(16))))
    };
    expect("the list of payloads", starts(found), starts(&expected))?;
    for (found, expected) in found.iter().zip(&expected) {
        let (length, expected_length) = (found.payload.len(), expected.payload.len());
        ensure(found.payload == expected.payload, || {
            format!("a binary payload of {expected_length} bytes has changed, and has {length}")
        })?;
        expect("a key", &found.key, &expected.key)?;
        for (name, value) in &expected.properties {
            expect(&format!("the property {name}"), found.properties.get(name), Some(value))?;
        }
        expect("a publish time", found.publish_time_ms, expected.publish_time_ms)?;
        expect("an event time", found.event_time_ms, expected.event_time_ms)?;
        expect("an origin", found.origin.as_deref(), origin)?;
    }
    Ok(())
}

pub(super) fn messages(numbers: Range<u64>) -> Vec<Message> {
    numbers.map(message).collect()
}
