//! Where each remote last agreed with a cursor. Only the commands that reports suggest use it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::handle::Region;

const KEY: &str = "remote-addresses";

type Addresses = BTreeMap<String, String>;

impl Region {
    /// `None` also if it cannot be read. The suggested command then asks the operator for it.
    pub(crate) async fn address_of(&self, remote: &str) -> Option<String> {
        self.read_json::<Addresses>(KEY).await.ok()?.0.remove(remote)
    }

    pub(crate) async fn record_address(&self, remote: &str, address: &str) -> Result<(), Arc<str>> {
        let record = |all: &mut Addresses| drop(all.insert(remote.into(), address.into()));
        self.update_json(KEY, record).await.map(drop)
    }
}
