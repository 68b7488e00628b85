//! Keeps two topics of a Pulsar source from being sent to one topic of the remote.

use std::collections::BTreeSet;

use georepl_cursor::{Place, Position};
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::PulsarSource;
use georepl_replicator::verify::Digest;

use crate::error::{Cause, Error};
use crate::manager::Retries;
use crate::source::{Link, RunOptions};

pub(crate) const DELETE: &str = "delete the topic there if it has nothing that the source lacks";

/// The source's entry that a copy names.
#[derive(Clone, Copy)]
pub(crate) struct Original {
    pub(crate) position: Position,
    pub(crate) digest: Digest,
}

impl Original {
    /// `None` unless the topic has an entry with this position and content.
    pub(crate) async fn read(
        self,
        source: &PulsarSource,
        topic: &str,
    ) -> Result<Option<Frame>, Error> {
        let found = Box::pin(source.first_entry(topic, Place::before(self.position))).await?;
        let Some((position, entry)) = found else { return Ok(None) };
        let Ok(frame) = Frame::parse(entry) else { return Ok(None) };
        let has_content = frame.facts().is_ok_and(|facts| Digest::of(&facts) == self.digest);
        Ok((position == self.position && has_content).then_some(frame))
    }
}

/// Fails if a topic of the same name in another namespace is replicated to `there`, or has the
/// original of the `last` copy there. The positions in its copies would pass for this topic's. It searches
/// the two tenants, as far as the role may.
pub(crate) async fn refuse_merge(
    source: &PulsarSource,
    (topic, remote): Link<'_>,
    there: &str,
    last: Option<Original>,
    is_new: bool,
) -> Result<(), Error> {
    let mut others = BTreeSet::from([there.to_owned()]);
    let name = topic.splitn(5, '/').last().unwrap_or_default();
    for tenant in BTreeSet::from_iter([topic, there].iter().filter_map(|it| it.split('/').nth(2))) {
        others.extend(Box::pin(source.namesakes(tenant, name)).await?);
    }
    for other in others.into_iter().filter(|other| other != topic) {
        let mut retries = Retries::default();
        let state = loop {
            let error = match Box::pin(source.inspect_namesake(&other)).await {
                Ok(state) => break state,
                Err(error) => Error::from(error),
            };
            if !retries.follow(Some(&error)).await {
                return Err(Error::refusal(format!(
                    "the source's topic {other} may have the same name in {remote}, and cannot be \
                     inspected: {error}; repair or delete that topic"
                ))
                .with_cause(Cause::UnreadableNamesake));
            }
        };
        let Some(state) = state else { continue };
        // A rebuilt cluster reuses positions.
        if let Some(last) = last.filter(|it| state.ledgers.has(Place::after(it.position)))
            && last.read(source, &other).await?.is_some()
        {
            return Err(Error::refusal(format!(
                "{there} in {remote} has the copies of {other}, and cannot take those of a second \
                 topic; give this one its own name there, or {DELETE}"
            )));
        }
        let Some(anchor) = state.anchors.get(remote) else { continue };
        let name = RunOptions::of(&anchor.progress).topic;
        let is_taken = match anchor.progress.incarnation {
            // Each of two first runs stores its name before this check.
            0 => is_new && anchor.owner.is_some() && name.as_deref() == Some(there),
            _ => name.as_ref().unwrap_or(&other) == there,
        };
        if is_taken {
            return Err(Error::refusal(format!(
                "{there} in {remote} gets the copies of {other}, and cannot take those of a second \
                 topic; give this one its own name there, or end the other one's replication with \
                 georepl remote remove"
            )));
        }
    }
    Ok(())
}
