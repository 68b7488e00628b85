//! Divides the process's file descriptors, so that its clients cannot take them all.

use rustix::process::{Resource, getrlimit};

/// The connections that share one limit. Together they leave 5/16 of the descriptors to the storage, the outgoing
/// connections and the commands in progress.
#[derive(Clone, Copy, Debug)]
pub enum Clients {
    /// All connections of the HTTP server.
    Http,
    /// The connections of a peer listener that have not completed their handshake.
    PeerHandshakes,
    /// The established connections of a peer listener.
    Peers,
    /// The connections of the control socket that have sent nothing yet.
    Commands,
    /// The commands that can wait without a limit: `publish`, `consume` and `replicate`.
    Streams,
}

impl Clients {
    /// `wanted`, or as many connections as fit into these clients' share of the limit on open files.
    pub fn limit(self, wanted: usize) -> usize {
        let Some(open_files) = getrlimit(Resource::Nofile).current else { return wanted };
        let divisor = match self {
            Self::Http => 4,
            Self::PeerHandshakes | Self::Peers | Self::Streams => 8,
            Self::Commands => 16,
        };
        wanted.min(usize::try_from(open_files / divisor).unwrap_or(usize::MAX).max(1))
    }

    pub(super) const fn listener(self) -> &'static str {
        match self {
            Self::Http => "the HTTP server",
            Self::PeerHandshakes | Self::Peers => "the peer listener",
            Self::Commands | Self::Streams => "the control socket",
        }
    }
}
