//! What only georepl's own crates and tests use. It can change in any release.

use georepl_cursor::Place;

use super::source::Machine;

/// Gives the model check the machine's private input.
pub fn broker_has_discarded<E>(machine: &mut Machine<E>, end: Place) {
    machine.broker_has_discarded(end);
}
