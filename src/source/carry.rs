//! What a replication takes to its remote beside the messages.

use std::collections::BTreeSet;

/// The same for a flag, a key of the configuration, a [`Remote`](crate::manager::Remote) and an anchor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Carry {
    /// Globs for subscription names.
    pub subscriptions: Vec<String>,
    /// Tenants, namespaces, policies, properties and a topic's termination.
    pub policies: bool,
    /// The policies include the grants and the tenants' admin roles.
    pub permissions: bool,
    /// The remote's namespaces that get the policies although they also have other topics.
    pub shared_namespaces: BTreeSet<String>,
}

impl Carry {
    /// Adds the other's policies, permissions and shared namespaces. The subscriptions stay.
    #[must_use]
    pub fn with_policies_of(mut self, other: &Self) -> Self {
        self.policies |= other.policies;
        self.permissions |= other.permissions;
        self.shared_namespaces.extend(other.shared_namespaces.iter().cloned());
        self
    }

    /// The options of `replicate`, each with its value if it takes one.
    pub fn options(&self) -> Vec<Vec<&str>> {
        let mut options = Vec::new();
        for glob in &self.subscriptions {
            options.push(match glob.as_str() {
                "*" => vec!["--subscriptions"],
                glob => vec!["--subscription", glob],
            });
        }
        options.extend(self.policies.then(|| vec!["--policies"]));
        options.extend(self.permissions.then(|| vec!["--permissions"]));
        options.extend(self.shared_namespaces.iter().map(|name| vec!["--shared-namespace", name]));
        options
    }
}
