//! Bookies that kept their data while their cookies were recreated.

use georepl_tests::rig::{Rig, zk};

use super::{Process, User, assert_refused, lines};

#[tokio::test(flavor = "multi_thread")]
async fn operator_can_recover_a_ledger_on_bookies_with_new_cookies() {
    let (user, rig) = (User::new(), Rig::up(&["--ids", "bk", "--no-autorecovery"]));
    let region = format!("{}#west", rig.uri());
    let mut writer = user.georepl(&["serve", "--region", &region]);
    let mut writer = Process::start(&mut writer);
    writer.says("serving the region");
    user.publish(&region, "orders", &lines(0, 100));
    drop(writer);

    let client = rig.client().await;
    let open = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    for path in ["/ledgers/cookies/bk1", "/ledgers/cookies/bk2"] {
        let (cookie, _) = client.get_data(path).await.unwrap();
        client.delete(path, None).await.unwrap();
        client.create(path, &cookie, &open).await.unwrap();
    }

    let recover = |flags: &[&str]| {
        user.run(&[&["ledger", "recover", "0", "--metadata", &region], flags].concat())
    };
    assert_refused(&recover(&["--yes"]), 1, "georepl ledger recover 0 --assume-intact bk");
    assert_refused(&recover(&["--yes", "--assume-intact", "bk3"]), 1, "--assume-intact");
    assert_refused(&recover(&["--assume-intact", "bk1,bk2"]), 4, "can lose acknowledged entries");
    let recovered = recover(&["--yes", "--assume-intact", "bk1,bk2"]);
    assert!(recovered.status.success(), "{recovered:?}");
    user.publish(&region, "orders", &lines(100, 101));
    assert_eq!(user.consumed(&region, "orders"), lines(0, 101));
}
