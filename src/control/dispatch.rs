//! Maps each command to an operation of the library.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use georepl::__private::{counted, remove_drained, with_remote};
use georepl::admin::{Admin, BookieState, Quorums};
use georepl::manager::SubscriptionStore;
use georepl::replicator::Source;
use georepl::storage::QuorumSizes;
use georepl::{Absent, Error, Region};
use serde_json::{Value, json};

use super::attach::{Attached, connect_or_open};
use super::failure::Failure;
use super::framing::{Duplex, Inbox, Outbox};
use super::ledgers::LedgerServer;
use super::owner::Owner;
use super::protocol::{
    Changed, Command, Globs, Move, OwnerInfo, Purpose, Run, Settle, Settled, StatsOrError, position,
};
use super::recall::Stated;
use super::request::{self, Accepted, ProgressSender, cancellable, report, with_progress};
use super::{
    autorecovery, consume, copies, cutover, peer, publish, pulsar, replicate, retention, session,
    source, verify, watermarks,
};
use crate::config::{Location, Remote};

/// How long a shutdown waits for `consume` to take its output.
const READER_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to the region's owner process, or makes this process the owner. Waits up to `timeout`
/// for an owner that is starting or exiting.
pub(crate) async fn attach(
    location: &Location,
    absent: Absent,
    timeout: Duration,
    purpose: Purpose,
) -> Result<Attached, Failure> {
    connect_or_open(location, Region::builder().absent(absent), timeout, purpose, serve).await
}

pub(super) fn serve(owner: Arc<Owner>, stream: Box<dyn Duplex>) -> BoxFuture<'static, ()> {
    async move {
        let accepted = request::accept(stream, || owner.in_place()).await;
        let Some(Accepted { command, mut inbox, mut outbox }) = accepted else { return };
        let is_change = command.changes_metadata();
        let is_read = matches!(command, Command::Consume(_));
        let respond = async {
        let outcome = tokio::select! {
            outcome = execute(&owner, command, &mut inbox, &mut outbox) => outcome,
            failure = owner.metadata_fails(), if is_change => Err(Failure::failed(format!(
                "{failure}; the command may take effect once that is fixed, so check with georepl status"
            ))),
        };
        request::respond(&mut outbox, outcome).await;
        };
        // A reader that has paused must not keep the region locked. It resumes with the next owner.
        let overdue = owner.closing().then(|()| tokio::time::sleep(READER_TIMEOUT));
        tokio::select! {
            () = respond => {}
            () = overdue, if is_read => {}
        }
    }
    .boxed()
}

async fn execute(
    owner: &Owner,
    command: Command,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Value, Failure> {
    let progress = ProgressSender::default();
    let sender = progress.clone();
    let (globs, command) = match command {
        Command::Matching { patterns, command } => (patterns, *command),
        command => (Globs::default(), command),
    };
    let admin = &owner.admin.clone().matching(globs.parse()?).on_progress(move |done, total| {
        sender.send_replace(json!({ "looked_at": done, "of": total }));
    });
    source::admit(admin, &command)?;
    let is_stream =
        matches!(command, Command::Publish { .. } | Command::Consume(_) | Command::Replicate(_));
    let _stream = is_stream.then(|| owner.admit_stream()).transpose()?;
    Ok(match command {
        Command::Owner => report(OwnerInfo {
            region: owner.name().to_owned(),
            process: std::process::id(),
            purpose: owner.purpose,
        }),
        Command::HandOver => report(owner.request_handover()),
        Command::Matching { .. } => {
            return Err(Failure::failed("invalid request: nested patterns"));
        }
        Command::Cutover(request) => {
            cutover::serve(admin, request, inbox, outbox, &progress).await?
        }
        Command::Publish { so_far } => report(publish::run(owner, so_far, inbox, outbox).await?),
        Command::Consume(request) => report(consume::run(owner, request, inbox, outbox).await?),
        Command::Replicate(request) => report(replicate::run(owner, request, inbox, outbox).await?),
        Command::Receive(request) => report(session::serve(owner, request, inbox, outbox).await?),
        Command::Verify { to, map, topics, patterns } => {
            let topics = replicate::named_or_matching(admin, topics, &patterns).await?;
            let Stated { map, .. } =
                Stated { map, carry: None }.completed(admin, &to, &topics, inbox, outbox).await?;
            Box::pin(verify::run(owner, (to, map.parse()?, topics), inbox, outbox)).await?
        }
        Command::Copies { cluster, topic } => {
            let source = Source { cluster: cluster.into(), topic: topic.into() };
            report(copies::send(owner, source, outbox).await?)
        }
        Command::StoreSubscriptions { topic, positions } => {
            report(owner.region()?.store_subscriptions(&topic, positions).await.map(|()| topic)?)
        }
        Command::StoreSchemas { topic, history } => {
            report(owner.region()?.store_schemas(&topic, history).await.map(|()| topic)?)
        }
        Command::StorePolicies(record) => {
            report(owner.region()?.store_policies(record).await.map(|()| true)?)
        }
        Command::UpdateRuns(update) => {
            report(owner.region()?.update_runs(update).await.map(|()| true)?)
        }
        Command::Watermarks { cluster, topics } => {
            report(watermarks::serve(owner, cluster, topics).await?)
        }
        Command::IsUnused { topic } => report(owner.region()?.is_unused(&topic).await?),
        Command::Ledger(command) => {
            LedgerServer::of(admin)?.execute(command, inbox, outbox).await?
        }
        Command::AutoRecovery(request) => {
            let shutdown = owner.closing().map(|()| owner.shut_down("run the command again"));
            Box::pin(autorecovery::run(owner.region()?.client(), request, inbox, outbox, shutdown))
                .await?
        }
        Command::Check { to, topics, map, patterns } => {
            let topics = replicate::named_or_matching(admin, topics, &patterns).await?;
            let mut stated = Stated { map, carry: None };
            if patterns.planned.is_empty() {
                stated = stated
                    .completed(admin, &Remote::Pulsar(to.clone()), &topics, inbox, outbox)
                    .await?;
            }
            let check = Box::pin(pulsar::check(admin, &to, stated.map.parse()?, &topics));
            cancellable(inbox, outbox, &progress, check).await?
        }
        Command::CheckPeer { to, map, topics, patterns } => {
            let topics = replicate::named_or_matching(admin, topics, &patterns).await?;
            let mut stated = Stated { map, carry: None };
            if patterns.planned.is_empty() {
                stated = stated
                    .completed(admin, &Remote::Peer(to.clone()), &topics, inbox, outbox)
                    .await?;
            }
            let check = Box::pin(peer::check(admin, &to, stated.map.parse()?, &topics));
            cancellable(inbox, outbox, &progress, check).await?
        }
        Command::Reload { config } => {
            let (region, process) = (owner.name(), std::process::id());
            let no_daemon = || {
                Failure::failed(format!(
                    "process {process} owns region {region}, and is not a running georepl run"
                ))
            };
            owner.reloader.get().ok_or_else(no_daemon)?(config).await?;
            report(OwnerInfo { region: region.to_owned(), process, purpose: owner.purpose })
        }
        Command::CheckSource { to, policies, map, topics, patterns } => {
            let topics = replicate::named_or_matching(admin, topics, &patterns).await?;
            let subscriptions =
                Vec::from_iter(patterns.planned.iter().flat_map(|plan| plan.subscriptions.clone()));
            let carry = policies.carry(&subscriptions);
            let mut stated =
                Stated { map, carry: (!policies.replaces_stored).then(|| carry.clone()) };
            let admin = &admin.clone().matching(patterns.parse()?);
            // A daemon would use only what its file says.
            if let Some(to) = to.clone().filter(|to| to.has_admin() && patterns.planned.is_empty())
            {
                stated =
                    stated.completed(admin, &Remote::Pulsar(to), &topics, inbox, outbox).await?;
            }
            let (names, carry) = (stated.map.parse()?, stated.carry.unwrap_or(carry));
            let check =
                Box::pin(source::check(admin, to.as_ref(), &names, &carry, &topics, &patterns));
            cancellable(inbox, outbox, &progress, check).await?
        }
        Command::Status { topics, standbys, configured } => {
            cancellable(
                inbox,
                outbox,
                &progress,
                source::status(admin, &topics, &globs.planned, &standbys, &configured),
            )
            .await?
        }
        Command::Why { topics, configured } => {
            cancellable(inbox, outbox, &progress, source::why(admin, &topics, &configured)).await?
        }
        Command::StatsInternal { topic } => {
            cancellable(inbox, outbox, &progress, admin.internal_stats(&topic)).await?
        }
        Command::AllStatsInternal => {
            cancellable(inbox, outbox, &progress, all_stats(admin)).await?
        }
        Command::Move { topic, remote, how, run, consent } => {
            let mode = run.mode(consent);
            report(match how {
                Move::Seek(to) => admin.seek(&topic, &remote, to.at(), mode).await?,
                Move::SeekTime(time) => admin.seek_to_time(&topic, &remote, time, mode).await?,
                Move::Skip(entries) => admin.skip(&topic, &remote, entries, mode).await?,
                Move::Clear => admin.clear_backlog(&topic, &remote, mode).await?,
            })
        }
        Command::Quarantine { topic, remote } => report(admin.quarantined(&topic, &remote).await?),
        Command::Settle { topic, remote, ledger, entry, how, run, consent } => {
            let (at, mode) = (position(ledger, entry), run.mode(consent));
            match how {
                Settle::Release => admin.release(&topic, &remote, at, mode).await?,
                Settle::Discard => admin.discard(&topic, &remote, at, mode).await?,
            }
            report(Settled { topic, remote, position: at.to_string(), how, done: run == Run::Real })
        }
        Command::Quorums { set } => {
            if let Some(Quorums { ensemble, write, ack }) = set {
                let sizes = QuorumSizes::new(ensemble, write, ack).map_err(Error::invalid)?;
                owner.region()?.set_quorums(sizes).await.map_err(Failure::failed)?;
                tracing::warn!(ensemble, write, ack, "an operator changed the quorums");
            }
            report(Quorums::from(owner.region()?.quorums()))
        }
        Command::Remotes => cancellable(inbox, outbox, &progress, admin.remotes()).await?,
        Command::RemoveRemote { remote, topics, run, consent, if_drained } => {
            let remove = |admin| {
                let (remote, topics) = (&remote, &topics);
                async move { remove_drained(&admin, remote, topics, run.mode(consent)).await }
            };
            let remove = match if_drained {
                true => watermarks::asking((owner, admin), &remote, None, remove).boxed(),
                false => admin.remove_remote(&remote, &topics, run.mode(consent)).boxed(),
            };
            report(with_progress(outbox, progress.subscribe(), Value::clone, remove).await?)
        }
        Command::Resend { remote, to: Some(Remote::Pulsar(to)), topics, run, consent }
            if admin.manager().has_pulsar_source() =>
        {
            let to = pulsar::require_name(&to, &remote)?;
            let (stated, address) =
                (Stated { map: <_>::default(), carry: None }, Remote::Pulsar(to.clone()));
            let names =
                stated.completed(admin, &address, &topics, inbox, outbox).await?.map.parse()?;
            let admin = with_remote(admin, pulsar::named(admin, &to, &remote, &names, false)?);
            let resend = admin.resend(&remote, &topics, run.mode(consent)).boxed();
            cancellable(inbox, outbox, &progress, resend).await?
        }
        Command::Resend { remote, to, topics, run, consent } => {
            let (remote, topics, mode) = (&remote, &topics, run.mode(consent));
            let resend = |admin: Admin| async move { admin.resend(remote, topics, mode).await };
            let resend = watermarks::asking((owner, admin), remote, to, resend).boxed();
            report(with_progress(outbox, progress.subscribe(), Value::clone, resend).await?)
        }
        Command::Rejoin { remote, to, map, topics, run, consent } => {
            let rejoin =
                watermarks::rejoin((owner, admin), &remote, to, map, &topics, run.mode(consent));
            report(with_progress(outbox, progress.subscribe(), Value::clone, rejoin.boxed()).await?)
        }
        Command::Pause { remote, topics, paused } => {
            let change = match paused {
                true => admin.pause_remote(&remote, &topics).boxed(),
                false => admin.resume_remote(&remote, &topics).boxed(),
            };
            report(with_progress(outbox, progress.subscribe(), Value::clone, change).await?)
        }
        Command::Topics => report(admin.topics().await?),
        Command::Retention { topic, seconds, bytes, run, consent } => {
            report(retention::set(admin, topic, seconds, bytes, run.mode(consent)).await?)
        }
        Command::RemoveRetention { topic, run, consent } => {
            report(retention::remove(admin, topic, run.mode(consent)).await?)
        }
        Command::TrimTopic { topic } => {
            let mut what = format!("deleted {}", counted(admin.trim(&topic).await?, "ledger"));
            if admin.bookies().iter().any(|it| it.state == BookieState::ReadOnly) {
                what += "; a bookie is still read-only; free disk space, or shorten a retention; only whole \
                         ledgers are deleted, so a topic with one large ledger needs --size 0, which deletes \
                         all its consumed messages";
            }
            report(Changed { topic, what })
        }
        Command::TerminateTopic { topic, consent } => {
            let what = match admin.terminate(&topic, consent.mode()).await? {
                Some(last) => format!("terminated after {last}"),
                None => "terminated while empty".to_owned(),
            };
            report(Changed { topic, what })
        }
        Command::DeleteTopic { topic, consent } => {
            let what = match admin.delete(&topic, consent.mode()).await? {
                Some(entries) => format!("deleted with {entries} entries"),
                None => "deleted without opening it".to_owned(),
            };
            report(Changed { topic, what })
        }
    })
}

async fn all_stats(admin: &Admin) -> Result<BTreeMap<String, StatsOrError>, Error> {
    let stats = admin.all_internal_stats().await?.into_iter().map(|(topic, stats)| match stats {
        Ok(stats) => (topic, StatsOrError::Stats(Box::new(stats))),
        Err(error) => (topic, StatsOrError::Error { error: error.to_string() }),
    });
    Ok(stats.collect())
}
