//! The `run` command.

use std::path::PathBuf;

use clap::Args;

pub(super) const EXAMPLES: &str = r#"Examples:
  georepl run --config georepl.toml --check
  georepl run --config georepl.toml

A minimal file:
  region = "data/west"
  [http]
  listen = "127.0.0.1:7680"
  [remote.east]
  url = "georepl://127.0.0.1:7650"
  [[rule]]
  match = "persistent://public/default/*"
  to = ["east"]"#;

#[derive(Args)]
pub(crate) struct RunArgs {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Validate the file and the secrets that it refers to, and exit
    #[arg(long)]
    pub(crate) check: bool,
}
