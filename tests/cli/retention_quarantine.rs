//! What topics keep and let go: retention, and what lies in quarantine.

use georepl::Region;
use georepl::cursor::{Kept, ManagedCursor, Progress, StartAt};
use georepl::replicator::EmbeddedTopics;
use serde_json::{Value, json};

use super::site::{Server, Site, assert_ok, copy_files, inside};
use super::{assert_refused, report, run, run_with_input, words};

#[test]
fn retention_is_stored_with_the_topic_and_deletes_what_every_cursor_has_acknowledged() {
    let site = Site::new();
    // Each command begins a ledger.
    site.publish(&["one"]);
    site.publish(&["two"]);
    site.replicate();
    site.publish(&["three"]);
    site.publish(&["four"]);
    let retention =
        |args: &[&str]| site.on_west(&[&["topic", "retention", "orders"], args].concat());
    let told = report(&retention(&["--json"]));
    assert_eq!(
        (&told["seconds"], &told["bytes"], &told["done"], &told["deleted_entries"]),
        (&Value::Null, &Value::Null, &json!(false), &json!(0))
    );
    let dry = report(&retention(&["--time", "0", "--dry-run", "--json"]));
    assert_eq!((&dry["done"], &dry["deleted_entries"]), (&json!(false), &json!(2)));
    assert_refused(&retention(&["--time", "0"]), 4, "2 entries of ");
    assert_eq!(Site::consumed(&site.west), ["one", "two", "three", "four"]);
    let (stdout, _) = words(&retention(&["--time", "0", "--size", "1GiB", "--yes"]));
    assert!(
        stdout.contains("retained for 0 s, up to 1073741824 bytes; 2 entries in 2 ledgers deleted"),
        "{stdout}"
    );
    assert_eq!(Site::consumed(&site.west), ["three", "four"], "east needs them");

    site.replicate();
    // By other processes: it was stored.
    assert_ok(&site.on_west(&["topic", "trim", "orders"]));
    assert_eq!(Site::consumed(&site.west), [""; 0]);
    assert_eq!(Site::consumed(&site.east), ["one", "two", "three", "four"]);
    assert_eq!(report(&retention(&["--time", "forever", "--json"]))["seconds"], Value::Null);
    assert_refused(&retention(&["--time", "7"]), 2, "such as 7d");
    assert_refused(&retention(&["--size", "10Gb"]), 2, "write B for bytes");
    let ages = ["--time", "30000000000000w", "--size", "1GiB"];
    assert_refused(&retention(&ages), 2, "use forever");
}

#[test]
fn entry_that_cannot_be_replicated_is_put_aside_and_settled_by_hand() {
    for served in [false, true] {
        let site = Site::new();
        site.publish(&["before"]);
        inside(&site.west, async |region: &Region| {
            let topic =
                region.topic("persistent://public/default/orders").await.expect("it is there");
            topic.ledger().append("no message".into()).await.expect("its disk works");
        });
        site.publish(&["after"]);
        let _server = served.then(|| Server::start(&site.west));
        let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
        assert_refused(&run(&replicate), 1, "orders");
        assert_ok(&run(&[&replicate[..], &["--quarantine-after", "1"]].concat()));
        assert_eq!(Site::consumed(&site.east), ["before", "after"]);

        let east = ["orders", "--remote", "east"];
        let quarantine = |how: &[&str]| site.on_west(&[&["quarantine"], how, &east].concat());
        let lies = |state: &str| {
            let entries = report(&quarantine(&["list", "--json"]));
            assert_eq!(
                (&entries[0]["state"], entries.as_array().map(Vec::len)),
                (&json!(state), Some(1))
            );
            entries[0]["position"].as_str().expect("a text").to_owned()
        };
        let at = &lies("quarantined");
        let settle = |how, options: &[&str]| {
            site.on_west(
                &[&["quarantine", how, "orders", at, "--remote", "east"], options].concat(),
            )
        };
        assert_refused(&settle("discard", &[]), 4, "would never be replicated");
        let dry = words(&settle("discard", &["--dry-run"])).0;
        assert!(dry.contains("would be discarded"), "{dry}");
        assert_ok(&settle("release", &["--dry-run"]));
        lies("quarantined");
        assert_eq!(report(&settle("release", &["--json"]))["done"], true);
        lies("released");
        assert_ok(&settle("discard", &["--yes"]));
        assert_refused(&settle("release", &[]), 1, "is not in quarantine");
        assert!(words(&quarantine(&["list"])).0.contains("the quarantine is empty"));
        assert_ok(&run(&replicate));
    }
}

#[test]
fn entry_in_quarantine_is_not_lost_with_its_note_when_the_source_is_put_back() {
    let site = Site::new();
    site.publish(&["before"]);
    inside(&site.west, async |region: &Region| {
        let topic = region.topic("persistent://public/default/orders").await.expect("it is there");
        topic.ledger().append("no message".into()).await.expect("its disk works");
    });
    site.publish(&["after"]);
    let copy = format!("{} copy", site.west);
    copy_files(&site.west, &copy);
    let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
    let replicate = || run(&[&replicate[..], &["--quarantine-after", "1"]].concat());
    assert_ok(&replicate());
    assert_eq!(Site::consumed(&site.east), ["before", "after"]);
    let list = || site.on_west(&["quarantine", "list", "orders", "--remote", "east", "--json"]);
    let noted = report(&list());
    let bad = noted[0]["position"].as_str().expect("a text");

    copy_files(&copy, &site.west);
    for _ in 0..2 {
        let refused = replicate();
        let said = words(&refused).1;
        assert_eq!(refused.status.code(), Some(1), "{said}");
        assert!(said.contains("the cursor was restored to an older state"), "{said}");
        assert!(said.contains("seek"), "{said}");
    }
    let seek = ["seek", "orders", "--remote", "east", "--to", bad];
    assert_refused(&site.on_west(&seek), 4, "");
    assert_ok(&site.on_west(&[&seek[..], &["--yes"]].concat()));
    assert_ok(&replicate());
    assert_eq!(report(&list()), noted, "it lies there again");
    assert_eq!(Site::consumed(&site.east), ["before", "after", "after"], "as it was told to");
}

/// With a release an incarnation begins, in which nothing is published when the entry is not readable still.
#[test]
fn remote_that_lost_data_is_noticed_although_nothing_was_published_since_a_release() {
    for is_emptied in [false, true] {
        let site = Site::new();
        site.publish(&["before"]);
        inside(&site.west, async |region: &Region| {
            let topic =
                region.topic("persistent://public/default/orders").await.expect("it is there");
            topic.ledger().append("no message".into()).await.expect("its disk works");
        });
        let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
        let replicate = || run(&[&replicate[..], &["--quarantine-after", "1"]].concat());
        assert_ok(&replicate());
        let copy = format!("{} copy", site.east);
        copy_files(&site.east, &copy);
        site.publish(&["after"]);
        assert_ok(&replicate());
        let list = || site.on_west(&["quarantine", "list", "orders", "--remote", "east", "--json"]);
        let noted = report(&list());
        let bad = noted[0]["position"].as_str().expect("a text");
        assert_ok(&site.on_west(&["quarantine", "release", "orders", bad, "--remote", "east"]));
        assert_ok(&replicate());
        assert_eq!(report(&list()), noted, "it was tried, and lies there again");

        std::fs::remove_dir_all(&site.east).expect("it is there");
        if !is_emptied {
            copy_files(&copy, &site.east);
        }
        assert_refused(&replicate(), 1, "the remote lost data: it has");
        assert_ok(
            &site.on_west(&["seek", "orders", "--remote", "east", "--to", "earliest", "--yes"]),
        );
        let kept: &[_] = if is_emptied { &[] } else { &["before"] };
        for _ in 0..2 {
            assert_ok(&replicate());
            assert_eq!(Site::consumed(&site.east), [kept, &["before", "after"]].concat());
        }
    }
}

/// The only one, already acknowledged, lies in quarantine; no refusal of the entry is to come.
fn put_aside(site: &Site) {
    inside(&site.west, async |region: &Region| {
        let topic = region.topic("persistent://public/default/orders").await.expect("it is there");
        let cursor = ManagedCursor::open(topic.ledger(), "pulsar.repl.east", StartAt::Earliest);
        let cursor = cursor.await.expect("it was replicated");
        let at = topic.ledger().position_of(cursor.mark_delete_offset()).expect("there is one");
        let note = |progress: &mut Progress| {
            progress.kept.insert(at, Kept::Quarantined);
        };
        cursor.store_progress(note).await.expect("its disk works");
        cursor.skip(1).await.expect("its disk works");
    });
}

#[test]
fn released_entry_is_sent_although_nothing_else_is_to_do_and_told_of_until_then() {
    for served in [false, true] {
        let site = Site::new();
        site.publish(&["one"]);
        site.replicate();
        site.publish(&["two"]);
        put_aside(&site);
        let _server = served.then(|| Server::start(&site.west));
        let list = ["quarantine", "list", "orders", "--remote", "east", "--json"];
        let listed = || report(&site.on_west(&list));
        let at = listed()[0]["position"].as_str().expect("a text").to_owned();
        let told = || {
            let (status, why) =
                (site.on_west(&["status", "--json"]), site.on_west(&["why", "--json"]));
            // It waits for a decision, and nothing else waits for it.
            assert_ok(&status);
            assert_ok(&why);
            let cursors = report(&status)["topics"][0]["cursors"].clone();
            let cursors = cursors.as_array().expect("a list").clone();
            let cursor = cursors.into_iter().find(|cursor| cursor["cursor"] == "pulsar.repl.east");
            (
                cursor.expect("it is there")["quarantine"].clone(),
                report(&why)[0]["quarantine"].clone(),
            )
        };
        let (status, why) = told();
        assert_eq!((&status["entries"], &status["first"]), (&json!(1), &json!(at)));
        assert_eq!(status, why);
        let said = words(&site.on_west(&["why"])).0;
        let hint = format!(
            "1 entry in quarantine, starting at {at}\n  to list them, run\n    georepl quarantine list"
        );
        assert!(said.contains(&hint), "{said}");

        site.replicate();
        assert_eq!(Site::consumed(&site.east), ["one"], "nobody has decided");
        assert_ok(&site.on_west(&["quarantine", "release", "orders", &at, "--remote", "east"]));
        site.replicate();
        assert_eq!(Site::consumed(&site.east), ["one", "two"]);
        assert_eq!(listed(), json!([]));
        assert_eq!(told(), (Value::Null, Value::Null));
    }
}

#[test]
fn looking_at_a_region_often_leaves_nothing_behind() {
    let site = Site::new();
    for topic in ["a", "b", "c"] {
        let args = ["publish", "--region", &site.west, topic];
        assert_ok(&run_with_input(&args, b"one\n"));
    }
    for _ in 0..20 {
        assert_ok(&site.on_west(&["status"]));
    }
    let listed = site.on_west(&["ledger", "list", "--json"]);
    assert_ok(&listed);
    let listed = report(&listed);
    let ledgers = listed.as_array().expect("a list").len();
    assert!(ledgers <= 6, "one with the line, and the last one, of each topic: {ledgers}");
}
