//! The commands on ledgers.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::region::{Output, location};
use crate::config::{Location, Reference};
use crate::control::protocol::{Digest, Quorums, Secret};
use georepl::Error;

/// A command on ledgers. On a cluster of Apache BookKeeper, they are those of everybody there.
#[derive(Subcommand)]
pub(crate) enum LedgerCommand {
    /// Lists all ledgers.
    #[command(after_help = "\
Examples:
  georepl ledger list --region data/west
  georepl ledger list --metadata zk://zk1:2181/ledgers --json")]
    List {
        #[command(flatten)]
        place: LedgerPlace,
        #[command(flatten)]
        output: Output,
    },
    /// Shows the record of a ledger.
    #[command(after_help = "Examples:\n  georepl ledger show --region data/west 3")]
    Show {
        #[command(flatten)]
        place: LedgerPlace,
        /// The ledger
        ledger: u64,
        #[command(flatten)]
        output: Output,
    },
    /// Prints confirmed entries of a ledger as they are stored.
    #[command(after_help = "\
Examples:
  georepl ledger read --region data/west 3 --first 10 --last 12
  georepl ledger read --metadata zk://zk1:2181/ledgers 3 --as text --password env:PASSWORD")]
    Read {
        #[command(flatten)]
        place: LedgerPlace,
        /// The ledger
        ledger: u64,
        /// The first entry; it must be there
        #[arg(long, value_name = "ENTRY", default_value_t = 0)]
        first: u64,
        /// The last entry, which must be there too [default: the last that is confirmed]
        #[arg(long, value_name = "ENTRY")]
        last: Option<u64>,
        /// How they are printed
        #[arg(long = "as", value_name = "FORM", default_value = "hex")]
        form: EntryForm,
        #[command(flatten)]
        password: PasswordOption,
        #[command(flatten)]
        output: Output,
    },
    /// Writes a new ledger, one entry a line, and closes it.
    #[command(after_help = "\
Examples:
  georepl ledger write --metadata zk://zk1:2181/ledgers --input entries.txt
  seq 1000 | georepl ledger write --metadata zk://zk1:2181/ledgers --quorums 3,2,2")]
    Write {
        #[command(flatten)]
        place: LedgerPlace,
        /// A file with one entry a line, `-` for standard input
        #[arg(long, value_name = "FILE", default_value = "-")]
        input: PathBuf,
        /// Strip a UTF-8 byte order mark and the \r of CRLF line endings [default: keep them]
        #[arg(long)]
        text: bool,
        /// Ensemble size, write quorum and ack quorum [default: as for topics]
        #[arg(long, value_name = "E,WQ,AQ", value_parser = quorums)]
        quorums: Option<Quorums>,
        /// What shows damage to an entry
        #[arg(long, value_name = "TYPE", default_value = "crc32c")]
        digest: Digest,
        #[command(flatten)]
        password: PasswordOption,
        #[command(flatten)]
        output: Output,
    },
    /// Looks at every copy of every entry; exit status 1 if copies are missing.
    ///
    /// Of ledgers that are named it tells where every copy is, and which fragments are closed.
    #[command(after_help = "\
Examples:
  georepl ledger check --region data/west
  georepl ledger check --region data/west 3 4")]
    Check {
        #[command(flatten)]
        place: LedgerPlace,
        /// Only these ledgers
        ledgers: Vec<u64>,
        #[command(flatten)]
        output: Output,
    },
    /// Finds out where a ledger ends whose writer is gone, and closes it there.
    #[command(after_help = "Examples:\n  georepl ledger recover --region data/west 3 --yes")]
    Recover {
        #[command(flatten)]
        place: LedgerPlace,
        /// The ledger
        ledger: u64,
        /// Bookies that kept all their data although their ZooKeeper cookie was recreated. Naming
        /// a wiped bookie can lose acknowledged entries. Needs --yes
        #[arg(long, value_name = "BOOKIE,...", value_delimiter = ',')]
        assume_intact: Vec<String>,
        /// Do it although a writer that still runs would be fenced
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        password: PasswordOption,
        #[command(flatten)]
        output: Output,
    },
    /// Deletes a ledger, whoever needs it.
    #[command(after_help = "\
Examples:
  georepl ledger delete --metadata zk://zk1:2181/ledgers 3 --yes")]
    Delete {
        #[command(flatten)]
        place: LedgerPlace,
        /// The ledger
        ledger: u64,
        /// It is meant, although its entries are lost
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        output: Output,
    },
}

/// Where the ledgers are.
#[derive(Args)]
pub(crate) struct LedgerPlace {
    /// The directory of a region, or the address of a cluster's metadata such as
    /// zk://host:2181/ledgers
    #[arg(long, visible_alias = "metadata", value_name = "PLACE", value_parser = location())]
    pub(crate) region: Location,
}

/// The password of a ledger.
#[derive(Args)]
pub(crate) struct PasswordOption {
    /// Where the ledger's password is: file:PATH or env:NAME [default: that of topics' ledgers,
    /// which is empty]
    #[arg(long, value_name = "WHERE")]
    password: Option<Reference>,
}

/// How an entry of a ledger is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum EntryForm {
    /// Its position, and its bytes in hexadecimal
    Hex,
    /// Its bytes, and a new line
    Text,
    /// Its bytes alone
    Raw,
}

impl PasswordOption {
    /// Fetches the password of an existing ledger, whose metadata decides on the stripping.
    pub(crate) fn fetch_verbatim(self) -> Result<Option<Secret>, Error> {
        self.password.map(|place| place.fetch_verbatim("password").map(Secret)).transpose()
    }

    /// Fetches the password for a new ledger.
    pub(crate) fn fetch(self) -> Result<Option<Secret>, Error> {
        self.password.map(|place| place.fetch("password").map(Secret)).transpose()
    }
}

pub(super) fn quorums(text: &str) -> Result<Quorums, &'static str> {
    let numbers: Result<Vec<_>, _> = text.split(',').map(str::parse).collect();
    match numbers.as_deref() {
        Ok(&[ensemble, write, ack]) => Ok(Quorums { ensemble, write, ack }),
        _ => Err("write three numbers, such as 3,3,2"),
    }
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
}
