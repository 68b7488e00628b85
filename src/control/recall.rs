//! Gives a command the mapping and the options that it was not given, and tells its client.

use georepl::__private::{Carry, Recalled, Stranger, quote};
use georepl::Region;
use georepl::admin::Admin;
use georepl::manager::{NameMap, Rename};
use serde_json::json;

use super::failure::Failure;
use super::framing::{Inbox, Outbox};
use super::protocol::{Renames, Reply};
use crate::config::{Location, Remote};

/// A command's own part of a plan.
pub(super) struct Stated {
    pub(super) map: Renames,
    /// `None` if the command takes no policies from earlier runs.
    pub(super) carry: Option<Carry>,
}

impl Stated {
    /// Adds what the replications of these topics, or of all that `admin` selects, have stored.
    pub(super) async fn complete(
        &mut self,
        admin: &Admin,
        to: &Remote,
        topics: &[String],
        outbox: &mut Outbox,
    ) -> Result<(), Failure> {
        let recalled = recall(admin, to, &self.map.parse()?, topics).await;
        let mut repeated = options(&recalled.repeated);
        if let Some(carry) = &mut self.carry {
            let stated = carry.clone();
            *carry = stated.clone().with_policies_of(&recalled.carry);
            let added =
                carry.options().into_iter().filter(|option| !stated.options().contains(option));
            repeated.extend(added.flatten().map(quote));
        }
        let (remote, mut notes) = (to.label(), Vec::new());
        for stranger in &recalled.strangers {
            match describe(stranger, &remote) {
                refusal if stranger.is_older => return Err(Failure::failed(refusal)),
                warning => notes.push(format!("warning: {warning}")),
            }
        }
        if !repeated.is_empty() {
            notes.push(format!(
                "as in the stored replication to {remote}, using {}",
                repeated.join(" ")
            ));
        }
        if !recalled.reversed.is_empty() {
            let reversed = options(&recalled.reversed).join(" ");
            notes.push(format!(
                "the topics have come from {remote} under other names, so using {reversed}"
            ));
        }
        notes.extend(recalled.warning.map(|warning| format!("warning: {warning}")));
        self.map
            .0
            .extend(recalled.repeated.iter().chain(&recalled.reversed).map(Rename::to_string));
        if !notes.is_empty() {
            outbox.send(&Reply::Progress(json!({ "notes": notes }))).await?;
        }
        Ok(())
    }

    /// As [`complete`](Self::complete), until the client cancels the command.
    pub(super) async fn completed(
        mut self,
        admin: &Admin,
        to: &Remote,
        topics: &[String],
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Self, Failure> {
        tokio::select! {
            completed = Box::pin(self.complete(admin, to, topics, outbox)) => completed?,
            () = inbox.end() => return Err(Failure::interrupted("before the report was complete")),
        }
        Ok(self)
    }
}

/// A warning if a configuration lacks a mapping that the stored replications have. A daemon does not recall it.
pub(super) async fn missing_from_file(
    admin: &Admin,
    to: &Remote,
    names: &NameMap,
    topics: &[String],
) -> Option<String> {
    let Recalled { repeated, reversed, .. } = recall(admin, to, names, topics).await;
    let missing = Vec::from_iter(repeated.iter().chain(&reversed).map(Rename::to_string));
    (!missing.is_empty()).then(|| {
        format!(
            "the topics have other names in {}; add {missing:?} to the remote's map",
            to.label()
        )
    })
}

async fn recall(admin: &Admin, to: &Remote, given: &NameMap, topics: &[String]) -> Recalled {
    let name = match to {
        Remote::Region(Location::Directory(path)) if let Some(name) = Region::name_in(path) => name,
        _ => to.label(),
    };
    // The command itself reports a source that cannot be listed.
    let partitions =
        if topics.is_empty() { admin.topics().await } else { admin.partitions_of(topics).await };
    georepl::__private::recall(admin, &name, given, &partitions.unwrap_or_default()).await
}

fn describe(Stranger { namespace, is_older }: &Stranger, remote: &str) -> String {
    let glob = quote(&format!("{namespace}/*"));
    let doubt = if *is_older {
        "and is older than the topics that have, so it may be another team's"
    } else {
        "but is selected"
    };
    format!(
        "the namespace {namespace} has not come from {remote}, {doubt}; add --except {glob} to leave it, or \
         --match {glob} to move it too"
    )
}

fn options(renames: &[Rename]) -> Vec<String> {
    renames.iter().map(|rename| format!("--map {}", quote(&rename.to_string()))).collect()
}
