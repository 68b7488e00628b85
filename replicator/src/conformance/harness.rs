//! Runs checks and collects their failures.

use std::fmt;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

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
        let outcome = tokio::time::timeout(timeout, AssertUnwindSafe(check).catch_unwind()).await;
        let message = match outcome {
            Ok(Ok(Ok(()))) => continue,
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(_)) => "panicked; see standard error for the message".to_owned(),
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

/// The test message with this number.
pub(super) fn message(number: u64) -> Message {
    Message::new(format!("message {number}"), 1_700_000_000_000 + number)
        .with_key(format!("key {number}"))
        .with_property("number", number.to_string())
}

/// Compares messages with the test messages `numbers`. A broker may add properties.
pub(super) fn expect_messages(
    found: &[Message],
    numbers: impl IntoIterator<Item = u64>,
    origin: Option<&str>,
) -> Checked {
    let expected: Vec<_> = numbers.into_iter().map(message).collect();
    let payloads = |all: &[Message]| all.iter().map(|it| it.payload.clone()).collect::<Vec<_>>();
    expect("the list of payloads", payloads(found), payloads(&expected))?;
    for (found, expected) in found.iter().zip(&expected) {
        let number = |message: &Message| message.properties.get("number").cloned();
        expect("a key", &found.key, &expected.key)?;
        expect("a property", number(found), number(expected))?;
        expect("an origin", found.origin.as_deref(), origin)?;
    }
    Ok(())
}

pub(super) fn messages(numbers: Range<u64>) -> Vec<Message> {
    numbers.map(message).collect()
}
