//! Serializes a position as `ledger:entry`. Not part of the stable API.

use georepl_cursor::Position;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub fn serialize<S: Serializer>(at: &Position, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(at)
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Position, D::Error> {
    String::deserialize(from)?.parse().map_err(D::Error::custom)
}

pub fn serialize_option<S: Serializer>(at: &Option<Position>, to: S) -> Result<S::Ok, S::Error> {
    at.map(|at| at.to_string()).serialize(to)
}

pub fn deserialize_option<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Position>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    text.map(|text| text.parse().map_err(D::Error::custom)).transpose()
}
