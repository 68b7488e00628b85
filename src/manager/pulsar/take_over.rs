//! Decides whether georepl can continue where Pulsar's own replicator is.

use georepl_replicator::pulsar::__private::{awaits_take_over, names_positions};
use georepl_replicator::pulsar::source::Checked;
use georepl_replicator::pulsar::{Grade, PulsarSource};

use crate::error::Error;

const NO_POSITIONS: &str = "Pulsar's replicator before 4.0.4 stores no positions with its copies, so the \
    subscriptions cannot move, and would get the whole history again; make a new copy instead, with georepl \
    migrate and --map to another namespace";
const TAKE_OVER: &str = "Pulsar's own replicator sends it to the remote; take over from that first, as \
    docs/operations/take-over.md describes";

/// Fails if a take-over of these topics cannot carry their subscriptions. One that has begun may go on.
pub async fn admit_take_over(source: &PulsarSource, topics: &[String]) -> Result<(), Error> {
    let Some(first) = topics.first() else { return Ok(()) };
    if Box::pin(names_positions(source, first)).await? {
        return Ok(());
    }
    for topic in topics {
        if !source.inspect(topic).await?.anchors.is_empty() {
            return Ok(());
        }
    }
    Err(Error::refusal(format!("cannot take over with the subscriptions: {NO_POSITIONS}")))
}

/// Fails a migration of a topic that only Pulsar's replicator sends to the remote. The source's own check reports a topic
/// that cannot be read.
pub async fn check_take_over(source: &PulsarSource, topic: &str, remote: &str) -> Option<Checked> {
    if !Box::pin(awaits_take_over(source, topic, remote)).await.ok()? {
        return None;
    }
    let is_possible = Box::pin(names_positions(source, topic)).await.unwrap_or(true);
    let detail = if is_possible { TAKE_OVER } else { NO_POSITIONS };
    Some(Checked::new(Some(topic), "take-over", (Grade::Failed, detail.into())))
}
