//! Acknowledging, and moving a cursor elsewhere.

use georepl_storage::Advice;

use super::keeping::{ACKED_RANGES_MAX, Holes};
use super::{ManagedCursor, StartAt};
use crate::chain::Chain;
use crate::machine::{MarkDeleteRefused, Rewound};
use crate::managed_ledger::{ChangeError, Refusal};
use crate::position::{Offset, Place, Position};
use crate::progress::Progress;
use crate::snapshots::PersistError;

/// The error of acknowledging entries or moving a cursor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MarkDeleteError {
    /// The topic has no such entry. Nothing changed.
    #[error("the topic has no entry {0}")]
    NoSuchEntry(Position),
    /// The cursor refused the change. Nothing changed.
    #[error(transparent)]
    Refused(#[from] MarkDeleteRefused),
    /// The change is in memory but not durable. The inner error says whether the write is retried.
    #[error(transparent)]
    NotStored(#[from] PersistError),
    /// The change is in memory, but there are too many acknowledgement holes to persist. Some
    /// individually acknowledged entries will be delivered again after a restart.
    #[error(
        "the cursor has more than {ACKED_RANGES_MAX} individually acknowledged ranges, and only the first \
         are persisted; acknowledge the entries before them"
    )]
    TooManyHoles,
}

impl MarkDeleteError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::NoSuchEntry(_) => Advice::GiveUp,
            Self::Refused(refused) => refused.advice(),
            Self::NotStored(error) => error.advice(),
            Self::TooManyHoles => Advice::Retry,
        }
    }
}

impl ManagedCursor {
    /// Acknowledges every entry up to and including `position`, and waits until that is durable.
    ///
    /// If the future is dropped, the acknowledgement is still persisted.
    ///
    /// # Errors
    /// [`MarkDeleteError`].
    pub async fn mark_delete(&self, position: Position) -> Result<(), MarkDeleteError> {
        let offset = self.ledger.offset_of(position);
        let offset = offset.ok_or(MarkDeleteError::NoSuchEntry(position))?;
        self.acknowledge(offset.plus(1), None)?;
        Ok(self.persist().await?)
    }

    /// Acknowledges individual entries in any order, and waits until that is durable. If the topic
    /// lacks one of them, none is acknowledged.
    ///
    /// If the future is dropped, the acknowledgement is still persisted.
    ///
    /// # Errors
    /// [`MarkDeleteError`].
    pub async fn delete(&self, positions: &[Position]) -> Result<(), MarkDeleteError> {
        self.accept_delete(positions)?;
        self.persist().await?;
        match self.stored_holes() {
            Holes::All => Ok(()),
            Holes::TooMany => Err(MarkDeleteError::TooManyHoles),
        }
    }

    /// As [`delete`](Self::delete), but persists in the background.
    ///
    /// # Errors
    /// [`MarkDeleteError`]. Nothing changed.
    pub fn accept_delete(&self, positions: &[Position]) -> Result<(), MarkDeleteError> {
        if positions.is_empty() {
            return Ok(());
        }
        let offset_of = |chain: &Chain, position| match chain.offset_of(position) {
            Some(offset) => Ok(Some(offset)),
            // What was deleted from the topic was acknowledged.
            None if chain.locate(Place::after(position)).is_trimmed() => Ok(None),
            None => Err(MarkDeleteError::NoSuchEntry(position)),
        };
        self.change(|state| {
            self.ledger.with_chain(|chain| {
                for &position in positions {
                    offset_of(chain, position)?;
                }
                state.machine.appended(chain.end());
                for &position in positions {
                    if let Some(offset) = offset_of(chain, position)? {
                        state.machine.delete(offset)?;
                    }
                }
                Ok(())
            })
        })
    }

    /// Acknowledges every entry before `through`, and records the last published position among
    /// them. `None` keeps the recorded position. It persists in the background.
    ///
    /// # Errors
    /// [`MarkDeleteRefused`].
    pub fn acknowledge(
        &self,
        through: Offset,
        last_published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused> {
        self.change(|state| {
            state.machine.appended(self.ledger.end());
            state.machine.mark_delete(through, last_published)
        })
    }

    /// Durably acknowledges up to `entries` of the next unacknowledged entries, and returns their
    /// number.
    ///
    /// # Errors
    /// [`MarkDeleteError`].
    pub async fn skip(&self, entries: u64) -> Result<u64, MarkDeleteError> {
        let skipped = self.change(|state| {
            state.machine.appended(self.ledger.end());
            let before = state.machine.backlog();
            let to = state.machine.place_after(entries);
            state.machine.mark_delete(to, None).map(|()| before - state.machine.backlog())
        })?;
        self.persist().await?;
        Ok(skipped)
    }

    /// Durably acknowledges the whole backlog, and returns its number of entries.
    ///
    /// # Errors
    /// [`MarkDeleteError`].
    pub async fn clear_backlog(&self) -> Result<u64, MarkDeleteError> {
        self.skip(u64::MAX).await
    }

    /// Moves the read position, but not before the mark-delete position. It acknowledges nothing.
    /// Reads that are waiting or in flight complete with
    /// [`ReadOutcome::Superseded`](crate::ReadOutcome::Superseded).
    pub fn seek(&self, to: StartAt) -> Rewound {
        self.step(|state| {
            let to = self.offset_at(to);
            // After the place was looked up, so that it lies within.
            state.machine.appended(self.ledger.end());
            state.machine.seek(to)
        })
    }

    /// Moves the cursor forwards or backwards, so that exactly the entries before `to` are durably
    /// acknowledged. If the topic lacks that position, the next entry is used. `progress` is
    /// applied in the same write, and must not call the cursor or its topic.
    ///
    /// If the future is dropped, the cursor may have moved. That move is then persisted.
    ///
    /// # Errors
    /// [`MarkDeleteError`].
    pub async fn reset(
        &self,
        to: StartAt,
        progress: impl FnOnce(&mut Progress),
    ) -> Result<Rewound, MarkDeleteError> {
        let rewound = {
            // What it goes back to must not be deleted before that is stored.
            let _opening = self.ledger.opening().await;
            let rewound = self.change(|state| {
                let mut changed = state.machine.progress().clone();
                progress(&mut changed);
                let to = self.offset_at(to);
                state.machine.appended(self.ledger.end());
                let rewound = state.machine.reset(to)?;
                *state.machine.progress_mut() = changed;
                Ok::<_, MarkDeleteRefused>(rewound)
            })?;
            if self.snapshots.is_some() {
                self.now_holds_back();
            }
            rewound
        };
        self.persist().await?;
        if self.snapshots.is_some() {
            self.check_topic_owner().await?;
        }
        Ok(rewound)
    }

    /// A new owner fences a cursor only when it opens it. Until then it trims by the position that it read at the takeover.
    async fn check_topic_owner(&self) -> Result<(), PersistError> {
        let cursor = self.name().into();
        match self.ledger.still_owned().await {
            Ok(()) | Err(ChangeError::Refused(Refusal::Closed { .. })) => Ok(()),
            Err(ChangeError::Refused(_)) => Err(PersistError::Fenced { cursor }),
            Err(other) => {
                Err(PersistError::Unavailable { cursor, reason: other.to_string().into() })
            }
        }
    }

    fn offset_at(&self, to: StartAt) -> Offset {
        self.ledger.with_chain(|chain| offset_of(chain, to))
    }
}

/// The place in a topic.
pub(super) fn offset_of(chain: &Chain, to: StartAt) -> Offset {
    match to {
        StartAt::Earliest => chain.start(),
        StartAt::Latest => chain.end(),
        StartAt::Position(position) => chain.locate(Place::before(position)).offset(),
    }
}
