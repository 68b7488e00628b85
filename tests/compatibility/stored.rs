//! Region directories that earlier builds wrote.

use georepl::Region;
use georepl::manager::{SubscriptionPositions, SubscriptionStore};
use georepl_tests::daemon::{Daemon, HTTP, until};
use georepl_tests::released::SINCE_0_1_2;

use super::Regions;

#[test]
fn backlog_and_quarantined_entry_are_replicated_exactly_once() {
    for regions in Regions::all() {
        let source = regions.stdout("consume --region west orders");
        assert_eq!(source, "one\ntwo\nquarantined entry\nfour\nfive\nsix\nseven\n");
        regions.stdout("replicate --from west --to east orders");
        regions.stdout("quarantine release --region west orders --remote east 0:2");
        regions.stdout("publish --region west orders");
        regions.stdout("replicate --from west --to east orders");
        let target = regions.stdout("consume --region east orders");
        assert_eq!(target, "one\ntwo\nfour\nfive\nsix\nseven\nquarantined entry\nx\ny\n");
    }
}

#[test]
fn topic_of_a_killed_writer_is_recovered_and_takes_appends() {
    for regions in Regions::all() {
        regions.stdout("publish --region west killed");
        assert_eq!(regions.stdout("consume --region west killed"), "a\nb\nc\nx\ny\n");
    }
}

#[test]
fn topic_with_a_name_that_zookeeper_forbids_still_works_in_directories() {
    for regions in Regions::all() {
        regions.stdout("publish --region west .");
        regions.stdout("replicate --from west --to east .");
        assert_eq!(regions.stdout("consume --region east ."), "dot\nx\ny\n");
    }
}

#[test]
fn pause_interrupted_restore_and_forwarding_path_stay_in_force() {
    let regions = Regions::of("../relayed/regions.tar.gz");
    regions.stdout("replicate --from east --to west orders");
    assert!(regions.stdout("why --region east").contains("an operator paused"));
    regions.stdout("replicate --from north --to east orders --forward");
    regions.stdout("replicate --from west --to east orders --forward");
    let all: String = (1..=100).map(|n| format!("{n}\n")).collect();
    for region in ["west", "east", "north"] {
        assert_eq!(regions.stdout(&format!("consume --region {region} orders")), all, "{region}");
    }
}

#[test]
fn entry_files_are_replayed_and_their_holes_reused() {
    let regions = Regions::of("../entry-files/regions.tar.gz");
    regions.stdout("publish --region west replayed");
    assert_eq!(regions.stdout("consume --region west replayed"), "a\nb\nc\nx\ny\n");
    let numbers: String = (1..=600).map(|n| format!("{n}\n")).collect();
    assert_eq!(regions.stdout("consume --region west bulk"), numbers);
    let orders = regions.stdout("consume --region west orders");
    assert_eq!(orders, "one\ntwo\nquarantined entry\nfour\nfive\nsix\nseven\neight\n");
}

#[tokio::test]
async fn pulsar_backup_has_its_messages_schema_and_subscription_positions() {
    const TOPIC: &str = "persistent://public/default/orders";
    const KEY: &str = "subscriptions/public%2Fdefault%2Fpersistent%2Forders/west";
    let regions = Regions::of("0.1.1/backup.tar.gz");
    regions.stdout("replicate --from backup --to new orders --restore");
    let messages = regions.stdout("consume --region backup orders");
    assert_eq!(messages.lines().count(), 5);
    assert_eq!(regions.stdout("consume --region new orders"), messages);

    let new = Region::open(regions.0.path().join("new")).await.unwrap();
    assert_eq!(new.store().children("schemas").await.unwrap().len(), 1);
    let backup = Region::open(regions.0.path().join("backup")).await.unwrap();
    let stored = backup.store().get(KEY).await.unwrap().unwrap().value;
    let positions: SubscriptionPositions = serde_json::from_slice(&stored).unwrap();
    new.store_subscriptions(TOPIC, positions).await.unwrap();
    assert_eq!(new.store().get(KEY).await.unwrap().unwrap().value, stored);
}

#[test]
fn stored_rules_hold_a_new_topic_and_a_daemon_reports_the_stored_skip() {
    for release in SINCE_0_1_2 {
        let regions = Regions::of(&format!("{release}/operated.tar.gz"));
        // Each command closes its ledger, and only closed ledgers are trimmed.
        regions.stdout("publish --region west orders-eu");
        regions.stdout("publish --region west orders-eu");
        regions.stdout("topic retention --region west orders-eu --size 0 --yes");
        regions.stdout("topic trim --region west orders-eu");
        assert_eq!(regions.stdout("consume --region west orders-eu"), "x\ny\nx\ny\n");
        assert_eq!(regions.stdout("consume --region west orders"), "one\ntwo\nthree\n");

        let rule = "[remote.east]\nurl = 'east'\n[[rule]]\nmatch = 'orders'\nto = 'east'\n";
        let config = format!("region = 'west'\n{HTTP}{rule}");
        let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), regions.0.path(), &config);
        until("the skipped entry", || {
            let overview = daemon.http().send("GET /v1/overview").json();
            (overview["dropped"][0]["entries"] == 1).then_some(())
        });
    }
}

#[test]
fn linked_bookie_has_its_replicas() {
    for release in SINCE_0_1_2 {
        let regions = Regions::of(&format!("{release}/operated.tar.gz"));
        assert!(regions.0.path().join("west/links.owner").is_file());
        regions.stdout("ledger check --region west 0");
    }
}

#[test]
fn stored_loss_is_reported_with_the_remotes_address_and_a_stored_resend_is_completed() {
    let regions = Regions::of("0.1.4/operated.tar.gz");
    let why = regions.command("why --region west lost").output().expect("the binary runs");
    let why = String::from_utf8_lossy(&why.stdout);
    assert!(why.contains("remote-behind") && why.contains("/north persistent://"), "{why}");

    // The cursor of `late` was created after the first two of its four entries.
    regions.stdout("replicate --from west --to north late");
    assert_eq!(regions.stdout("consume --region north late"), "one\ntwo\n");
    regions.stdout("resend --region west --remote north lost --yes");
    regions.stdout("replicate --from west --to north lost");
    assert_eq!(regions.stdout("consume --region north lost"), "one\ntwo\n");
}

#[test]
fn rejoined_source_continues_under_its_mapping_and_a_stored_conflict_blocks() {
    let regions = Regions::of("0.1.5/restored.tar.gz");
    let all = "one\nlost\nalso lost\ntwo\nthree\n";
    regions.stdout("replicate --from west --to east orders");
    assert_eq!(regions.stdout("consume --region east shop/eu/orders"), all);
    regions.stdout("verify --from west --to east orders");

    let why = regions.command("why --region west").output().expect("the binary runs");
    assert!(String::from_utf8_lossy(&why.stdout).contains("rejoin --remote north"), "{why:?}");
    regions.stdout("rejoin --region west --remote north --to north --yes");
    regions.stdout("replicate --from west --to north orders");
    assert_eq!(regions.stdout("consume --region north orders"), all);
}

#[test]
fn refilled_pair_exchanges_its_backlogs_once() {
    let regions = Regions::of("0.1.5/refilled.tar.gz");
    regions.stdout("replicate --from west --to east orders");
    regions.stdout("replicate --from east --to west orders");
    for region in ["west", "east"] {
        let messages = regions.stdout(&format!("consume --region {region} orders"));
        let mut messages = Vec::from_iter(messages.lines());
        messages.sort_unstable();
        assert_eq!(messages, ["east one", "east two", "west one", "west three", "west two"]);
    }
}

#[test]
fn autorecovery_keeps_its_settings_and_refills_a_renewed_bookie() {
    let regions = Regions::of("0.1.5/repairing.tar.gz");
    let status = regions.command("autorecovery status --region west --json").output().unwrap();
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert!(status["enabled"] == false && status["lost_bookie_delay_seconds"] == 600, "{status}");
    regions.stdout("autorecovery enable --region west");
    assert!(regions.stdout("autorecovery run --region west --once").contains("repaired 1 ledger"));
    regions.stdout("ledger check --region west");
    assert_eq!(regions.stdout("consume --region west kept"), "one\ntwo\nthree\nfour\nfive\n");
}

#[test]
fn migrated_region_survives_the_loss_of_its_original_metadata_file() {
    for regions in Regions::all() {
        let messages = regions.stdout("consume --region west orders");
        std::fs::remove_file(regions.0.path().join("west/metadata.redb")).unwrap();
        assert_eq!(regions.stdout("consume --region west orders"), messages);
    }
}

#[test]
fn bookie_move_before_the_first_opening_takes_the_mirror_along() {
    let regions = Regions::last();
    let messages = Regions::last().stdout("consume --region west orders");
    regions.stdout("bookie move --region west west-bookie-1 --to disk");
    regions.stdout("ledger check --region west");
    assert!(regions.0.path().join("disk/metadata-mirror.redb").is_file());
    std::fs::remove_file(regions.0.path().join("west/metadata.redb")).unwrap();
    assert_eq!(regions.stdout("consume --region west orders"), messages);
}
