//! The `run` and `reload` commands.

use std::path::PathBuf;

use clap::Args;

use super::common::{Output, RegionArg};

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
    /// Configuration file (TOML) [env: GEOREPL_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Validate the file and the secrets and certificates that it refers to, and exit
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Args)]
pub(crate) struct ReloadArgs {
    #[command(flatten)]
    pub(crate) at: RegionArg,
    /// The daemon's configuration file, instead of --region. A Pulsar source needs it [env: GEOREPL_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) output: Output,
}
