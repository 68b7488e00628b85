//! Finds the mapping of a lost source in the remote's namespaces.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use georepl_replicator::pulsar::__private::Origins;
use georepl_replicator::pulsar::policies::{Origin, Policies, Resource};

use super::Failover;
use crate::error::Error;
use crate::manager::pulsar::any_topic;
use crate::manager::{Rename, Retries};
use crate::pattern::Pattern;
use crate::source::pulsar::namespaces;

impl Failover {
    /// Adds the renames with which a replication has copied the selected namespaces' policies, and returns
    /// what the operator should know of that. A role that is no superuser finds only the renames within
    /// the tenants that the patterns name.
    pub async fn recall_mapping(&mut self) -> Vec<String> {
        let mut copies = BTreeMap::<String, Vec<String>>::new();
        for (original, name) in self.originals().await.unwrap_or_default() {
            let member = any_topic(&original);
            let is_selected = self.patterns.is_empty()
                || self.patterns.iter().any(|pattern| pattern.widened().matches(&member));
            if is_selected
                && self.remote.names.rename_of(&member).is_none()
                && !self.remote.names.leads_into(&name)
            {
                copies.entry(original).or_default().push(name);
            }
        }
        let (mut options, mut notes) = (Vec::new(), Vec::new());
        for (original, names) in copies {
            match &names[..] {
                [name] if *name == original => {}
                [name]
                    if let Ok(rename) = format!("{original}={name}").parse::<Rename>()
                        && let Some(names) = self.remote.names.with(rename.clone()) =>
                {
                    self.remote.names = names;
                    options.push(format!("--map {rename}"));
                }
                _ => notes.push(format!(
                    "warning: {original} was replicated to {}; choose the standby with --map",
                    names.join(" and to ")
                )),
            }
        }
        if !options.is_empty() {
            notes.push(format!(
                "as in the stored replication from {}, using {}",
                self.from,
                options.join(" ")
            ));
        }
        notes
    }

    /// Each namespace's name at the source, and at the remote. The failover reports a remote that fails.
    async fn originals(&self) -> Result<Vec<(String, String)>, Error> {
        let Some(cluster) = self.listing.source().pulsar() else { return Ok(Vec::new()) };
        let listed = match namespaces(cluster, &[Pattern::unchecked("*")]).await {
            Ok(all) => all,
            Err(_) => {
                let tenants = self.remote_patterns().into_iter().map(|pattern| pattern.full_glob());
                let whole =
                    |glob: String| String::from_iter(glob.split_inclusive('/').take(3)) + "*";
                namespaces(
                    cluster,
                    &Vec::from_iter(tenants.map(|glob| Pattern::unchecked(&whole(glob)))),
                )
                .await?
            }
        };
        if listed.is_empty() {
            return Ok(Vec::new());
        }
        let policies = &Policies::of_source(cluster);
        let read = |name: String| {
            async move {
                let namespace = Resource::Namespace(name.clone());
                let Ok(origins) = Retries::run(|| Origins::read(policies, &namespace)).await else {
                    return Vec::new();
                };
                let mut originals = BTreeSet::from_iter(origins.originals(&self.from));
                // An earlier release has stored no name.
                originals.extend(
                    origins
                        .knows(Origin::new(&self.from, &namespace, &namespace))
                        .then_some(&*name),
                );
                Vec::from_iter(
                    originals.into_iter().map(|original| (original.into(), name.clone())),
                )
            }
            .boxed()
        };
        Ok(self.listing.for_topics(&Vec::from_iter(listed), read).await?.concat())
    }
}
