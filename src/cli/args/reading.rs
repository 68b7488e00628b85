//! The flags that choose how a Pulsar source is read.

use clap::Args;
use georepl::manager::Shard;

use super::settings::byte_rate;
use crate::config::{BookieAddress, Location, Reading};
use crate::control::{Exit, Failure};

#[derive(Args)]
pub(crate) struct BookieArgs {
    /// Read a Pulsar source's closed ledgers directly from its bookies, such as
    /// zk://host:2181/ledgers. It changes nothing there, and the broker serves the rest
    #[arg(long, value_name = "ADDRESS", value_parser = BookieAddress::read)]
    from_bookies: Option<BookieAddress>,
    /// Maximum bytes per second from all bookies together [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = byte_rate, requires = "from_bookies")]
    bookie_byte_rate: Option<u64>,
}

impl BookieArgs {
    pub(crate) fn apply(self, from: Location, shard: Option<Shard>) -> Result<Location, Failure> {
        let flag = if self.from_bookies.is_some() { "--from-bookies" } else { "--shard" };
        let (bookies, bookie_bytes_per_second) = (self.from_bookies, self.bookie_byte_rate);
        from.with_reading(Reading { bookies, bookie_bytes_per_second, shard })
            .map_err(|why| Failure::new(Exit::Usage, format!("{flag}: {why}")))
    }
}
