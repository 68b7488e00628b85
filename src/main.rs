//! The `georepl` command.

mod allocator;
mod cli;
mod config;
mod control;
mod daemon;
mod http;
mod log_repeats;
mod open_files;
mod terminal;

#[tokio::main]
async fn main() -> std::process::ExitCode {
    tokio::spawn(allocator::release_freed_memory());
    cli::run().await
}
