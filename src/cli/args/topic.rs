//! The `topic` commands.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::common::{Confirmation, Output, RegionArg, topic};
use super::settings::ListedArg;
use crate::config::file::{FromText, Size};
use crate::control::protocol::Bound;

#[derive(Subcommand)]
pub(crate) enum TopicCommand {
    /// List all topics.
    #[command(after_help = "Examples:\n  georepl topic list --region data/west")]
    List {
        #[command(flatten)]
        at: RegionArg,
        #[command(flatten)]
        matching: ListedArg,
        #[command(flatten)]
        output: Output,
    },
    /// Delete ledgers that all cursors have acknowledged and whose retention has expired.
    ///
    /// The default retention is unlimited; see georepl topic retention. The open ledger is deleted
    /// only if the retention's time or size is 0.
    #[command(after_help = "Examples:\n  georepl topic trim --region data/west orders")]
    Trim(OneTopic),
    /// Show or set how long a topic keeps acknowledged entries.
    ///
    /// An entry expires when it is older than --time, or when the entries after it reach --size.
    /// Expired entries are deleted in whole ledgers. The setting is stored with the topic, and replaces
    /// both limits of a daemon's default.
    #[command(after_help = "\
Examples:
  georepl topic retention --region data/west orders
  georepl topic retention --region data/west orders --time 7d --size 10GiB --dry-run
  georepl topic retention --region data/west orders --time forever --size unlimited
  georepl topic retention --region data/west orders --default")]
    Retention {
        #[command(flatten)]
        one: OneTopic,
        /// Retention time: a number with s, m, h, d or w; 0; or forever [default: the topic's own, or forever]
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        time: Option<Bound>,
        /// Retention size: bytes; a number with a unit, such as 10GiB; or unlimited [default: the topic's own, or unlimited]
        #[arg(long, value_name = "SIZE", value_parser = bytes)]
        size: Option<Bound>,
        /// Remove the topic's own retention, so that a daemon's default applies
        #[arg(long, conflicts_with_all = ["time", "size"])]
        default: bool,
        #[command(flatten)]
        confirm: Confirmation,
    },
    /// Terminate a topic, so that it accepts no more messages.
    #[command(after_help = "Examples:\n  georepl topic terminate --region data/west orders --yes")]
    Terminate {
        #[command(flatten)]
        one: OneTopic,
        /// Confirm; this cannot be undone
        #[arg(long)]
        yes: bool,
    },
    /// Delete a topic with its messages and cursors.
    #[command(after_help = "Examples:\n  georepl topic delete --region data/west orders --yes")]
    Delete {
        #[command(flatten)]
        one: OneTopic,
        /// Confirm; this cannot be undone
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args)]
pub(crate) struct OneTopic {
    #[command(flatten)]
    pub(crate) at: RegionArg,
    /// Topic name
    #[arg(value_parser = topic)]
    pub(crate) topic: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

fn seconds(text: &str) -> Result<Bound, String> {
    let units = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400), ("w", 604_800)];
    match text {
        "forever" | "unlimited" => Ok(Bound::None),
        "0" => Ok(Bound::AtMost(0)),
        text => match scaled(text, &units).or_else(|| whole_seconds(text)) {
            Some(Bound::AtMost(seconds)) if seconds > SECONDS_MAX => {
                Err(format!("the maximum is {SECONDS_MAX}s; use forever for more"))
            }
            Some(bound) => Ok(bound),
            None => Err("expected a number with s, m, h, d or w, such as 7d, or forever".into()),
        },
    }
}

fn bytes(text: &str) -> Result<Bound, String> {
    let units = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40), ("", 1)];
    match text {
        "unlimited" => Ok(Bound::None),
        text => match scaled(text, &units) {
            Some(bound) => Ok(bound),
            None if <Size>::from_text(text).is_ok_and(|it| it.0.get() == u64::MAX) => {
                Err("the size is too large; use unlimited".into())
            }
            None => <Size>::from_text(text)
                .map(|it| Bound::AtMost(it.0.get()))
                .map_err(|why| format!("{why}; or unlimited")),
        },
    }
}

/// As in the configuration file.
fn whole_seconds(text: &str) -> Option<Bound> {
    let time = Duration::from_text(text).ok().filter(|it| it.subsec_nanos() == 0)?;
    Some(Bound::AtMost(time.as_secs()))
}

/// The longest retention: its milliseconds are stored as 64 bits.
const SECONDS_MAX: u64 = u64::MAX / 1_000;

/// A number with the first of these units that it ends with.
pub(super) fn scaled(text: &str, units: &[(&str, u64)]) -> Option<Bound> {
    let unit = |(name, scale): &(&str, u64)| Some((text.strip_suffix(name)?, *scale));
    let (number, scale) = units.iter().find_map(unit)?;
    let digits = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    let number = digits.then(|| number.parse::<u64>().ok()).flatten()?;
    number.checked_mul(scale).map(Bound::AtMost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_of_retention_are_numbers_with_units() {
        let at_most = |limit| Ok(Bound::AtMost(limit));
        assert_eq!([seconds("forever"), bytes("unlimited")], [Ok(Bound::None), Ok(Bound::None)]);
        assert_eq!([seconds("0"), seconds("90s"), seconds("2w")], [0, 90, 1_209_600].map(at_most));
        assert_eq!([bytes("0"), bytes("17"), bytes("3KiB")], [0, 17, 3_072].map(at_most));
        assert_eq!([seconds("1h 30m"), seconds("90min"), bytes("5.4kB")], [5_400; 3].map(at_most));
        for bad in ["", "7", "d", "-1d", "+1d", "1500ms", "7D", "99999999999999999999d"] {
            assert!(seconds(bad).is_err(), "{bad}");
        }
        assert_eq!(seconds(&format!("{SECONDS_MAX}s")), at_most(SECONDS_MAX));
        assert!(seconds("30000000000000w").unwrap_err().contains("use forever"));
        for bad in ["", "KiB", "-1", "10Gb", "18446744073709551615KiB"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }
}
