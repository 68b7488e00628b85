//! The types of the configuration file's values.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use toml::value::Datetime;

use crate::config::{BookieAddress, Location, Reference, Remote};

/// A value that is written as a string, and for some types as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Text<T>(pub(crate) T);

pub(crate) trait FromText: Sized {
    /// Completes "expected ...".
    const EXPECTED: &str;
    /// Whether it may be one of TOML's own times.
    const TAKES_TIME: bool = false;

    /// An error must not repeat the text, which may be a secret.
    fn from_text(text: &str) -> Result<Self, String>;

    fn from_number(_: i64) -> Option<Self> {
        None
    }
}

fn expected<T: FromText>() -> String {
    format!("expected {}", T::EXPECTED)
}

impl<'de, T: FromText> Deserialize<'de> for Text<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Scalar<T>(std::marker::PhantomData<T>);

        impl<'de, T: FromText> Visitor<'de> for Scalar<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(T::EXPECTED)
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
                T::from_text(text).map_err(E::custom)
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
                T::from_number(number).ok_or_else(|| E::custom(expected::<T>()))
            }

            /// The parser presents a time without quotes as a map.
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
                match Datetime::deserialize(MapAccessDeserializer::new(map)) {
                    Ok(time) if T::TAKES_TIME => self.visit_str(&time.to_string()),
                    _ => Err(A::Error::custom(expected::<T>())),
                }
            }
        }

        deserializer.deserialize_any(Scalar(std::marker::PhantomData)).map(Self)
    }
}

impl FromText for Duration {
    const EXPECTED: &str =
        r#"a duration of 1 ms to 100 years with its unit, such as "30s" or "7d""#;

    fn from_text(text: &str) -> Result<Self, String> {
        let range = Self::from_millis(1)..=Self::from_secs(100 * 366 * 24 * 60 * 60);
        let duration = humantime::parse_duration(text).ok();
        duration.filter(|it| range.contains(it)).ok_or_else(expected::<Self>)
    }
}

/// A positive number of bytes, or of bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size<const IS_RATE: bool = false>(pub(crate) NonZeroU64);

pub(crate) type ByteRate = Size<true>;

impl<const IS_RATE: bool> FromText for Size<IS_RATE> {
    const EXPECTED: &str = r#"a positive size, such as "64MiB" or "500kB""#;

    fn from_text(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let per_second = text.strip_suffix("/s").filter(|_| IS_RATE);
        let size = per_second.unwrap_or(text).trim_end();
        let is_bits =
            size.ends_with('b') && (per_second.is_some() || size.contains(char::is_uppercase));
        if is_bits || ["bit", "bits", "bps"].iter().any(|it| size.ends_with(it)) {
            return Err(format!(
                "{}; a lower-case b can mean bits, so write B for bytes",
                expected::<Self>()
            ));
        }
        let size = size.parse::<bytesize::ByteSize>().ok();
        size.and_then(|size| NonZeroU64::new(size.0)).map(Self).ok_or_else(expected::<Self>)
    }

    fn from_number(bytes: i64) -> Option<Self> {
        NonZeroU64::new(bytes.try_into().ok()?).map(Self)
    }
}

impl<const IS_RATE: bool> Text<Size<IS_RATE>> {
    pub(crate) fn bytes(self) -> NonZeroU64 {
        self.0.0
    }
}

/// A limit of a retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit<T>(pub(crate) Option<T>);

impl<T: FromText> FromText for Limit<T> {
    const EXPECTED: &str = r#"a limit with its unit, such as "7d" or "10GiB", or "unlimited""#;

    fn from_text(text: &str) -> Result<Self, String> {
        if ["forever", "unlimited"].iter().any(|it| text.eq_ignore_ascii_case(it)) {
            return Ok(Self(None));
        }
        // Pulsar's retention is in minutes and megabytes, so a bare number is ambiguous.
        if !text.contains(char::is_alphabetic) {
            return Err(expected::<Self>());
        }
        T::from_text(text)
            .map(|it| Self(Some(it)))
            .map_err(|why| format!(r#"{why}, or "unlimited""#))
    }
}

impl FromText for SocketAddr {
    const EXPECTED: &str = r#"an IP address and a port, such as "127.0.0.1:7680" or "[::]:7680""#;

    fn from_text(text: &str) -> Result<Self, String> {
        let port = text.strip_prefix("localhost:");
        let text = port.map_or_else(|| text.to_owned(), |port| format!("127.0.0.1:{port}"));
        text.parse().map_err(|_| expected::<Self>())
    }
}

impl FromText for Reference {
    const EXPECTED: &str = r#""file:PATH" or "env:NAME"; this file holds no secrets"#;

    fn from_text(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| expected::<Self>())
    }
}

impl FromText for Location {
    const EXPECTED: &str = r#"a directory or an address such as "zk://host:2181/ledgers#west""#;

    fn from_text(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err(expected::<Self>());
        }
        Self::read(text.into()).map_err(|error| error.to_string())
    }
}

impl FromText for BookieAddress {
    const EXPECTED: &str = Self::EXPECTED;

    fn from_text(text: &str) -> Result<Self, String> {
        Self::read(text)
    }
}

impl FromText for georepl::manager::Shard {
    const EXPECTED: &str = r#"a shard from "1/N" to "N/N", such as "2/4""#;

    fn from_text(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| expected::<Self>())
    }
}

impl FromText for Remote {
    const EXPECTED: &str =
        r#"an address such as "georepl+tls://host:7650" or "pulsar://host:6650", or a directory"#;

    fn from_text(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err(expected::<Self>());
        }
        Self::read(text.into()).map_err(|error| error.to_string())
    }
}

impl FromText for georepl::manager::Start {
    const EXPECTED: &str = r#""earliest", "latest", or a time with seconds and a time zone, such as "2025-01-31T12:00:00Z""#;
    const TAKES_TIME: bool = true;

    fn from_text(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| expected::<Self>())
    }
}

/// A list of strings, or one string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct List(pub(crate) Vec<String>);

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Strings;

        impl<'de> Visitor<'de> for Strings {
            type Value = Vec<String>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or a list of strings")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
                Ok(vec![text.to_owned()])
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
                std::iter::from_fn(|| items.next_element().transpose()).collect()
            }
        }

        deserializer.deserialize_any(Strings).map(Self)
    }
}
