//! Exit codes.

use crate::control::Exit;

/// The result of a command that ran to its end. `Unhealthy` exits with 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Healthy,
    Unhealthy,
}

/// The exit code of a failed command.
pub(crate) fn code(exit: Exit) -> u8 {
    match exit {
        Exit::Failed => 1,
        Exit::Usage => 2,
        Exit::Unreachable | Exit::Gone | Exit::Ended => 3,
        Exit::Refused => 4,
    }
}
