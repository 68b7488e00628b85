//! Two daemons on the peer protocol, of which one is restored from a backup.

use georepl_tests::daemon::{Daemon, until};
use serde_json::{Value, json};

use super::to_east;
use crate::{Site, copy, lines, on, stdout};

/// Waits until the status page and the log give this command, as `why` does.
fn all_advise(site: &Site, west: &Daemon, command: &str) {
    until("the page", || json!(west.replications()).to_string().contains(command).then_some(()));
    until("the log", || west.log().into_iter().find(|line| line.contains(command)));
    assert!(stdout(&on(&site.region_of("west"), &["why"])).contains(command));
}

fn back_up(site: &Site, name: &str, mut daemon: Daemon) {
    assert!(daemon.stop("TERM").success());
    copy(site.region_of(name).as_ref(), &site.beside("backup"));
}

fn restore(site: &Site, name: &str, mut daemon: Daemon) {
    assert!(daemon.stop("TERM").success());
    copy(&site.beside("backup"), site.region_of(name).as_ref());
}

#[test]
fn rejoin_continues_a_running_daemon_whose_producers_have_started() {
    let site = Site::new();
    let east = site.east();
    east.publish("not-of-west", &lines(0..1));
    let start = || site.daemon("west", &to_east(east.listener(), "*"));
    let west = start();
    west.publish("orders", &lines(0..3));
    east.read("orders", 3);
    back_up(&site, "west", west);
    let west = start();
    let newer = ["new-1", "new-2", "new-3"];
    for topic in ["orders"].iter().chain(&newer) {
        west.publish(topic, &lines(3..5));
    }
    east.read("orders", 5);
    newer.iter().for_each(|topic| drop(east.read(topic, 2)));
    restore(&site, "west", west);

    let west = start();
    west.publish("orders", &lines(5..9));
    all_advise(&site, &west, "georepl rejoin");
    let rejoin =
        |flag| on(&site.region_of("west"), &["rejoin", "--remote", "east", "--json", flag]);
    let report: Value = serde_json::from_slice(&rejoin("--dry-run").stdout).unwrap();
    let counts = ["only_at_remote", "lost", "may_repeat"].map(|name| &report["changed"][0][name]);
    assert_eq!(counts, [2, 0, 0], "{report}");
    let full_names = newer.map(|topic| format!("persistent://public/default/{topic}"));
    assert_eq!(report["only_at_remote"], json!(full_names));
    assert!(rejoin("--yes").status.success());
    assert_eq!(east.read("orders", 9), lines(0..9));
    for topic in newer.iter().rev() {
        west.publish(topic, &lines(5..6));
        assert_eq!(east.read(topic, 3), lines(3..6));
    }
}

#[test]
fn page_and_log_advise_a_resend_after_a_reconnection() {
    let site = Site::new();
    let east = site.east();
    // The link keeps east's address for west while east restarts.
    let link = georepl_tests::link::Link::open();
    link.lead_to(Some(east.listener()));
    let west = site.daemon("west", &to_east(link.address, "*"));
    let start_east = || {
        let east = site.east();
        link.lead_to(Some(east.listener()));
        east
    };
    west.publish("orders", &lines(0..3));
    east.read("orders", 3);
    back_up(&site, "east", east);
    let east = start_east();
    west.publish("orders", &lines(3..5));
    east.read("orders", 5);
    until("the receipts", || {
        stdout(&on(&site.region_of("west"), &["why"])).find("0 entries behind")
    });
    restore(&site, "east", east);
    let _east = start_east();
    all_advise(&site, &west, "georepl resend");
}
