//! Shows and changes a topic's retention, for the socket and for HTTP.

use std::time::Duration;

use georepl::Error;
use georepl::admin::{Admin, Mode, RetentionChange};
use georepl::cursor::Retention;

use super::protocol::{Bound, Retained};

/// Without a limit, it only reports the retention.
pub(crate) async fn set(
    admin: &Admin,
    topic: String,
    seconds: Option<Bound>,
    bytes: Option<Bound>,
    mode: Mode,
) -> Result<Retained, Error> {
    let is_change = seconds.or(bytes).is_some();
    if !is_change && admin.inspect_topic(&topic).await?.own_retention().await.is_none() {
        return remove(admin, topic, Mode::DryRun).await;
    }
    let mode = if is_change { mode } else { Mode::DryRun };
    let change = |retention: &mut Retention| {
        retention.time = seconds.map_or(retention.time, |it| it.limit().map(Duration::from_secs));
        retention.bytes = bytes.map_or(retention.bytes, Bound::limit);
    };
    Ok(report(admin.update_retention(&topic, change, mode).await?, topic, mode))
}

pub(crate) async fn remove(admin: &Admin, topic: String, mode: Mode) -> Result<Retained, Error> {
    let change = admin.remove_retention(&topic, mode).await?;
    Ok(Retained { default: true, ..report(change, topic, mode) })
}

fn report(change: RetentionChange, topic: String, mode: Mode) -> Retained {
    Retained {
        topic,
        seconds: change.retention.time.map(|time| time.as_secs()),
        bytes: change.retention.bytes,
        default: false,
        done: mode != Mode::DryRun,
        deleted_ledgers: change.deleted.ledgers,
        deleted_entries: change.deleted.entries,
    }
}
