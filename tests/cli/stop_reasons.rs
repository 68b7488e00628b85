//! What is said of replications that have stopped, when nothing runs any more.

use std::fs;

use georepl::Region;
use georepl::replicator::EmbeddedTopics;
use serde_json::Value;

use super::site::{Server, Site, assert_ok, copy_files, inside};
use super::{assert_refused, report, run, words};

/// The only topic on its way, as a region that nobody holds tells of it.
fn why(site: &Site) -> (Option<i32>, Value, String) {
    let told = site.on_west(&["why", "--json"]);
    let link = report(&told)[0].clone();
    assert_eq!(link["reason"], "not-running", "{link}");
    let shown = site.on_west(&["why"]);
    assert_eq!(told.status.code(), shown.status.code());
    (told.status.code(), link, words(&shown).0)
}

/// A region whose remote, put back from a copy, lacks the last of three entries that it had confirmed.
fn with_a_loss() -> Site {
    let site = Site::new();
    site.publish(&["one", "two"]);
    site.replicate();
    let copy = format!("{}.copy", site.east);
    copy_files(&site.east, &copy);
    site.publish(&["three"]);
    site.replicate();
    let (code, link, _) = why(&site);
    assert_eq!((code, &link["stopped"]), (Some(0), &Value::Null), "it came to its end");
    fs::remove_dir_all(&site.east).expect("it is there");
    copy_files(&copy, &site.east);
    let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
    assert_refused(&run(&replicate), 1, "the remote lost data");
    site
}

#[test]
fn loss_at_the_remote_is_accepted_by_no_seek_that_was_not_meant() {
    let site = with_a_loss();
    let third = words(&site.on_west(&["consume", "orders", "--json"])).0;
    let third: Value = serde_json::from_str(third.lines().last().expect("three")).expect("JSON");
    let third = third["position"].as_str().expect("a text");
    let seek = |to: &str, rule: &str| {
        site.on_west(&["seek", "orders", "--remote", "east", "--to", to, rule])
    };
    for (to, given_up, sent_again) in [("latest", 1, 0), (third, 0, 1), ("earliest", 0, 3)] {
        let told = seek(to, "--dry-run");
        let people = words(&told).0;
        let shown = format!("{given_up} entries that the remote has lost would be given up");
        assert_eq!(people.contains(&shown), given_up > 0, "{people}");
        let json = ["seek", "orders", "--remote", "east", "--to", to, "--dry-run", "--json"];
        let report = report(&site.on_west(&json));
        assert_eq!(
            (&report["given_up"], &report["sent_again"], &report["passed_over"]),
            (&given_up.into(), &sent_again.into(), &0.into()),
            "{to}"
        );
    }
    let latest = site.on_west(&["seek", "orders", "--remote", "east", "--to", "latest"]);
    assert_refused(&latest, 4, "1 entries that the remote has lost would not be sent again");
    let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
    assert_refused(&run(&replicate), 1, "the remote lost data");
    assert_ok(&seek("latest", "--yes"));
    assert_eq!(site.replicate()["published"], 0);
    assert_eq!(Site::consumed(&site.east), ["one", "two"]);
}

#[test]
fn loss_at_the_remote_stays_named_when_entries_are_passed_over() {
    let site = with_a_loss();
    site.publish(&["four", "five"]);
    for passing in [&["skip", "orders", "1"][..], &["clear", "orders"], &["clear", "orders"]] {
        assert_ok(&site.on_west(&[passing, &["--remote", "east", "--yes"]].concat()));
        let (code, link, said) = why(&site);
        assert_eq!((code, &link["stuck"]), (Some(1), &true.into()), "{passing:?}");
        assert!(said.contains("the remote lost data"), "{said}");
        let status = site.on_west(&["status"]);
        assert_eq!(status.status.code(), Some(1), "{passing:?}");
        assert!(words(&status).0.contains("the remote lost data"), "{status:?}");
    }
}

#[test]
fn remote_that_lost_data_is_still_named_when_no_replicator_runs() {
    let site = with_a_loss();
    let (code, link, said) = why(&site);
    assert_eq!((code, &link["stuck"], &link["backlog"]), (Some(1), &true.into(), &0.into()));
    let stopped = link["stopped"].as_str().expect("a text");
    assert!(stopped.contains("the remote lost data") && stopped.contains("seek"), "{stopped}");
    for part in [
        "no replicator is running; the last one stopped ",
        &format!(" ago: {stopped}; fix that first\n  to send the lost entries again"),
        &format!("--from {} --to {} persistent://public/default/orders", site.west, site.east),
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }

    let seek = ["seek", "orders", "--remote", "east", "--to", "earliest", "--yes"];
    assert_ok(&site.on_west(&seek));
    let (code, link, said) = why(&site);
    assert_eq!((code, &link["stopped"], &link["backlog"]), (Some(1), &Value::Null, &3.into()));
    assert!(
        said.contains("3 entries behind: no replicator is running\n  to replicate, run\n"),
        "{said}"
    );
    site.replicate();
    assert_eq!(why(&site).0, Some(0));
}

#[test]
fn entry_that_blocks_is_still_named_when_no_replicator_runs() {
    let site = Site::new();
    site.publish(&["one"]);
    inside(&site.west, async |region: &Region| {
        let topic = region.topic("persistent://public/default/orders").await.expect("it is there");
        topic.ledger().append("no message".into()).await.expect("its disk works");
    });
    let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
    assert_refused(&run(&replicate), 1, "is unreadable");
    let (code, link, said) = why(&site);
    assert_eq!((code, &link["backlog"]), (Some(1), &1.into()));
    assert!(said.contains("1 entry behind") && said.contains("is unreadable"), "{said}");
    assert!(link["stopped_reason"] == "unreadable" && said.contains("reason unreadable"), "{said}");
    assert_ok(&site.on_west(&["clear", "orders", "--remote", "east", "--yes"]));
    assert_eq!(why(&site).0, Some(0), "somebody has decided");
}

#[test]
fn topic_that_is_terminated_at_the_remote_is_named_and_not_tried_for_ever() {
    for served in [false, true] {
        let site = Site::new();
        site.publish(&["one"]);
        site.replicate();
        site.publish(&["two"]);
        assert_ok(&run(&["topic", "terminate", "orders", "--region", &site.east, "--yes"]));
        let server = served.then(|| Server::start(&site.east));
        let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
        for how in [&[][..], &["--follow"]] {
            let output = run(&[&replicate[..], how].concat());
            assert_refused(&output, 1, "is terminated and accepts no more entries");
        }
        let (code, link, said) = why(&site);
        assert_eq!((code, &link["stuck"], &link["backlog"]), (Some(1), &true.into(), &1.into()));
        assert!(said.contains("at the remote, topic") && said.contains("is terminated"), "{said}");
        drop(server);
    }
}
