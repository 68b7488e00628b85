//! Optional behaviour of a machine, beyond its [`Limits`](crate::Limits).

use std::time::Duration;

use georepl_cursor::Position;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Settings {
    pub(super) idle_timeout: Option<Duration>,
    pub(super) expiry_interval: Option<Duration>,
    pub(super) has_budget: bool,
    pub(super) needs_permits: bool,
}

impl Settings {
    pub(super) fn uses_timer(self) -> bool {
        self.has_budget || self.idle_timeout.is_some() || self.expiry_interval.is_some()
    }
}

/// What the driver has decided about the read whose completion it passes next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ReadNotes {
    pub(super) expired: Vec<Position>,
    /// The memory budget has no room for its entries.
    pub(super) denied: bool,
}
