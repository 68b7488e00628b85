//! The `bookie move` command. It runs in this process, because the region must have no owner.

use std::path::PathBuf;

use georepl::Region;
use serde::{Deserialize, Serialize};

use super::show;
use crate::cli::args::Output;
use crate::cli::exit::Health;
use crate::config::Location;
use crate::control::{Exit, Failure};

#[derive(Serialize, Deserialize)]
struct Moved {
    bookie: String,
    files: Vec<String>,
    left: Vec<String>,
}

pub(super) async fn run(
    location: &Location,
    bookie: String,
    to: PathBuf,
    output: &Output,
) -> Result<Health, Failure> {
    let Location::Directory(directory) = location else {
        let message =
            format!("{location} is a BookKeeper cluster; its bookies have their own disks");
        return Err(Failure::new(Exit::Usage, message));
    };
    let (directory, id) = (directory.clone(), bookie.as_str().into());
    let moving = tokio::task::spawn_blocking(move || Region::move_bookie(&directory, &id, &to));
    let moved = moving.await.map_err(Failure::failed)?.map_err(Failure::failed)?;
    let [files, left] = [moved.files, moved.left]
        .map(|paths| paths.iter().map(|path| path.display().to_string()).collect());
    let report = serde_json::to_value(Moved { bookie, files, left }).expect("it has only text");
    show::print(&report, output, |out, Moved { bookie, files, left }| {
        writeln!(out, "bookie {bookie} has moved; the region now uses {}", files.join(", "))?;
        for file in left {
            writeln!(out, "delete {file}, unless another copy of the region links to it")?;
        }
        Ok(Health::Healthy)
    })
}
