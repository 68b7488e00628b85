//! Runs a cut-over for a client, and passes on its declaration of the stop.

use georepl::__private::with_carry;
use georepl::Error;
use georepl::admin::{Admin, CutoverOptions};
use serde_json::Value;
use tokio::sync::watch;

use super::failure::Failure;
use super::framing::{Frame, Inbox, Outbox, parse};
use super::protocol::{CutoverRequest, Declaration, Run};
use super::pulsar;
use super::recall::Stated;
use super::request::{PROGRESS_INTERVAL, ProgressSender, report, until_cancelled};
use crate::config::Remote;

pub(super) async fn serve(
    admin: &Admin,
    mut request: CutoverRequest,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
    progress: &ProgressSender,
) -> Result<Value, Failure> {
    let (to, topics) = (Remote::Pulsar(request.to.clone()), &request.topics);
    let stated = Stated { map: request.map, carry: Some(request.policies.carry(&[])) };
    let Stated { map, carry } = stated.completed(admin, &to, topics, inbox, outbox).await?;
    request.map = map;
    // The cut-over takes the other options from each topic's own anchor.
    request.policies.shared_namespaces =
        carry.into_iter().flat_map(|carry| carry.shared_namespaces).collect();
    let (declare, stopped) = watch::channel(false);
    let cutover = Box::pin(cut_over(admin, request, stopped, progress));
    until_cancelled(listen(inbox, declare), outbox, progress, cutover).await
}

/// Returns once the client has cancelled the command, or has left.
async fn listen(inbox: &mut Inbox, declare: watch::Sender<bool>) {
    let Ok(Some(Frame::Json(message))) = inbox.next().await else { return };
    declare.send_replace(matches!(parse(&message), Ok(Declaration::Stopped)));
    drop(declare);
    inbox.end().await;
}

async fn cut_over(
    admin: &Admin,
    request: CutoverRequest,
    stopped: watch::Receiver<bool>,
    progress: &ProgressSender,
) -> Result<Value, Error> {
    let CutoverRequest {
        to,
        map,
        topics,
        subscriptions,
        accept,
        run,
        forward,
        full,
        terminate,
        policies,
        live,
        undo,
    } = request;
    let unnamed =
        || Error::invalid("cutover needs the remote's cluster name; end its address with #NAME");
    let remote = pulsar::named(admin, &to, to.name().ok_or_else(unnamed)?, &map.parse()?, true)?;
    let mut options = CutoverOptions::default();
    (options.dry_run, options.accept) = (run == Run::Dry, accept);
    (options.forward, options.full, options.terminate) = (forward, full, terminate);
    options.rehearse = live.rehearse;
    options.wait = live.wait;
    options.history = live.history;
    options.stopped = live.declares_stop.then_some(stopped);
    options.timeout = live.timeout;
    options.consumers_only = live.consumers_only;
    let remote = with_carry(remote, policies.carry(&subscriptions));
    if undo {
        return Box::pin(georepl::__private::undo(admin, &remote, &topics, &options))
            .await
            .map(report);
    }
    let mut cutover = admin.cutover(&remote, &topics, &options);
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut cutover).await {
            Ok(result) => return result.map(report),
            Err(_) => drop(progress.send_replace(report(&*options.progress.borrow()))),
        }
    }
}
