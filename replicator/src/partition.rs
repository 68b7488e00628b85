//! The names of partitions.

/// The partitioned topic that `topic` is a partition of by its name, and which one.
pub fn partition_of(topic: &str) -> Option<(&str, u32)> {
    let (root, index) = topic.rsplit_once("-partition-")?;
    let number: u32 = index.parse().ok()?;
    (number.to_string() == index).then_some((root, number))
}

/// The topic that has the policies and schemas of `topic`: itself, unless it is a partition.
pub(crate) fn root(topic: &str) -> &str {
    partition_of(topic).map_or(topic, |(root, _)| root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_known_by_their_names() {
        assert_eq!(partition_of("t-partition-1-partition-20"), Some(("t-partition-1", 20)));
        for none in ["t", "t-partition-", "t-partition-01", "t-partition-+1", "t-partition-1-x"] {
            assert_eq!(partition_of(none), None);
        }
    }
}
