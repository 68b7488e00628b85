//! Arguments and value parsers that several commands share.

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use georepl::admin::Quorums;
use georepl::cursor::check_topic_name;
use georepl::manager::Rename;

use crate::config::Location;
use crate::control::protocol::{Consent, Renames, Run, Until};

#[derive(Args)]
pub(crate) struct RegionArg {
    /// A directory, a BookKeeper cluster such as zk://host:2181/ledgers (append #NAME to create a
    /// region there), or a Pulsar source such as 'pulsar://host:6650?admin=http://host:8080#west'
    /// [env: GEOREPL_REGION]
    #[arg(long, value_name = "REGION", value_parser = location())]
    pub(crate) region: Location,
}

/// One topic's replication to one remote.
#[derive(Args)]
pub(crate) struct ReplicationArgs {
    #[command(flatten)]
    pub(crate) at: RegionArg,
    /// Topic name
    #[arg(value_parser = topic)]
    pub(crate) topic: String,
    /// Name of the remote cluster
    #[arg(long, value_name = "NAME")]
    pub(crate) remote: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args)]
pub(crate) struct MapArg {
    /// Use another name at the remote for a tenant, a namespace or a topic, such as
    /// acme/eu=corp/europe. May be repeated
    #[arg(long, value_name = "FROM=TO")]
    map: Vec<Rename>,
}

impl From<MapArg> for Renames {
    fn from(arg: MapArg) -> Self {
        Self(arg.map.iter().map(Rename::to_string).collect())
    }
}

#[derive(Args)]
pub(crate) struct Output {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args)]
pub(crate) struct Confirmation {
    /// Show what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Proceed even if entries are resent, skipped or deleted
    #[arg(long)]
    yes: bool,
}

impl Confirmation {
    pub(crate) fn run(&self) -> Run {
        if self.dry_run { Run::Dry } else { Run::Real }
    }

    pub(crate) fn consent(&self) -> Consent {
        consent(self.yes)
    }
}

pub(crate) fn consent(yes: bool) -> Consent {
    if yes { Consent::Given } else { Consent::Missing }
}

pub(crate) fn until(follow: bool) -> Until {
    if follow { Until::Stopped } else { Until::End }
}

pub(super) fn location() -> impl TypedValueParser<Value = Location> {
    OsStringValueParser::new().try_map(Location::read)
}

pub(super) fn quorums(text: &str) -> Result<Quorums, &'static str> {
    let numbers: Result<Vec<_>, _> = text.split(',').map(str::parse).collect();
    match numbers.as_deref() {
        Ok(&[ensemble, write, ack]) => Ok(Quorums { ensemble, write, ack }),
        _ => Err("expected three numbers, such as 3,3,2"),
    }
}

/// Completes a short topic name as Pulsar does.
pub(super) fn topic(text: &str) -> Result<String, String> {
    let parts: Vec<_> = text.split('/').collect();
    let name = match parts[..] {
        _ if text.starts_with("persistent://") && parts.len() >= 5 => text.to_owned(),
        [name] if !name.is_empty() => format!("persistent://public/default/{name}"),
        [tenant, namespace, name]
            if !tenant.ends_with(':') && parts.iter().all(|part| !part.is_empty()) =>
        {
            format!("persistent://{tenant}/{namespace}/{name}")
        }
        _ => {
            let forms = "a name, tenant/namespace/name or persistent://tenant/namespace/name";
            return Err(format!("expected {forms}"));
        }
    };
    check_topic_name(&name).map_err(|error| error.to_string())?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_are_three_numbers() {
        let three = Quorums { ensemble: 4, write: 3, ack: 2 };
        assert_eq!(quorums("4,3,2"), Ok(three));
        for bad in ["", "3", "3,2", "3,2,1,0", "a,b,c", "-3,2,2"] {
            assert!(quorums(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn short_names_of_topics_are_completed_as_in_pulsar() {
        assert_eq!(topic("orders").unwrap(), "persistent://public/default/orders");
        assert_eq!(topic("acme/eu/orders").unwrap(), "persistent://acme/eu/orders");
        assert_eq!(topic("persistent://acme/eu/a/b").unwrap(), "persistent://acme/eu/a/b");
        for colon in ["a:b/c:d/t", "persistent://a:b/c:d/t"] {
            assert_eq!(topic(colon).unwrap(), "persistent://a:b/c:d/t");
        }
        for bad in [
            "",
            "a/b",
            "/a/b",
            "persistent:/c/d",
            "one\ntwo",
            "persistent://acme",
            "persistent://acme/eu/",
            "persistent:///eu/orders",
            "non-persistent://a/b/c",
        ] {
            assert!(topic(bad).is_err(), "{bad}");
        }
        let longest = georepl::cursor::NAME_BYTES_MAX - "persistent://public/default/".len();
        assert_eq!(topic(&"x".repeat(longest)).unwrap().len(), 1_024);
        assert!(topic(&"x".repeat(longest + 1)).unwrap_err().contains("the limit is 1024"));
    }
}
