//! What a topic's restores have left undone. `replicate`, `status`, `why` and `verify` all read it here.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use georepl_cursor::{ManagedCursor, ManagedLedger, Offset, Progress};
use georepl_replicator::EmbeddedTopic;
use georepl_replicator::failback::{RestoreState, Sender};
use georepl_replicator::filter::Scope;
use georepl_replicator::message::Frame;

use super::search::resolve_position;
use crate::error::Error;
use crate::finding::Finding;
use crate::region::Region;
use crate::source::{Gap, RunOptions};

/// A cursor property: an operator does without the messages that only the remote has.
const GAP_ACCEPTED: &str = "gap-accepted";
const READ_BYTES: u64 = 1 << 20;

pub(crate) async fn state(region: &Region, topic: &ManagedLedger) -> Result<RestoreState, Error> {
    match region.open_handle(topic.name()).await {
        Some(open) => Ok(open.restore_state()),
        None => EmbeddedTopic::stored_restore_state(topic).await.map_err(Error::other),
    }
}

/// For the topic that is being refilled.
pub(super) fn describe_unfinished(state: &RestoreState) -> Option<String> {
    let from = state.unfinished_from()?;
    Some(format!("its restore from {from} has not finished; if that was interrupted, run it again"))
}

/// Warns of the topics that a replaced and restored region has not connected to. It may not know them.
pub(crate) fn describe_forgotten(senders: &[(String, Sender)]) -> Vec<Finding> {
    let mut latest = BTreeMap::<&str, &Sender>::new();
    for (_, sender) in senders {
        if sender.log > latest.get(&*sender.cluster).map_or(0, |known| known.log) {
            latest.insert(&sender.cluster, sender);
        }
    }
    let mut warnings = Vec::new();
    for (topic, Sender { cluster, instance, has_published, .. }) in senders {
        if *has_published
            && latest.get(&**cluster).is_some_and(|restored| restored.instance != *instance)
        {
            let detail = format!(
                "{cluster} was restored and has not replicated it since; restore it from \
                 here if {cluster} lacks it, and then replicate it from {cluster}"
            );
            warnings.push(Finding::new("not-restored", detail).topic(&**topic));
        }
    }
    warnings
}

/// Whether the cursor has begun a restore, and has not reached its end.
pub(crate) fn is_in_progress(cursor: &ManagedCursor) -> bool {
    let next = cursor.ledger().position_of(cursor.mark_delete_offset());
    next.is_some() && next < Scope::of(&cursor.progress(), false).restore_before
}

/// One topic of the cluster `local`, and its cursor for `remote`.
pub(crate) struct Restores<'a> {
    pub(crate) state: &'a RestoreState,
    pub(crate) cursor: &'a ManagedCursor,
    pub(crate) local: &'a str,
    pub(crate) remote: &'a str,
}

impl Restores<'_> {
    /// The messages of a lost cluster that only one side has after this topic's restore.
    pub(crate) fn gap(&self) -> Option<Gap> {
        let Self { state, cursor, local, remote } = *self;
        let progress = cursor.progress();
        if progress.others.contains_key(GAP_ACCEPTED) {
            return None;
        }
        let finding = match state.uneven_origin(&progress, remote) {
            _ if state.is_behind(&progress, local) => format!(
                "{remote} has messages of {local} that the restore lacked; replicate this topic from {remote} to {local} once"
            ),
            Some((origin, Ordering::Greater)) => format!(
                "{remote} has messages of {origin} that the restore lacked; replicate this topic from {remote} to {local} with --forward"
            ),
            Some((origin, _)) => format!(
                "{remote} lacks messages of {origin} that {local} has; once {remote} has replicated its own, delete \
                 this topic there and restore it from {local}"
            ),
            None => return None,
        };
        Some(Gap::new(Finding::new("gap", finding), false))
    }

    /// Describes the messages before `end` that have arrived since a spare was restored, unless they are
    /// forwarded to it.
    pub(crate) async fn left_out(
        &self,
        end: Offset,
        will_forward: bool,
    ) -> Result<Option<String>, Error> {
        let Self { state, cursor, remote, .. } = *self;
        let (topic, progress) = (cursor.ledger(), cursor.progress());
        let Some(restored) = Scope::of(&progress, false).restore_before else { return Ok(None) };
        if !state.is_spare(&progress, remote) || RunOptions::of(&progress).forwards {
            return Ok(None);
        }
        let from = resolve_position(topic, restored).unwrap_or_else(|_| topic.start());
        let Some((offset, origin)) =
            first_forwardable(cursor, self.local, remote, from..end).await?
        else {
            return Ok(None);
        };
        let remedy = match offset < cursor.mark_delete_offset() {
            true => format!("delete the topic in {remote}, and restore it again"),
            false if will_forward => return Ok(None),
            false => "add --forward to the restore to send them".to_owned(),
        };
        Ok(Some(format!(
            "messages of {origin} have arrived since the restore of {remote} began; {remedy}; if {origin} \
             replicates to {remote} itself, replicate without --restore instead"
        )))
    }
}

pub(super) async fn accept_gap(cursor: &ManagedCursor) -> Result<(), Error> {
    let accept = |progress: &mut Progress| _ = progress.others.insert(GAP_ACCEPTED.into(), 1);
    cursor.store_progress(accept).await.map_err(Error::other)
}

/// The first of these entries that the remote gets only by forwarding, with its origin.
pub(crate) async fn first_forwardable(
    cursor: &ManagedCursor,
    local: &str,
    remote: &str,
    mut entries: std::ops::Range<Offset>,
) -> Result<Option<(Offset, String)>, Error> {
    let [plain, forwarding] = [false, true].map(|forward| Scope::of(&cursor.progress(), forward));
    while !entries.is_empty() {
        for entry in cursor
            .ledger()
            .read(entries.start, entries.end, READ_BYTES)
            .await
            .map_err(Error::other)?
        {
            entries.start = entry.offset.plus(1);
            let Ok(frame) = Frame::parse(entry.payload) else { continue };
            let Ok(facts) = frame.facts() else { continue };
            let sends = |scope: Scope| scope.relay(&facts, entry.position, local, remote).is_some();
            if sends(forwarding) && !sends(plain) {
                return Ok(Some((
                    entry.offset,
                    facts.replicated_from().unwrap_or(local).to_owned(),
                )));
            }
        }
    }
    Ok(None)
}
