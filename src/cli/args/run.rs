//! The `run` and `reload` commands.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::Args;
use georepl::manager::Shard;

use super::common::{Output, RegionArg};
use crate::control::{Exit, Failure};

pub(super) const EXAMPLES: &str = r#"Examples:
  georepl run --config georepl.toml --check
  georepl run --config georepl.toml
  georepl run --config georepl.toml --watch --shards 3 --ordinal "$HOSTNAME"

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
    /// Reload when the file or one of its secret files changes
    #[arg(long)]
    pub(crate) watch: bool,
    /// Divide a Pulsar source among N daemons with the same file, instead of its key `shard`
    #[arg(long, value_name = "N", requires = "ordinal")]
    shards: Option<NonZeroU32>,
    /// This daemon among them: a number from 0, or a name that ends in one, such as the pod georepl-0
    #[arg(long, value_parser = ordinal, requires = "shards")]
    ordinal: Option<u32>,
}

impl RunArgs {
    pub(crate) fn shard(&self) -> Result<Option<Shard>, Failure> {
        let Some((ordinal, count)) = self.ordinal.zip(self.shards) else { return Ok(None) };
        let shard = format!("{}/{count}", u64::from(ordinal) + 1).parse();
        shard.map(Some).map_err(|_| {
            let why = format!(
                "the ordinal {ordinal} has no shard, because ordinals start at 0 and --shards is {count}; \
                 raise --shards for all daemons, or run fewer"
            );
            Failure::new(Exit::Usage, why)
        })
    }
}

fn ordinal(text: &str) -> Result<u32, &'static str> {
    let number = text.rsplit_once('-').map_or(text, |(_, number)| number);
    let number = number.parse().ok().filter(|_| !text.starts_with('-'));
    number.ok_or("expected a number from 0, or a name such as georepl-0")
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
