//! Stall reasons that [`Reason`](super::Reason) cannot express.

use std::fmt;

use super::{Reason, Why, write_backlog};

/// What a replicator waits for, where its [`Reason`](super::Reason) is only the nearest match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Wait {
    /// The idle timeout closed the session. The next entry opens a new one.
    Idle,
    /// The next read waits for the memory budget.
    Memory,
    /// The next entry waits for a shared rate limiter.
    RateLimiter,
}

impl Wait {
    /// The name, the cause and the wake-up.
    fn words(self) -> [&'static str; 3] {
        match self {
            Self::Idle => [
                "idle",
                "the session is closed because the topic is idle",
                "reconnects with the next entry",
            ],
            Self::Memory => [
                "memory-budget",
                "waiting for the memory budget",
                "resumes when other topics release memory or the budget grows",
            ],
            Self::RateLimiter => [
                "rate-limited",
                "throttled by the rate limit",
                "resumes at its next turn or when the limit changes",
            ],
        }
    }
}

/// What a replicator is doing, or why it is stalled.
/// [`Replicator::diagnose`](crate::Replicator::diagnose) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The reason and its wake-up, or the nearest match if `wait` is set.
    pub why: Why,
    /// The exact reason, where `why` cannot express it. None of these needs an operator.
    pub wait: Option<Wait>,
    /// Whether further rejections of an entry put it in quarantine.
    pub(crate) quarantines: bool,
    /// The data loss that an earlier handshake found, unless `why` reports it.
    pub(crate) loss: Option<Reason>,
    /// Whether reads fail in a region that was opened without some of its bookies.
    pub(crate) lacks_bookies: bool,
    /// Whether an entry that was released from quarantine waits to be sent.
    pub(crate) has_released: bool,
}

impl Diagnosis {
    /// The stable name of the reason.
    pub fn name(&self) -> &'static str {
        self.wait.map_or_else(|| self.why.reason.name(), |wait| wait.words()[0])
    }

    /// The reason in words, without the backlog and the wake-up.
    pub fn message(&self) -> String {
        self.wait.map_or_else(|| self.why.reason.to_string(), |wait| wait.words()[1].to_owned())
    }
}

impl From<Why> for Diagnosis {
    fn from(why: Why) -> Self {
        Self {
            why,
            wait: None,
            quarantines: false,
            loss: None,
            lacks_bookies: false,
            has_released: false,
        }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some([_, cause, wake_up]) = self.wait.map(Wait::words) else {
            self.why.fmt(f)?;
            if self.lacks_bookies {
                f.write_str(
                    "; bookies of the region are missing, so bring their files back and restart",
                )?;
            }
            return self.loss.iter().try_for_each(|loss| write!(f, "; {loss}"));
        };
        write_backlog(f, self.why.backlog)?;
        write!(f, "{cause}, for {:.1} s; {wake_up}", self.why.since.as_secs_f64())
    }
}
