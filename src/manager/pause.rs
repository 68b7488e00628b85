//! The record of a paused replication. It is a topic property, so it survives the process.
//!
//! | property of the topic | value |
//! |---|---|
//! | `georepl.paused@REMOTE` | when it was paused, in milliseconds since 1970 |

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use georepl_cursor::ManagedLedger;

use crate::error::Error;

/// For how long the replication has been paused. `None` if it is not paused.
pub(crate) async fn paused_for(topic: &ManagedLedger, remote: &str) -> Option<Duration> {
    let since = topic.properties().await.remove(&property(remote))?;
    Some(since.parse().map_or(Duration::ZERO, |ms| now().saturating_sub(Duration::from_millis(ms))))
}

/// Writes or removes the record. Returns whether that changed anything.
pub(crate) async fn record(
    topic: &ManagedLedger,
    remote: &str,
    paused: bool,
) -> Result<bool, Error> {
    if paused_for(topic, remote).await.is_some() == paused {
        return Ok(false);
    }
    let value = paused.then(|| now().as_millis().to_string());
    topic.set_properties([(property(remote), value)]).await.map_err(Error::other)?;
    Ok(true)
}

/// The explanation of a paused replication.
pub(crate) fn describe(remote: &str) -> String {
    format!("an operator paused the replication; resume it with georepl resume --remote {remote}")
}

fn property(remote: &str) -> String {
    format!("georepl.paused@{remote}")
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
