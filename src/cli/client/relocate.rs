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
    let files = moving.await.map_err(Failure::failed)?.map_err(Failure::failed)?;
    let files = files.iter().map(|file| file.display().to_string()).collect();
    let report = serde_json::to_value(Moved { bookie, files }).expect("it has only text");
    show::print(&report, output, |out, Moved { bookie, files }| {
        writeln!(out, "bookie {bookie} is now in {}", files.join(" and "))?;
        Ok(Health::Healthy)
    })
}
