//! What it waits for, until when, and how that is said.

use std::ops::RangeInclusive;
use std::time::Duration;

use georepl_storage::Time;

use super::{Asking, Flow, RefusedHead, Releasing, Retry, Session};
use crate::machine::until;
use crate::why::{Reason, RewindReason, TransactionEnd, Wait, Wake};

impl RefusedHead {
    fn reason(&self) -> Reason {
        let Retry { failures, message, .. } = &self.retry;
        Reason::Refused { position: self.position, times: *failures, message: message.clone() }
    }
}

impl<E> Flow<E> {
    pub(in crate::machine) fn open_due(&self) -> Option<Time> {
        match self.session {
            Session::Opening { until, .. } => Some(until),
            _ => None,
        }
    }

    pub(in crate::machine) fn receipts_due(&self) -> Option<Time> {
        self.awaited.map(|awaited| awaited.until)
    }

    pub(in crate::machine) fn read_due(&self) -> Option<Time> {
        self.read_due
    }

    pub(in crate::machine) fn wake_at(&self) -> Option<Time> {
        let open_at = match self.session {
            Session::Closed { open_at, .. } if self.stop_at.is_none() => Some(open_at),
            _ => None,
        };
        let drains = self.has_reads() && !self.rereads_after_receipts();
        let drain =
            self.wait_for_cursor_rewinding.filter(|_| drains && self.open_session().is_some());
        let times = [
            open_at,
            self.open_due(),
            self.receipts_due(),
            self.read_due,
            drain.map(|rewinding| rewinding.drain_until),
            self.read_retry.as_ref().map(|retry| retry.at),
            self.resend_at(),
            self.stop_at,
            self.paced_until(),
            self.timer.map(|timer| timer.at),
        ];
        times.into_iter().flatten().min()
    }

    /// When the limit of the rate lets the next entry go, while nothing else holds it back.
    fn paced_until(&self) -> Option<Time> {
        let waits = || self.may_send().is_some() && self.window.first_ready().is_some();
        self.pace.resumes_at().filter(|_| waits() && self.held_back().is_none())
    }

    /// When the refused entry can go. A time in the past would make the driver spin.
    fn resend_at(&self) -> Option<Time> {
        let at = self.held_back()?.retry.at;
        match self.releasing {
            Releasing::Ready(..) => Some(at),
            // The permit wakes it.
            _ if self.awaits_permit() => None,
            _ => Some(at).max(self.pace.resumes_at()),
        }
    }

    /// The refusal, while its entry is the next to be sent.
    fn held_back(&self) -> Option<&RefusedHead> {
        let sending = self.may_send().is_some() && self.send_limit.admits(&self.window);
        let next = match self.releasing {
            Releasing::Ready(position, _) => Some(position),
            _ => self.window.first_ready(),
        };
        self.refused.as_ref().filter(|refused| sending && next == Some(refused.position))
    }

    /// The refusal, while a new session is opened for no other reason. Over a long link that outlasts the first backoffs, so
    /// that the entry is never seen to be held back.
    fn reopened_for(&self) -> Option<&RefusedHead> {
        let is_reopened = matches!(self.session, Session::Opening { last: None, .. })
            && self
                .wait_for_cursor_rewinding
                .is_some_and(|it| it.reasons.contains(RewindReason::Refused));
        self.refused.as_ref().filter(|_| is_reopened)
    }

    pub(in crate::machine) fn reason(&self) -> Reason {
        match (&self.not_writable, self.own_reason()) {
            // All these only lead up to the next attempt to have it taken.
            (
                Some(message),
                Reason::Connecting { .. }
                | Reason::Rewinding(_)
                | Reason::Reading
                | Reason::AwaitingReceipts { .. },
            ) => Reason::RemoteNotWritable { message: message.clone() },
            // One rejection may be chance. After two, a resend is no progress until it has succeeded.
            (None, Reason::Rewinding(_) | Reason::Reading | Reason::AwaitingReceipts { .. })
                if let Some(refused) = self.refused.as_ref().filter(|it| it.retry.failures > 1) =>
            {
                refused.reason()
            }
            (_, reason) => reason,
        }
    }

    fn own_reason(&self) -> Reason {
        if let Session::Blocked(reason) = &self.session {
            return reason.clone();
        }
        if self.stop_at.is_some() {
            return Reason::Stopping;
        }
        if let Some(refused) = self.held_back().or_else(|| self.reopened_for()) {
            return refused.reason();
        }
        match &self.session {
            Session::Closed { failures, last, .. } | Session::Opening { failures, last, .. } => {
                return Reason::Connecting { failures: *failures, last: last.clone() };
            }
            Session::Open { .. } | Session::Idle | Session::Blocked(_) => {}
        }
        if let Some(first) = self.first_unanswered().filter(|_| self.is_rereading()) {
            return Reason::AwaitingReceipts { entries: self.window.unanswered().max(1), first };
        }
        if let Some(rewinding) = self.wait_for_cursor_rewinding {
            return Reason::Rewinding(rewinding.reasons);
        }
        if let Releasing::Asked(position) = self.releasing {
            return Reason::Releasing { position };
        }
        if let Releasing::Sent(first) = self.releasing {
            return Reason::AwaitingReceipts { entries: 1, first };
        }
        if let Some((position, message)) = self.window.first_unreadable() {
            return Reason::Unreadable { position, message: message.clone() };
        }
        if let Some(retry) = &self.read_retry {
            return Reason::ReadFailed { message: retry.message.clone() };
        }
        if let Some(first) = self.window.first_unanswered() {
            return Reason::AwaitingReceipts { entries: self.window.unanswered(), first };
        }
        if let Some((position, _)) = self.undecided().map(RangeInclusive::into_inner) {
            let searched = self.searched.clone().filter(|(through, _)| position <= *through);
            let end = searched.map_or(TransactionEnd::Sought(None), |(_, end)| end);
            return Reason::TransactionOpen { position, end };
        }
        if self.paced_until().is_some() || self.awaits_permit() {
            return Reason::RateLimited;
        }
        match self.asking {
            _ if self.reads_in_storage() > 0 => Reason::Reading,
            Asking::Waiting => Reason::WaitingForEntries,
            Asking::For(_) => Reason::Reading,
            _ if self.awaits_memory() => Reason::Reading,
            // Behind the last entry it is drained, and stops.
            Asking::Nothing | Asking::Ended(_) => Reason::Unexplained,
        }
    }

    /// The exact reason, where [`Flow::reason`] is only the nearest match.
    pub(in crate::machine) fn wait(&self) -> Option<Wait> {
        match self.reason() {
            Reason::WaitingForEntries if self.is_idle() => Some(Wait::Idle),
            Reason::Reading if self.awaits_memory() => Some(Wait::Memory),
            Reason::RateLimited if self.awaits_permit() => Some(Wait::RateLimiter),
            _ => None,
        }
    }

    pub(in crate::machine) fn wake(&self, now: Time) -> Wake {
        let after = |at: Option<Time>| at.map_or(Duration::ZERO, |at| until(now, at));
        let awaited = self.open_due().or_else(|| self.receipts_due());
        let reason = match self.reason() {
            // A resend is in progress.
            Reason::Refused { .. } => self.own_reason(),
            reason => reason,
        };
        match reason {
            Reason::RemoteBehind { .. }
            | Reason::RemoteAhead { .. }
            | Reason::CursorBehind { .. }
            | Reason::QuarantineFull { .. }
            | Reason::Stopped(_) => Wake::Operator,
            Reason::Unreadable { .. } if self.window.unanswered() == 0 => Wake::Operator,
            Reason::Unreadable { .. } => Wake::Remote(after(self.receipts_due())),
            Reason::Stopping => Wake::Timer(after(self.stop_at)),
            Reason::RemoteNotWritable { .. } if awaited.is_some() => Wake::Remote(after(awaited)),
            Reason::RemoteNotWritable { .. } => {
                self.wake_at().map_or(Wake::Read, |at| Wake::Timer(until(now, at)))
            }
            Reason::Connecting { .. } | Reason::Refused { .. } if self.open_due().is_some() => {
                Wake::Remote(after(self.open_due()))
            }
            Reason::Connecting { .. } | Reason::Refused { .. } | Reason::ReadFailed { .. } => {
                Wake::Timer(after(self.wake_at()))
            }
            Reason::Rewinding(_) => Wake::Storage(after(
                self.wait_for_cursor_rewinding.map(|rewinding| rewinding.drain_until),
            )),
            Reason::AwaitingReceipts { .. } => Wake::Remote(after(self.receipts_due())),
            Reason::TransactionOpen { end, .. } => match end {
                TransactionEnd::Sought(_) => Wake::Read,
                TransactionEnd::Awaited => Wake::Append,
                TransactionEnd::Unreadable(_) | TransactionEnd::Never => Wake::Operator,
            },
            Reason::RateLimited => Wake::Timer(after(self.paced_until())),
            Reason::Reading if self.awaits_memory() => Wake::Read,
            Reason::Reading => Wake::Storage(after(self.read_due)),
            Reason::Storing { .. } | Reason::Releasing { .. } => Wake::Read,
            Reason::WaitingForEntries => Wake::Append,
            Reason::Unexplained => Wake::Nothing,
        }
    }
}
