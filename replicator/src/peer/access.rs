//! Which peers may write which topics.

use wildmatch::WildMatch;

use crate::partition::root;

/// An allow list of peers and topics. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access(Vec<Grant>);

#[derive(Clone, Debug, PartialEq)]
struct Grant {
    peer: WildMatch,
    topics: Vec<WildMatch>,
}

impl Eq for Access {}

impl Access {
    /// Lets the clusters that match `peer` write the topics that match one of `topics`.
    ///
    /// `*` matches any text and `?` one character. `*` alone is every topic. Other short patterns
    /// are completed like topic names: `orders-*` is in `persistent://public/default/`, and
    /// `shop/eu/*` gets `persistent://`. A pattern also matches the partitions of its topics.
    #[must_use]
    pub fn allow(mut self, peer: &str, topics: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let complete = |pattern: &str| match pattern {
            _ if pattern == "*" || pattern.contains("://") => pattern.to_owned(),
            _ if pattern.contains('/') => format!("persistent://{pattern}"),
            _ => format!("persistent://public/default/{pattern}"),
        };
        let topics = topics.into_iter().map(|pattern| WildMatch::new(&complete(pattern.as_ref())));
        self.0.push(Grant { peer: WildMatch::new(peer), topics: topics.collect() });
        self
    }

    pub(super) fn allows_peer(&self, peer: &str) -> bool {
        self.0.iter().any(|grant| grant.peer.matches(peer))
    }

    pub(super) fn allows_topic(&self, peer: &str, topic: &str) -> bool {
        let matches = |pattern: &WildMatch| pattern.matches(topic) || pattern.matches(root(topic));
        self.0.iter().any(|grant| grant.peer.matches(peer) && grant.topics.iter().any(matches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_may_write_only_its_own_patterns() {
        let access = Access::default().allow("west", ["orders", "shop/eu/*"]).allow("lab-*", ["*"]);
        for (peer, topic, allowed) in [
            ("west", "persistent://public/default/orders", true),
            ("west", "persistent://public/default/orders-partition-3", true),
            ("west", "persistent://public/default/orders-partition-x", false),
            ("west", "persistent://public/default/orders-partition-+1", false),
            ("west", "persistent://public/default/orders-partition-01", false),
            ("west", "persistent://public/default/orders2", false),
            ("west", "persistent://shop/eu/carts", true),
            ("west", "persistent://shop/us/carts", false),
            ("West", "persistent://shop/eu/carts", false),
            ("lab-1", "persistent://shop/us/carts", true),
            ("north", "persistent://public/default/orders", false),
        ] {
            assert_eq!(access.allows_topic(peer, topic), allowed, "{peer} {topic}");
        }
        assert!(access.allows_peer("lab-2") && !access.allows_peer("north"));
    }
}
