//! Tells a remote region which of its copies a restored source has lost.
//!
//! Every handshake repeats that, but the link may stay down until the source is lost again. The remote may then be the
//! region that refills the source.

use georepl_cursor::Progress;
use georepl_replicator::__private::report_rejoin;
use georepl_replicator::Source;

use super::question::{Checked, in_time};
use crate::error::Error;
use crate::manager::remote::Remote;
use crate::region::Region;

/// `checked` has shown the conflict, and `progress` is the cursor's after the seek that has resolved it.
pub(crate) async fn report(
    region: &Region,
    remote: &Remote,
    Checked { cursor, remote_topic, received, .. }: &Checked,
    progress: &Progress,
) -> Result<(), Error> {
    if !received.has_history() {
        return Ok(());
    }
    let ids = (region.instance().await.map_err(Error::other)?, cursor.log);
    let source = Source { cluster: cursor.local.clone(), topic: remote_topic.clone() };
    in_time(remote, report_rejoin(&*remote.producer, &source, progress, ids)).await
}
