//! Keeps a run that has forgotten an option of the earlier ones from losing or repeating messages.

use std::collections::BTreeSet;

use georepl_cursor::ManagedCursor;
use georepl_replicator::filter::Scope;
use georepl_replicator::source::LogSource;

use crate::error::{Error, ErrorKind};
use crate::manager::job::Job;
use crate::source::region::restores::first_forwardable;
use crate::source::{RunOptions, has_sent};

/// Stores this run's options, and returns whether it must refuse the entries of other clusters.
///
/// A run that only drains the backlog adds to the stored options. One that follows replaces them.
pub(crate) async fn compare_options(job: &Job, cursor: &dyn LogSource) -> Result<bool, Error> {
    let Job { remote, options, replication, .. } = job;
    let (topic, progress) = (replication.topic(), cursor.progress());
    let (mut stored, there) = (RunOptions::of(&progress), remote.topic_name(topic));

    let earlier = stored.typed();
    let keeps_watermark = remote.producer.keeps_watermark();
    let may_have_sent = progress.last_published.is_some() || !keeps_watermark;
    if stored.topic.as_ref().is_some_and(|earlier| *earlier != there)
        && may_have_sent
        && !options.restore
    {
        replication.add_notice("an earlier run had another name for it at the remote; check --map");
    }
    let has_forgotten = stored.forwards && !options.forward;
    // Under a wrong name the handshake fails, and that run must leave no trace.
    if !(keeps_watermark && has_sent(&progress)) {
        stored.topic = Some(there.clone());
    }
    if stored.topic == Some(there) {
        stored.rename = remote.names.rename_of(topic).map(ToString::to_string);
    }
    stored.was_restore = options.restore && keeps_watermark;
    stored.forwards = options.forward || (has_forgotten && options.until_drained);
    if job.source.is_pulsar() && !(remote.carry.subscriptions.is_empty() && options.until_drained) {
        stored.carry.subscriptions.clone_from(&remote.carry.subscriptions);
    }
    if job.source.is_pulsar() {
        let keeps = options.until_drained;
        stored.carry.policies = remote.carry.policies || (keeps && stored.carry.policies);
        stored.carry.permissions = (remote.carry.policies && remote.carry.permissions)
            || (keeps && stored.carry.permissions);
        // Any run that copies the policies without the consent withdraws it.
        stored.carry.shared_namespaces.retain(|_| keeps && !remote.carry.policies);
        stored.carry.shared_namespaces.extend(remote.carry.shared_namespaces.iter().cloned());
    }
    note_dropped(job, &earlier, &mut stored);
    stored.store(cursor).await.map_err(|it| Error::new(ErrorKind::Unreachable, it))?;
    Ok(has_forgotten && options.until_drained)
}

/// Says which of the `earlier` options a run that follows has left out, and stores that for a cut-over.
fn note_dropped(job: &Job, earlier: &BTreeSet<String>, stored: &mut RunOptions) {
    let now = stored.typed();
    let is_dropped = |option: &String| {
        let is_included = option.starts_with("--subscription ") && now.contains("--subscriptions");
        !(now.contains(option) || is_included)
    };
    stored.dropped.retain(is_dropped);
    let dropped = Vec::from_iter(earlier.iter().filter(|option| is_dropped(option)).cloned());
    if dropped.is_empty() || job.options.until_drained {
        return;
    }
    let effect = match dropped.iter().any(|option| option == "--forward") {
        true => "; this one skips the entries of other clusters",
        false => "",
    };
    let notice = format!(
        "the last run had {}, which this one leaves out{effect}; if that is a mistake, restart it",
        dropped.join(" ")
    );
    if job.remote.logged_notices.lock().insert(notice.clone()) {
        job.log_notice(&notice);
    }
    if job.source.is_pulsar() {
        stored.dropped.extend(dropped);
    }
}

/// Fails if the backlog has an entry that the remote gets only by forwarding.
pub(crate) async fn refuse_forwardable(job: &Job, cursor: &ManagedCursor) -> Result<(), Error> {
    let backlog = cursor.mark_delete_offset()..cursor.ledger().end();
    match first_forwardable(cursor, job.source.name(), job.remote.name(), backlog).await? {
        Some(_) => Err(Error::refusal(Scope::NEEDS_FORWARD)),
        None => Ok(()),
    }
}
