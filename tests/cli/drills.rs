//! Spare regions, and mistakes on the way back from a loss.

use georepl::Region;
use georepl::replicator::EmbeddedTopics;
use georepl::storage::Expected;
use tempfile::TempDir;

use super::site::{copy_files, inside};
use super::{georepl, words};

struct Regions(TempDir);

impl Regions {
    /// West has sent five messages of `orders` to east.
    fn new() -> Self {
        let regions = Self(tempfile::tempdir().expect("there is room"));
        std::fs::write(regions.0.path().join("lines"), "m\n".repeat(5)).expect("there is room");
        regions.send("orders", "east");
        regions
    }

    #[track_caller]
    fn run(&self, line: &str, status: i32) -> String {
        let output = georepl(&Vec::from_iter(line.split(' ')))
            .current_dir(&self.0)
            .output()
            .expect("the binary runs");
        assert_eq!(output.status.code(), Some(status), "{line}: {:?}", words(&output));
        words(&output).0
    }

    fn send(&self, topic: &str, to: &str) {
        self.run(&format!("publish --region west {topic} --input lines"), 0);
        self.run(&format!("replicate --from west --to {to} --all"), 0);
    }

    /// Backs a region up, or restores it.
    fn copy(&self, from: &str, to: &str) {
        let [from, to] = [from, to].map(|it| self.0.path().join(it).display().to_string());
        copy_files(&from, &to);
    }

    fn inside(&self, region: &str, change: impl AsyncFnOnce(&Region)) {
        inside(&self.0.path().join(region).display().to_string(), change);
    }

    fn orders(&self, region: &str) -> usize {
        self.run(&format!("consume --region {region} orders"), 0).lines().count()
    }
}

#[test]
fn resend_skips_what_the_remote_has_got_back_and_still_notices_its_loss() {
    let regions = Regions::new();
    for _ in 0..2 {
        regions.run("replicate --from west --to typo/east --all", 1);
        regions.run("resend --region west --remote east --yes", 0);
        regions.run("replicate --from west --to east --all", 0);
    }
    regions.send("orders", "east");
    assert_eq!(regions.orders("east"), 10);
}

#[test]
fn spare_that_is_out_of_date_is_reported_with_a_command_that_works() {
    let regions = Regions::new();
    regions.run("replicate --from east --to spare --all --restore", 0);
    regions.send("payments", "east");
    assert!(regions.run("verify --from east --to spare", 1).contains("payments: no restore"));
    regions.send("orders", "east");
    assert!(regions.run("why --region east", 1).contains("orders --forward --restore"));
    regions.run("replicate --from east --to spare --all --restore --forward", 0);
    regions.run("verify --from east --to spare", 0);
}

#[test]
fn promoted_spare_names_the_remotes_with_more_or_fewer_of_the_lost_messages() {
    let regions = Regions::new();
    regions.send("orders", "north");
    regions.run("replicate --from east --to spare --all --restore", 0);
    regions.run("replicate --from spare --to east --all", 0);
    regions.run("replicate --from spare --to north --all", 0);
    assert!(regions.run("why --region spare", 1).contains("north has messages of west"));
    regions.run("replicate --from north --to spare --all --forward", 0);
    assert!(regions.run("status --region spare", 1).contains("east lacks messages of west"));
    std::fs::remove_dir_all(regions.0.path().join("east")).unwrap();
    regions.run("replicate --from spare --to east --all --restore", 0);
    regions.run("replicate --from spare --to north --all", 0);
    regions.run("status --region spare", 0);
    assert_eq!(["spare", "east", "north"].map(|it| regions.orders(it)), [10; 3]);
}

#[test]
fn topic_that_a_reverted_mapping_has_sent_elsewhere_is_reported() {
    let regions = Regions::new();
    regions.run("publish --region west payments --input lines", 0);
    regions.run("replicate --from west --to east --all --map public/default=dr/west", 1);
    regions.run("replicate --from west --to east --all", 1);
    assert!(regions.run("status --region west payments", 1).contains("same mapping"));
    regions.run("status --region west orders", 0);
}

#[test]
fn resend_after_a_restore_of_the_source_ignores_the_reused_positions() {
    let regions = Regions::new();
    regions.copy("west", "west.backup");
    (0..3).for_each(|_| regions.send("orders", "east"));
    regions.copy("east", "east.backup");
    regions.copy("west.backup", "west");
    regions.run("replicate --from west --to east --all", 1);
    regions.run("seek --region west orders --remote east --to latest --yes", 0);
    (0..3).for_each(|_| regions.send("orders", "east"));

    regions.copy("east.backup", "east");
    assert!(regions.run("resend --region west --remote east --yes", 0).starts_with("15 entries"));
    regions.run("replicate --from west --to east --all", 0);
    assert_eq!(regions.orders("east"), 35);
}

#[test]
fn commands_ask_a_remote_that_has_trimmed_everything_and_then_lost_the_rest() {
    let regions = Regions::new();
    regions.run("topic retention --region east orders --time 0s --yes", 0);
    regions.run("topic trim --region east orders", 0);
    regions.run("topic retention --region east orders --time 7d --yes", 0);
    regions.run("verify --from west --to east", 0);
    regions.copy("east", "east.backup");
    regions.send("orders", "east");
    regions.copy("east.backup", "east");
    assert!(regions.run("verify --from west --to east", 1).contains("(5 entries) are missing"));
    regions.run("remote remove --region west east --if-drained", 4);

    std::fs::remove_dir_all(regions.0.path().join("east")).unwrap();
    assert!(regions.run("resend --region west --remote east --yes", 1).contains("cannot ask east"));
    assert!(!regions.0.path().join("east").exists());
    regions.run("replicate --from west --to east.backup --all", 1);
    regions.run("topic retention --region west orders --time 0s --yes", 0);
    regions.run("resend --region west --remote east --yes", 0);
    regions.run("replicate --from west --to east.backup --all", 0);
    assert_eq!(regions.orders("east.backup"), 5);
}

#[test]
fn loss_that_verify_has_found_at_the_remote_holds_retention() {
    let regions = Regions::new();
    regions.copy("east", "east.backup");
    regions.send("orders", "east");
    regions.run("verify --from west --to east.backup", 1);
    regions.run("status --region west", 0);

    regions.send("other", "east");
    std::fs::remove_dir_all(regions.0.path().join("east")).unwrap();
    regions.run("verify --from west --to east.backup other", 1);
    regions.run("topic retention --region west orders --time 0s --yes", 0);
    regions.copy("east.backup", "east");
    assert!(!regions.run("resend --region west --remote east --yes", 0).contains("deleted"));
    regions.run("replicate --from west --to east --all", 0);
    assert_eq!(regions.orders("east"), 10);
}

#[test]
fn resend_asks_at_the_configured_address_and_keeps_a_late_start() {
    let regions = Regions::new();
    regions.run("replicate --from west --to north --all --start latest", 0);
    regions.copy("north", "new-disk");
    regions.send("orders", "north");
    let config = "region = 'west'\n[remote.north]\nurl = 'new-disk'\n";
    std::fs::write(regions.0.path().join("west.toml"), config).unwrap();
    regions.run("resend --config west.toml --remote north --yes", 0);
    regions.run("replicate --from west --to new-disk --all", 0);
    assert_eq!(regions.orders("new-disk"), 5);

    regions.copy("new-disk", "third-disk");
    regions.run("topic delete --region third-disk orders --yes", 0);
    regions.run("resend --region west --remote north --to third-disk --yes", 0);
    assert!(regions.run("why --region west", 1).contains("third-disk"));
    regions.run("replicate --from west --to third-disk --all", 0);
    assert_eq!(regions.orders("third-disk"), 5);
}

#[test]
fn why_advises_a_refill_where_resend_would_refuse() {
    let regions = Regions::new();
    regions.run("publish --region east orders --input lines", 0);
    regions.run("replicate --from east --to west --all", 0);
    std::fs::remove_dir_all(regions.0.path().join("east")).unwrap();
    regions.run("replicate --from west --to east --all", 1);
    let why = regions.run("why --region west", 1);
    assert!(why.contains("refill it") && !why.contains("georepl resend"), "{why}");

    regions.run("replicate --from west --to spare --all --restore", 0);
    regions.run("replicate --from west --to spare --all", 0);
    regions.run("topic delete --region spare orders --yes", 0);
    assert!(regions.run("resend --region west --remote spare --yes", 1).contains("refill it"));
}

#[test]
fn resend_names_the_topic_that_keeps_a_hole_and_those_that_it_leaves_out() {
    let regions = Regions::new();
    regions.send("payments", "east");
    regions.copy("east", "east.backup");
    ["orders", "payments"].iter().for_each(|topic| regions.send(topic, "east"));
    regions.run("topic retention --region west payments --time 0s --yes", 0);
    regions.run("topic trim --region west payments", 0);
    regions.copy("east.backup", "east");

    let said = regions.run("resend --region west --remote east orders --yes", 0);
    assert!(said.contains("payments: not selected: east has lost entries"), "{said}");
    assert!(regions.run("why --region west payments", 1).contains("georepl resend"));
    let said = regions.run("resend --region west --remote east --yes", 0);
    assert!(said.contains("payments: keeps a hole") && !said.contains("orders"), "{said}");
}

#[test]
fn seek_does_not_count_the_remotes_own_messages() {
    let regions = Regions::new();
    regions.run("replicate --from east --to west --all", 0);
    regions.send("orders", "east");
    let seek = "seek --region east orders --remote west --to latest";
    assert!(regions.run(&format!("{seek} --dry-run"), 0).contains(": 0 entries would be skipped"));
    regions.run("publish --region east orders --input lines", 0);
    assert!(regions.run(&format!("{seek} --dry-run"), 0).contains(": 5 entries would be skipped"));
    regions.run(seek, 4);

    regions.run("replicate --from east --to north --all --forward", 0);
    regions.send("orders", "east");
    let forwarded =
        regions.run("seek --region east orders --remote north --to latest --dry-run", 0);
    assert!(forwarded.contains(": 5 entries would be skipped"), "{forwarded}");
}

#[test]
fn rejoin_is_guarded_and_names_the_topic_that_keeps_a_hole() {
    let regions = Regions::new();
    regions.run("publish --region west orders --input lines", 0);
    regions.copy("west", "west.backup");
    regions.run("skip --region west orders --remote east 2 --yes", 0);
    ["orders", "payments"].iter().for_each(|topic| regions.send(topic, "east"));
    regions.copy("west.backup", "west");
    assert!(regions.run("verify --from west --to east", 1).contains("georepl rejoin"));

    regions.run("rejoin --region west --remote east", 4);
    for selection in ["payments", "--match pay*"] {
        let said =
            regions.run(&format!("rejoin --region west --remote east {selection} --dry-run"), 0);
        assert!(said.contains("payments: only east has") && !said.contains("never"), "{said}");
    }
    let said = regions.run("rejoin --region west --remote east --yes", 0);
    for part in
        ["has lost 5 entries", "orders: keeps a hole of 2 entries", "payments: only east has"]
    {
        assert!(said.contains(part), "{part}: {said}");
    }
    ["payments", "orders"].iter().for_each(|topic| regions.send(topic, "east"));
    assert_eq!(regions.orders("east"), 18);
    assert!(
        regions.run("rejoin --region west --remote east", 0).contains("no change is needed for 2")
    );
}

#[test]
fn rejoin_counts_the_lost_entries_of_a_recreated_topic_that_needs_no_seek() {
    let regions = Regions::new();
    regions.copy("west", "west.backup");
    regions.send("payments", "east");
    regions.copy("west.backup", "west");
    regions.run("publish --region west orders --input lines", 0);
    regions.run("publish --region west payments --input lines", 0);
    for _ in ["without a cursor", "with one"] {
        let said = regions.run("rejoin --region west --remote east", 0);
        assert!(said.contains("no change is needed for 2 topics") && !said.contains("orders"));
        assert!(said.contains("payments: the topic was created again, and only east has its 5"));
        regions.run("replicate --from west --to east --all", 0);
    }
}

#[test]
fn rejoin_fails_for_a_topic_whose_first_copy_the_remote_cannot_read() {
    let regions = Regions::new();
    regions.inside("east", async |east| {
        let topic = east.topic("persistent://public/default/payments").await.unwrap();
        topic.ledger().append("no message".into()).await.unwrap();
    });
    regions.send("payments", "east");
    let said = regions.run("rejoin --region west --remote east", 1);
    assert!(said.contains("no change is needed for 1 topic"), "{said}");
    assert!(said.contains("payments") && said.contains("cannot read its entry"), "{said}");
}

#[test]
fn rejoin_fails_for_the_unreadable_topic_that_has_the_mapping_and_continues_the_others() {
    let regions = Regions::new();
    regions.run("publish --region west shop/eu/old --input lines", 0);
    regions.run("replicate --from west --to east --all --map shop/eu=store/eu", 0);
    regions.copy("west", "west.backup");
    regions.send("orders", "east");
    regions.copy("west.backup", "west");
    regions.inside("west", async |west| {
        let key = "managed-ledgers/shop/eu/persistent/old";
        let version = west.store().get(key).await.unwrap().unwrap().version;
        west.store().put(key, "\u{7}no record".into(), Expected::Version(version)).await.unwrap();
    });
    let said = regions.run("rejoin --region west --remote east --yes", 1);
    assert!(said.contains("1 topic will continue"), "{said}");
    assert!(said.contains("not changed") && said.contains("shop/eu/old"), "{said}");
}

#[test]
fn rejoin_refuses_a_region_that_only_has_the_name_of_the_source() {
    let regions = Regions::new();
    regions.run("publish --region other/west orders --input lines", 0);
    let said = regions.run("rejoin --region other/west --remote east --to east --yes", 1);
    assert!(said.contains("another region named west"), "{said}");
    regions.send("orders", "east");
    assert_eq!(regions.orders("east"), 10);
}

#[test]
fn remote_that_is_restored_after_a_seek_of_its_restored_source_gets_the_skipped_backlog() {
    let regions = Regions::new();
    regions.copy("east", "east.backup");
    regions.run("publish --region west orders --input lines", 0);
    regions.copy("west", "west.backup");
    regions.send("orders", "east");
    regions.copy("west.backup", "west");
    regions.run("replicate --from west --to east --all", 1);
    regions.run("seek --region west orders --remote east --to latest --yes", 0);

    regions.copy("east.backup", "east");
    regions.run("resend --region west --remote east --yes", 0);
    regions.run("replicate --from west --to east --all", 0);
    assert_eq!(regions.orders("east"), 10);
}

#[test]
fn topics_that_are_newer_than_the_sources_backup_continue_in_any_order() {
    let regions = Regions::new();
    regions.copy("west", "west.backup");
    let topics = ["first", "second", "third"];
    topics.iter().for_each(|topic| regions.send(topic, "east"));
    regions.copy("west.backup", "west");
    regions.run("replicate --from west --to east --all", 0);
    for topic in topics.iter().rev() {
        regions.send(topic, "east");
        assert_eq!(regions.run(&format!("consume --region east {topic}"), 0).lines().count(), 10);
    }
}

#[test]
fn rejoin_continues_a_topic_whose_last_replicated_ledger_is_trimmed_meanwhile() {
    let regions = Regions::new();
    regions.run("topic retention --region west orders --size 1 --yes", 0);
    regions.send("orders", "east");
    regions.copy("west", "west.backup");
    regions.send("orders", "east");
    regions.copy("west.backup", "west");
    regions.run("publish --region west orders --input lines", 0);
    let said = regions.run("rejoin --region west --remote east --yes", 0);
    assert!(said.contains("has lost 5 entries"), "{said}");
    regions.run("replicate --from west --to east --all", 0);
    assert_eq!(regions.orders("east"), 20);
}

#[test]
fn restored_source_stops_for_a_topic_that_retention_had_emptied() {
    let regions = Regions::new();
    regions.run("topic retention --region west orders --time 0s --yes", 0);
    regions.copy("west", "west.backup");
    regions.send("orders", "east");
    regions.copy("west.backup", "west");
    // The other topics use up the lost ledger IDs, so `orders` now starts above east's watermark.
    for topic in ["first", "second", "third", "fourth", "orders"] {
        regions.run(&format!("publish --region west {topic} --input lines"), 0);
    }
    regions.run("replicate --from west --to east --all", 1);
    let said = regions.run("rejoin --region west --remote east --yes", 0);
    assert!(said.contains("has lost 5 entries"), "{said}");
    regions.run("replicate --from west --to east --all", 0);
    regions.run("verify --from west --to east", 0);
    assert_eq!(regions.orders("east"), 15);
}

#[test]
fn rejoin_finds_a_recreated_topic_under_its_mapped_name() {
    let regions = Regions::new();
    let publish = |topic| regions.run(&format!("publish --region west {topic} --input lines"), 0);
    let replicate = "replicate --from west --to east --all";
    publish("shop/eu/old");
    regions.run(&format!("{replicate} --map shop/eu=store/eu"), 0);
    regions.copy("west", "west.backup");
    // The backup has stored the first mapping, and only the configuration has the second.
    let topics = ["eu/new", "us/new"];
    publish("shop/eu/new");
    publish("shop/us/new");
    regions.run(&format!("{replicate} --map shop/us=store/us"), 0);
    regions.copy("west.backup", "west");
    publish("shop/eu/new");
    publish("shop/us/new");
    let config = "region = 'west'\n[remote.east]\nurl = 'east'\nmap = 'shop/us=store/us'\n\
                  [[rule]]\nmatch = '*'\nto = 'east'\n";
    std::fs::write(regions.0.path().join("west.toml"), config).unwrap();
    let said = regions.run("rejoin --config west.toml --remote east --yes", 0);
    assert!(said.contains("2 topics will continue"), "{said}");
    regions.run(&format!("{replicate} --map shop/us=store/us"), 0);
    for topic in topics {
        let copies = regions.run(&format!("consume --region east store/{topic}"), 0);
        assert_eq!(copies.lines().count(), 10, "{topic}");
    }
}

#[test]
fn backup_from_before_the_first_replication_is_not_taken_for_another_region() {
    let regions = Regions::new();
    regions.run("publish --region north old --input lines", 0);
    regions.copy("north", "north.backup");
    for is_restored in [false, true] {
        regions.run("publish --region north orders --input lines", 0);
        if is_restored {
            regions.run("rejoin --region north --remote east --to east --yes", 0);
        }
        regions.run("replicate --from north --to east --all", 0);
        regions.copy("north.backup", "north");
    }
    assert_eq!(regions.orders("east"), 15);
}

#[test]
fn pair_continues_a_topic_that_is_newer_than_the_backup() {
    for has_early_producer in [true, false] {
        let regions = Regions::new();
        let both_ways = || {
            regions.run("replicate --from west --to east --all", 0);
            regions.run("replicate --from east --to west --all", 0);
        };
        both_ways();
        regions.copy("east", "east.backup");
        regions.run("publish --region west new --input lines", 0);
        regions.run("publish --region east new --input lines", 0);
        both_ways();
        regions.copy("east.backup", "east");
        if has_early_producer {
            regions.run("publish --region east new --input lines", 0);
        } else {
            assert!(
                regions.run("resend --region west --remote east --yes", 1).contains("refill it")
            );
            regions.run("replicate --from west --to east new --restore", 0);
        }
        regions.run("resend --region west --remote east --yes", 0);
        regions.run("rejoin --region east --remote west --yes", 0);
        regions.run("publish --region east new --input lines", 0);
        both_ways();
        let count =
            |region| regions.run(&format!("consume --region {region} new"), 0).lines().count();
        assert_eq!([count("west"), count("east")], [if has_early_producer { 20 } else { 15 }, 15]);
    }
}

#[test]
fn refilled_region_rejoins_from_a_backup_that_has_no_cursor() {
    let regions = Regions::new();
    std::fs::remove_dir_all(regions.0.path().join("west")).expect("it exists");
    regions.run("replicate --from east --to west --all --restore", 0);
    regions.copy("west", "backup");
    regions.send("orders", "east");
    regions.copy("backup", "west");
    std::fs::write(regions.0.path().join("lines"), "new\n").expect("there is room");
    regions.run("publish --region west orders --input lines", 0);
    regions.run("replicate --from west --to east --all", 1);
    regions.run("rejoin --region west --remote east --yes", 0);
    regions.run("replicate --from west --to east --all", 0);
    assert_eq!(regions.orders("east"), 11);
    regions.run("verify --from west --to east", 0);
}

#[test]
fn region_rejoins_from_a_backup_that_is_older_than_the_refill_of_its_remote() {
    let regions = Regions::new();
    let publish = |region: &str, message: &str| {
        std::fs::write(regions.0.path().join("lines"), message).expect("there is room");
        regions.run(&format!("publish --region {region} orders --input lines"), 0);
    };
    let exchange = || {
        regions.run("replicate --from west --to east --all", 0);
        regions.run("replicate --from east --to west --all", 0);
    };
    publish("east", "kept");
    exchange();
    regions.copy("east", "backup");
    publish("east", "lost");
    exchange();
    std::fs::remove_dir_all(regions.0.path().join("west")).expect("it exists");
    regions.run("replicate --from east --to west --all --restore", 0);
    exchange();

    regions.copy("backup", "east");
    publish("east", "new");
    regions.run("resend --region west --remote east --yes", 0);
    regions.run("rejoin --region east --remote west --yes", 0);
    exchange();
    let messages = |region| regions.run(&format!("consume --region {region} orders"), 0);
    assert_eq!(messages("west"), "m\n".repeat(5) + "kept\nlost\nnew\n");
    assert_eq!(messages("east"), "m\n".repeat(5) + "kept\nnew\n");
}
