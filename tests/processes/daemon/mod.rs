//! `georepl run`.

mod clients;
mod commands;
mod deploy;
mod lifecycle;
mod log;
mod mesh;
mod offline;
mod pod;
mod reasons;
mod reload;
mod reports;
mod restart;
mod restores;
mod retention;
mod tls;

use georepl_tests::daemon::{Daemon, HTTP, LISTENER};

use crate::{BINARY, Site};

impl Site {
    /// Runs the region `name` in a directory of its own, with HTTP and these further tables.
    fn daemon(&self, name: &str, tables: &str) -> Daemon {
        Daemon::start(BINARY, &self.beside(name), &config(name, tables))
    }

    /// A daemon that accepts any peer.
    fn east(&self) -> Daemon {
        self.daemon("east", LISTENER)
    }

    /// The region of [`daemon`](Self::daemon).
    fn region_of(&self, name: &str) -> String {
        self.beside(name).join("data").join(name).to_str().expect("UTF-8").to_owned()
    }
}

fn config(name: &str, tables: &str) -> String {
    format!("region = 'data/{name}'\n{tables}\n{HTTP}")
}

/// The tables that replicate the matching topics to `east`.
fn to_east(address: std::net::SocketAddr, pattern: &str) -> String {
    format!(
        "[remote.east]\nurl = 'georepl://{address}'\nmax_retry_delay = '500ms'\n\
         [[rule]]\nmatch = '{pattern}'\nto = ['east']\n"
    )
}
