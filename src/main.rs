//! The `georepl` command.

mod cli;
mod config;
mod control;

#[tokio::main]
async fn main() -> std::process::ExitCode {
    cli::run().await
}
