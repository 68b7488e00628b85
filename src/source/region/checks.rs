//! Records after how many of a remote's losses a topic was last compared with it.
//!
//! The record is the topic property `georepl.checked@REMOTE`. It is absent until the first loss.

use georepl_cursor::{ManagedCursor, ManagedLedger};

use crate::error::Error;
use crate::region::Region;

pub(crate) async fn read(topic: &ManagedLedger, remote: &str) -> u64 {
    topic
        .properties()
        .await
        .get(&property(remote))
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
}

pub(crate) async fn record(topic: &ManagedLedger, remote: &str, losses: u64) -> Result<(), Error> {
    if read(topic, remote).await == losses {
        return Ok(());
    }
    let value = (losses > 0).then(|| losses.to_string());
    topic.set_properties([(property(remote), value)]).await.map_err(Error::other)
}

/// Whether the remote may have lost entries that the cursor has passed.
pub(super) async fn is_due(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
) -> Result<bool, Error> {
    let progress = cursor.progress();
    let has_passed =
        progress.last_published.is_some() || cursor.mark_delete_offset() > cursor.ledger().start();
    if !has_passed || progress.loss.is_some() {
        return Ok(false);
    }
    Ok(read(cursor.ledger(), remote).await
        < region.losses_of(remote).await.map_err(Error::other)?)
}

fn property(remote: &str) -> String {
    format!("georepl.checked@{remote}")
}
