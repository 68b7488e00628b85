//! Creates znodes with the right access control list (ACL).
//!
//! Bookies, AutoRecovery and other clients share everything below the ledgers root, so a znode
//! there takes its parent's ACL. Every other znode belongs to the region. With a login, only its
//! creator has access to it. Without one, it takes the ACL of the ledgers root, so it is never more
//! open than the cluster.

use zookeeper_client as zk;

use super::session::{DigestAuth, Session};

impl Session {
    /// Creates a znode and its missing ancestors.
    pub(super) async fn create(
        &self,
        client: &zk::Client,
        path: &str,
        value: &[u8],
        mode: zk::CreateMode,
    ) -> Result<(zk::Stat, zk::CreateSequence), zk::Error> {
        loop {
            match self.create_child(client, path, value, mode).await {
                Err(zk::Error::NoNode) => {}
                result => return result,
            }
            // Creates the outermost missing ancestor. Other clients may create and delete them too.
            let mut folder = parent(path);
            loop {
                match self.create_child(client, folder, &[], zk::CreateMode::Persistent).await {
                    Err(zk::Error::NoNode) => folder = parent(folder),
                    Ok(_) | Err(zk::Error::NodeExists) => break,
                    Err(error) => return Err(error),
                }
            }
        }
    }

    async fn create_child(
        &self,
        client: &zk::Client,
        path: &str,
        value: &[u8],
        mode: zk::CreateMode,
    ) -> Result<(zk::Stat, zk::CreateSequence), zk::Error> {
        let root = self.config().uri.root();
        let acl = if path.strip_prefix(root).is_some_and(|rest| rest.starts_with('/')) {
            self.acl_like(client, parent(path)).await?
        } else if self.security.has_login() {
            zk::Acls::creator_all().to_vec()
        } else {
            match self.acl_like(client, root).await {
                // The caller would take this for a missing ancestor of `path`.
                Err(zk::Error::NoNode) => return Err(zk::Error::InvalidAcl),
                acl => acl?,
            }
        };
        client.create(path, value, &mode.with_acls(zk::Acls::new(&acl))).await
    }

    /// The ACL for a znode that is protected like the one at `path`.
    async fn acl_like(&self, client: &zk::Client, path: &str) -> Result<Vec<zk::Acl>, zk::Error> {
        let (acl, _) = client.get_acl(path).await?;
        Ok(acl.into_iter().filter_map(|entry| inherit(entry, &self.security.digests)).collect())
    }
}

/// ZooKeeper shows a `digest` entry as `user:x` to a session without the ADMIN permission. A copy
/// of that entry would match nobody, so the session restores its own entry and omits the others.
fn inherit(entry: zk::Acl, logins: &[DigestAuth]) -> Option<zk::Acl> {
    let masked = entry.id().strip_suffix(":x").filter(|_| entry.scheme() == "digest");
    let Some(user) = masked else { return Some(entry) };
    if logins.iter().any(|login| login.user == user) {
        return Some(zk::Acl::new(entry.permission(), zk::AuthId::authed()));
    }
    tracing::warn!(user, "cannot copy this user's ACL entry; grant ADMIN on the ledgers root");
    None
}

fn parent(path: &str) -> &str {
    let slash = path.rfind('/').expect("a path begins with a slash");
    &path[..slash.max(1)]
}
