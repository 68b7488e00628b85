//! The `bookie renew` command. It runs in this process, because the region must have no owner.

use georepl::__private::quote;
use georepl::storage::{BookieId, RenewBookieError};
use georepl::{Region, RenewRegionBookieError};

use super::show;
use crate::cli::args::Output;
use crate::cli::exit::Health;
use crate::config::Location;
use crate::control::protocol::{Consent, Renewed};
use crate::control::{Exit, Failure};

pub(super) async fn run(
    location: &Location,
    bookie: String,
    consent: Consent,
    output: &Output,
) -> Result<Health, Failure> {
    let check = format!("georepl ledger check --region {}", quote(&location.to_string()));
    if consent == Consent::Missing {
        let message = format!(
            "bookie {bookie} would be replaced by an empty one, and its old file would be refused \
             permanently; verify with {check} that other bookies have replicas of its entries (if \
             the region does not open, renew just enough bookies first); pass --yes to confirm"
        );
        return Err(Failure::new(Exit::Refused, message));
    }
    let Location::Directory(directory) = location else {
        let message = format!(
            "{location} is a BookKeeper cluster; use BookKeeper's tools to replace its bookies"
        );
        return Err(Failure::new(Exit::Usage, message));
    };
    let renewed = Region::renew_bookie(directory, &BookieId::from(bookie.as_str())).await;
    renewed.map_err(|error| match error {
        RenewRegionBookieError::Bookie(RenewBookieError::FileThere { .. }) => {
            Failure::new(Exit::Refused, error)
        }
        error => Failure::failed(error),
    })?;
    let report = serde_json::to_value(Renewed { bookie, next: check });
    show::print(&report.expect("it has only text"), output, show::renewed)
}
