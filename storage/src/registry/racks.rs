//! Pulsar's rack metadata, as `pulsar-admin bookies set-bookie-rack` stores it in the znode `/bookies`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::placement::{Groups, Placement};

/// Rack metadata that is not in Pulsar's format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(r#"invalid rack metadata: {0}; expected {{"GROUP": {{"BOOKIE": {{"rack": "RACK"}}}}}}"#)]
pub struct InvalidRacks(String);

impl Placement {
    /// Reads racks in Pulsar's format: `{"default": {"bookie1:3181": {"rack": "/rack1"}}}`. The groups are
    /// Pulsar's isolation groups.
    ///
    /// # Errors
    /// [`InvalidRacks`].
    #[doc(hidden)]
    pub fn from_pulsar_json(json: &[u8]) -> Result<Self, InvalidRacks> {
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        if json.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        let groups: BTreeMap<String, BTreeMap<String, Map<String, Value>>> =
            serde_json::from_slice(json).map_err(|error| InvalidRacks(error.to_string()))?;
        let members = groups.iter().map(|(group, bookies)| {
            (group.clone(), bookies.keys().map(|bookie| bookie.as_str().into()).collect())
        });
        let members = match groups.is_empty() {
            true => Groups::None,
            false => Groups::Members(Arc::new(members.collect())),
        };
        let (mut by_hostname, mut by_id) = (Vec::new(), Vec::new());
        for (bookie, info) in groups.into_values().flatten() {
            let Some(rack) = info.get("rack").and_then(Value::as_str) else { continue };
            let hostname = info.get("hostname").and_then(Value::as_str);
            by_hostname.extend(hostname.map(|hostname| (hostname.to_owned(), rack.to_owned())));
            by_id.push((bookie, rack.to_owned()));
        }
        let mut placement = Self::new(by_hostname.into_iter().chain(by_id));
        placement.groups = members;
        Ok(placement)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn groups_are_merged_and_hostnames_name_bookies_too() {
        let json = br#"{"default": {"10.0.0.1:3181": {"rack": "r1", "hostname": "one"}},
                        "isolated": {"two:3181": {"rack": "/r2", "hostname": null}, "three:3181": {}}}"#;
        let placement = Placement::from_pulsar_json(json).unwrap();
        let racks = ["10.0.0.1:3181", "one:3181", "two:3181", "three:3181"]
            .map(|id| placement.rack_of(&id.into()));
        assert_eq!(racks, [Some("/r1"), Some("/r1"), Some("/r2"), None]);
        let error = Placement::from_pulsar_json(br#"{"b1:3181": "/r1"}"#).unwrap_err();
        assert!(error.to_string().contains("line 1"), "{error}");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_racks_or_an_error(bytes: Vec<u8>) {
            let has_racks = Placement::from_pulsar_json(&bytes).is_ok_and(|found| found.has_racks());
            prop_assert!(!has_racks);
        }
    }
}
