//! The ACLs of new znodes.

use georepl_storage::{
    DigestAuth, Expected, MetadataStore, ZooKeeperConfig, ZooKeeperMetadata, ledger_key,
};
use zookeeper_client::{Acl, AuthId, Permission};

use super::roots::{connected, root, shared};

#[tokio::test]
async fn znodes_below_the_ledgers_root_take_their_parents_acl() {
    let admin = shared().client().await;
    admin.auth("digest", b"west:s3cret").await.unwrap();
    let no_admin = Permission::READ | Permission::WRITE | Permission::CREATE | Permission::DELETE;
    for (name, layout, permission) in [
        ("acl-short", "Hierarchical", Permission::ALL),
        ("acl-long", "LongHierarchical", Permission::ALL),
        ("acl-flat", "Flat", Permission::ALL),
        // Without ADMIN, ZooKeeper masks the password hash in the parent's ACL.
        ("acl-masked", "Hierarchical", no_admin),
    ] {
        let uri = root(shared(), name, layout).await;
        let acl = [
            Acl::new(permission, AuthId::authed()),
            Acl::new(Permission::ALL, AuthId::new("ip", "192.0.2.1")),
        ];
        admin.set_acl(uri.root(), &acl, None).await.unwrap();
        let digest_auth = Some(DigestAuth { user: "west".into(), password: "s3cret".into() });
        let config = ZooKeeperConfig { digest_auth, ..ZooKeeperConfig::new(uri.clone()) };
        let store = ZooKeeperMetadata::connect(config).await.unwrap();
        let key = ledger_key(store.allocate_ledger_id().await.unwrap());
        store.put(&key, "metadata".into(), Expected::Absent).await.unwrap();
        assert!(store.get(&key).await.unwrap().is_some());

        let (expected, _) = admin.get_acl(uri.root()).await.unwrap();
        let mut paths = vec![uri.root().to_owned()];
        while let Some(path) = paths.pop() {
            assert_eq!(admin.get_acl(&path).await.unwrap().0, expected, "{path}");
            let children = admin.list_children(&path).await.unwrap().into_iter();
            paths.extend(children.filter(|it| it != "LAYOUT").map(|it| format!("{path}/{it}")));
        }
    }
}

#[tokio::test]
async fn znodes_of_a_region_without_a_login_are_no_more_open_than_the_ledgers_root() {
    let (admin, uri) = (shared().client().await, root(shared(), "acl-ip", "Hierarchical").await);
    let acl = [Acl::new(Permission::ALL, AuthId::new("ip", "127.0.0.1"))];
    admin.set_acl(uri.root(), &acl, None).await.unwrap();
    let store = connected(&uri).await;
    store.put("managed-ledgers/orders", "metadata".into(), Expected::Absent).await.unwrap();
    for path in ["/acl-ip/managed-ledgers", "/acl-ip/managed-ledgers/orders"] {
        assert_eq!(admin.get_acl(path).await.unwrap().0, acl, "{path}");
    }
}
