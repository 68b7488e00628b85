//! Two brokers with their own logs, on the `commitlog` crate. They run as two processes, and replicate all topics both ways
//! over mutual TLS. Kill either at any moment and run the example again: nothing is lost or repeated.
//!
//! Run it with `cargo run --example own_log -- DIRECTORY [TOPICS [MESSAGES]]`.
//!
//! | File | Job |
//! |---|---|
//! | `replication.rs` | Everything that the broker needs for georepl |
//! | `record.rs` | The mapping between a `Message` and the broker's record |
//! | `store.rs`, `recovery.rs` | The broker's storage, which knows nothing of georepl |
//! | `node.rs` | One broker process, with its producers and its retention |
//! | `launcher.rs` | Certificates, the two processes and the final count |

pub(crate) mod launcher;
pub(crate) mod node;
pub(crate) mod record;
mod recovery;
pub(crate) mod replication;
pub(crate) mod store;

use std::process::{Command, ExitCode};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

const USAGE: &str = "usage: own_log DIRECTORY [TOPICS [MESSAGES]]";

fn main() -> ExitCode {
    let result = match node::Settings::from_environment() {
        Some(settings) => node::run(settings),
        None => launch(),
    };
    result
        .inspect_err(|error| eprintln!("{error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn launch() -> Result<(), Error> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().filter(|first| !first.starts_with('-')).ok_or(USAGE)?;
    let mut number = |default| arguments.next().map_or(Ok(default), |text| text.parse());
    let (topics, messages) = (number(20).or(Err(USAGE))?, number(1_000).or(Err(USAGE))?);
    if topics == 0 {
        return Err("TOPICS must be at least 1".into());
    }
    let program = std::env::current_exe()?;
    launcher::run(directory.as_ref(), topics, messages, &|| Command::new(&program))
}
