//! The record of a paused replication. It is a topic property, so it survives the process.
//!
//! | property of the topic | value |
//! |---|---|
//! | `georepl.paused@REMOTE` | when it was paused, in milliseconds since 1970 |

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_cursor::ManagedLedger;

use crate::error::Error;
use crate::source::{age, now_ms};

/// For how long the replication has been paused. `None` if it is not paused.
pub(crate) fn paused_for(properties: &BTreeMap<String, String>, remote: &str) -> Option<Duration> {
    properties.get(&property(remote)).map(|since| age(since))
}

/// Writes or removes the record. Returns whether that changed anything.
pub(super) async fn record(
    topic: &ManagedLedger,
    remote: &str,
    paused: bool,
) -> Result<bool, Error> {
    if paused_for(&topic.properties().await, remote).is_some() == paused {
        return Ok(false);
    }
    let value = paused.then(|| now_ms().to_string());
    topic.set_properties([(property(remote), value)]).await.map_err(Error::other)?;
    Ok(true)
}

fn property(remote: &str) -> String {
    format!("georepl.paused@{remote}")
}
