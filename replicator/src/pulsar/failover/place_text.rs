//! A place as Pulsar prints a mark-delete position.

use georepl_cursor::Place;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::pulsar::client::ledgers::{ORIGIN, parse_place};

/// A place in a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct End(#[serde(with = "self")] Option<Place>);

impl End {
    pub(super) const fn at(place: Place) -> Self {
        Self(Some(place))
    }

    pub(super) fn place(self) -> Place {
        self.0.unwrap_or(ORIGIN)
    }
}

pub(crate) fn serialize<S: Serializer>(place: &Option<Place>, to: S) -> Result<S::Ok, S::Error> {
    place.map(|place| place.to_string()).serialize(to)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Place>, D::Error> {
    let place = serde_json::Value::deserialize(from)?.as_str().and_then(parse_place);
    place.map(Some).ok_or_else(|| D::Error::custom("expected LEDGER:ENTRY"))
}
