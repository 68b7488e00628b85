//! The `georepl` command.

mod cli;
mod config;
mod control;
mod daemon;
mod http;

#[tokio::main]
async fn main() -> std::process::ExitCode {
    cli::run().await
}
