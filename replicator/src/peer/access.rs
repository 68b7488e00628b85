//! Which peers may write which topics.

use georepl_cursor::full_name;
use wildmatch::WildMatch;

use crate::partition::root;

/// An allow list of peers and topics. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access(Vec<Grant>);

#[derive(Clone, Debug, PartialEq)]
struct Grant {
    peer: WildMatch,
    topics: Vec<WildMatch>,
    /// The patterns as they were written, for plain topic names.
    plain_topics: Vec<WildMatch>,
}

impl Eq for Access {}

impl Access {
    /// Lets the clusters that match `peer` write the topics that match one of `topics`.
    ///
    /// `*` matches any text and `?` one character. `*` alone is every topic. Other short patterns
    /// are completed like topic names: `orders-*` is in `persistent://public/default/`, and
    /// `shop/eu/*` gets `persistent://`. A pattern also matches the partitions of its topics.
    ///
    /// A plain topic name, such as `orders` in a broker's own log, is compared with the pattern as it is written.
    #[must_use]
    pub fn allow(mut self, peer: &str, topics: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let complete = |pattern: &str| match pattern {
            _ if pattern == "*" || pattern.contains("://") => pattern.to_owned(),
            _ if pattern.contains('/') => format!("persistent://{pattern}"),
            _ => format!("persistent://public/default/{pattern}"),
        };
        let forms = |pattern: &str| (WildMatch::new(&complete(pattern)), WildMatch::new(pattern));
        let (topics, plain_topics) = topics.into_iter().map(|text| forms(text.as_ref())).unzip();
        self.0.push(Grant { peer: WildMatch::new(peer), topics, plain_topics });
        self
    }

    pub(super) fn allows_peer(&self, peer: &str) -> bool {
        self.0.iter().any(|grant| grant.peer.matches(peer))
    }

    pub(super) fn allows_topic(&self, peer: &str, topic: &str) -> bool {
        let matches = |pattern: &WildMatch| pattern.matches(topic) || pattern.matches(root(topic));
        // A region also takes `tenant/namespace/persistent/topic` for a Pulsar name.
        let is_plain = full_name(topic).is_ok_and(|name| !name.contains("://"));
        let allows = |grant: &Grant| {
            grant.topics.iter().any(matches) || (is_plain && grant.plain_topics.iter().any(matches))
        };
        self.0.iter().any(|grant| grant.peer.matches(peer) && allows(grant))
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

    #[test]
    fn plain_pattern_admits_no_topic_of_another_namespace() {
        let access = Access::default().allow("west", ["orders*", "*-events"]);
        for (topic, allowed) in [
            ("orders", true),
            ("orders/3", true),
            ("click-events", true),
            ("carts", false),
            ("persistent://other/team/click-events", false),
            ("other/team/persistent/click-events", false),
            ("orders/team/persistent/secret", false),
        ] {
            assert_eq!(access.allows_topic("west", topic), allowed, "{topic}");
        }
    }
}
