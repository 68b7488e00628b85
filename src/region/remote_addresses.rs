//! Where each remote was last reached. Suggested commands use that, and so does `resend` without a daemon.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::handle::Region;

const AGREED: &str = "remote-addresses";
const WITH_LOSS: &str = "loss-addresses";

type Addresses = BTreeMap<String, String>;

/// What a remote has shown at an address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    /// It agrees with a cursor.
    Agreed,
    /// It has lost entries. The address may be mistyped, so no report suggests it.
    Loss,
}

impl Region {
    /// `None` also if it cannot be read. The suggested command then asks the operator for it.
    pub(crate) async fn address_of(&self, remote: &str) -> Option<String> {
        self.read_json::<Addresses>(AGREED).await.ok()?.0.remove(remote)
    }

    /// The address of the last contact. A remote may have been restored at a new one.
    pub(crate) async fn last_address_of(&self, remote: &str) -> Result<Option<String>, Arc<str>> {
        match self.read_json::<Addresses>(WITH_LOSS).await?.0.remove(remote) {
            None => {
                let agreed = self.read_json::<Addresses>(AGREED).await?.0.remove(remote);
                Ok(agreed.or_else(|| self.neighbour(remote)))
            }
            found => Ok(found),
        }
    }

    /// The region of this name beside this one's directory. A backup from before the first replication has no address.
    fn neighbour(&self, name: &str) -> Option<String> {
        let directory = self.disk()?.directory().with_file_name(name);
        (Self::name_in(&directory)? == name).then(|| directory.display().to_string())
    }

    pub(crate) async fn record_address(
        &self,
        remote: &str,
        address: &str,
        contact: Contact,
    ) -> Result<(), Arc<str>> {
        let insert = |all: &mut Addresses| drop(all.insert(remote.into(), address.into()));
        if contact == Contact::Loss {
            return self.update_json(WITH_LOSS, insert).await.map(drop);
        }
        self.update_json(AGREED, insert).await?;
        self.update_json(WITH_LOSS, |all: &mut Addresses| drop(all.remove(remote))).await.map(drop)
    }
}
