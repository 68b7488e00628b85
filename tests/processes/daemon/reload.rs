//! A reload judges the files as `run --check` does, and refused files change nothing.

use std::fs;

use georepl_tests::certificates::Authority;
use georepl_tests::daemon::TOKEN;
use georepl_tests::link::Link;

use super::config;
use crate::{Site, georepl, lines, stderr};

#[test]
fn peer_reconnects_with_the_last_accepted_files_after_each_refused_reload() {
    let (site, link) = (Site::new(), Link::open());
    let write = |files: &[(&str, &str)]| {
        files.iter().for_each(|(name, text)| fs::write(site.beside(name), text).unwrap());
    };
    let install = |authority: &Authority| {
        let [west, east] = ["west", "east"].map(|name| authority.issue(&[name, "127.0.0.1"]));
        write(&[("west.ca", &authority.pem()), ("west.pem", &west.0), ("west.key", &west.1)]);
        write(&[("east.ca", &authority.pem()), ("east.pem", &east.0), ("east.key", &east.1)]);
    };
    let listener = "[listener]\nlisten = '127.0.0.1:0'\n\
        ca = 'file:../east.ca'\ncert = 'file:../east.pem'\nkey = 'file:../east.key'\n";
    let remote = format!(
        "[remote.east]\nmax_retry_delay = '200ms'\nurl = 'georepl+tls://{}?timeout=60&\
         ca=file:../west.ca&cert=file:../west.pem&key=file:../west.key'\n\
         [[rule]]\nmatch = '*'\nto = 'east'\n",
        link.address
    );
    install(&Authority::new());
    let (east, west) = (site.daemon("east", listener), site.daemon("west", &remote));
    link.lead_to(Some(east.listener()));
    let (authority, mut published) = (Authority::new(), 0);
    let (ca, expired) = (authority.pem(), authority.issue_expired(&["west", "east", "127.0.0.1"]));
    let foreign = authority.issue(&["north"]);
    let [at_east, at_west] = [(&east, "east", listener), (&west, "west", &*remote)];
    for ((daemon, name, tables), files, cause) in [
        (at_west, &[("west.ca", &ca[..300])][..], "cut off"),
        (at_west, &[("west.pem", &expired.0), ("west.key", &expired.1)], "expired"),
        (at_west, &[("west.pem", &foreign.0), ("west.key", &foreign.1)], "not for region west"),
        (at_east, &[("east.pem", &expired.0), ("east.key", &expired.1)], "expired"),
    ] {
        // No connection sees the rotation, so only the reload can record it.
        link.cut();
        install(&authority);
        assert!(daemon.reload(&config(name, tables)).contains("reloaded"));

        write(files);
        let mut check = georepl(&["run", "--check", "--config", "georepl.toml"]);
        check.current_dir(site.beside(name)).env("GEOREPL_TEST_TOKEN", TOKEN);
        let checked = stderr(&check.output().unwrap());
        let refusal = checked.trim().strip_prefix("georepl: ").unwrap();
        let reloaded = daemon.reload(&config(name, tables));
        assert!(refusal.contains(cause), "{refusal}");
        assert!(reloaded.ends_with(&format!("changed nothing: {refusal}")), "{reloaded}");

        link.restore();
        west.publish("orders", &lines(published..published + 1));
        published += 1;
        assert_eq!(east.read("orders", published), lines(0..published));
    }
}

#[test]
fn unchanged_remote_that_cannot_work_fails_the_reload() {
    let site = Site::new();
    let remote = "[remote.east]\nurl = 'remotes/east'\n";
    let west = site.daemon("west", remote);
    fs::rename(site.beside("west/remotes"), site.beside("west/moved")).unwrap();
    fs::write(site.beside("west/remotes"), "").unwrap();
    let reloaded = west.reload(&config("west", remote));
    assert!(reloaded.contains("changed nothing") && reloaded.contains("is a file"), "{reloaded}");
}
