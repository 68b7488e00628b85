//! Region directories that earlier builds wrote.

use super::Regions;

#[test]
fn backlog_and_quarantined_entry_are_replicated_exactly_once() {
    let regions = Regions::new();
    let source = regions.stdout("consume --region west orders");
    assert_eq!(source, "one\ntwo\nquarantined entry\nfour\nfive\nsix\nseven\n");
    regions.stdout("replicate --from west --to east orders");
    regions.stdout("quarantine release --region west orders --remote east 0:2");
    regions.stdout("publish --region west orders");
    regions.stdout("replicate --from west --to east orders");
    let target = regions.stdout("consume --region east orders");
    assert_eq!(target, "one\ntwo\nfour\nfive\nsix\nseven\nquarantined entry\nx\ny\n");
}

#[test]
fn topic_of_a_killed_writer_is_recovered_and_takes_appends() {
    let regions = Regions::new();
    regions.stdout("publish --region west killed");
    assert_eq!(regions.stdout("consume --region west killed"), "a\nb\nc\nx\ny\n");
}

#[test]
fn topic_with_a_name_that_zookeeper_forbids_still_works_in_directories() {
    let regions = Regions::new();
    regions.stdout("publish --region west .");
    regions.stdout("replicate --from west --to east .");
    assert_eq!(regions.stdout("consume --region east ."), "dot\nx\ny\n");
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
