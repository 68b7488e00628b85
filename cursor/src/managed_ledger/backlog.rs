//! Measures a cursor's backlog without opening the cursor.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Door, Inner, Intake, ManagedLedger, ReadError, Refusal};
use crate::position::Offset;

/// The latest measured entries, each with the bytes before it in its ledger.
#[derive(Default)]
pub(super) struct Measured(Mutex<VecDeque<(Offset, u64)>>);

const MEASURED_MAX: usize = 32;

/// A reference to a topic that does not keep it in memory.
#[derive(Clone, Debug)]
pub struct WeakManagedLedger(Weak<Inner>);

impl WeakManagedLedger {
    /// The topic, unless it was closed or fenced.
    pub fn upgrade(&self) -> Option<ManagedLedger> {
        let topic = self.0.upgrade()?;
        let is_open = {
            let state = topic.state.lock();
            state.door == Door::Open
                && !matches!(state.intake, Intake::Refused(Refusal::Fenced { .. }))
        };
        is_open.then_some(ManagedLedger(topic))
    }
}

impl ManagedLedger {
    /// A reference that does not keep the topic in memory.
    #[doc(hidden)]
    pub fn downgrade(&self) -> WeakManagedLedger {
        WeakManagedLedger(Arc::downgrade(&self.0))
    }

    /// The payload bytes from `from` to the end. It is exact after a recent [`measure`](Self::measure) of that offset.
    /// Otherwise it is estimated from the average entry size of that offset's ledger.
    pub fn bytes_from(&self, from: Offset) -> u64 {
        let measured = self.0.measured.0.lock().iter().find(|(at, _)| *at == from).copied();
        self.with_chain(|chain| match measured.zip(chain.position_of(from)) {
            Some(((_, before), position)) => {
                let ledger_start = Offset::new(from.get() - position.entry.get());
                chain.bytes_from(ledger_start).saturating_sub(before)
            }
            None => chain.bytes_from(from),
        })
    }

    /// Reads one entry from its bookies, and makes [`bytes_from`](Self::bytes_from) exact for its offset. Cancel-safe.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn measure(&self, at: Offset) -> Result<Bytes, ReadError> {
        let Some(plan) = self.0.plan(at, at.plus(1), u64::MAX)? else {
            return Err(self.out_of_range(at));
        };
        let (payload, before) =
            self.0.reader(&plan).await?.read_with_byte_offset(plan.first).await?;
        let mut measured = self.0.measured.0.lock();
        measured.retain(|(offset, _)| *offset != at);
        measured.truncate(MEASURED_MAX - 1);
        measured.push_front((at, before));
        Ok(payload)
    }
}
