//! Bytes that others wrote, or damaged, or made up: each target takes any, and panics if they break a promise of the code
//! that reads them.
//!
//! libFuzzer looks for such bytes with the binaries in `targets/`; a short search without it is a test. Both begin with
//! what real clusters have sent and stored.

mod connection;
mod frames;
mod peer;
mod seeds;
mod stored;

pub use connection::connection;
pub use frames::{v2_frames, v3_frames};
pub use peer::peer_frames;
pub use stored::{ledger_metadata, topic_records, znodes};

/// Something that takes bytes from outside.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The binary's name as well.
    pub name: &'static str,
    /// Tries one input.
    pub run: fn(&[u8]),
    /// Good inputs, to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All of them.
pub const TARGETS: [Target; 7] = [
    Target { name: "v2_frames", run: v2_frames, seeds: seeds::v2_frames },
    Target { name: "v3_frames", run: v3_frames, seeds: seeds::v3_frames },
    Target { name: "connection", run: connection, seeds: seeds::connections },
    Target { name: "ledger_metadata", run: ledger_metadata, seeds: seeds::ledger_metadata },
    Target { name: "znodes", run: znodes, seeds: seeds::znodes },
    Target { name: "topic_records", run: topic_records, seeds: seeds::topic_records },
    Target { name: "peer_frames", run: peer_frames, seeds: peer::seeds },
];

/// No input is longer. What is read has no part that only a longer one would reach, and long ones are slow.
pub const INPUT_BYTES_MAX: usize = 4 << 10;
