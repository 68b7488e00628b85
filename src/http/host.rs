//! What the server needs from its process.

use async_trait::async_trait;
use georepl::{Admin, Error, TopicHeld};

use super::history::Sample;

/// The process that the server belongs to: the daemon or the demo.
#[async_trait]
pub(crate) trait Host: Send + Sync {
    fn admin(&self) -> &Admin;

    /// The state of each replication. It must not block.
    fn samples(&self) -> Vec<Sample>;

    /// Problems of the process itself, for the status page.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Sets the gauges of the process, before a scrape. It must not block.
    fn refresh_gauges(&self) {}

    /// Reads the configuration file again.
    async fn reload(&self) -> Result<(), Error> {
        Err(Error::invalid("this process has no configuration file"))
    }

    /// The HTTP address of the daemon that owns a topic.
    fn address_of(&self, _owner: &TopicHeld) -> Option<String> {
        None
    }
}
