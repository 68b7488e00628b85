//! Bookies whose files are outside the region's directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{Site, assert_ok, consumed, fed, georepl, lines, publish, refusal, report, stdout};

const BOOKIE: &str = "west-bookie-2";
const FILES: [&str; 2] = ["bookie-west-bookie-2.redb", "bookie-west-bookie-2.entries"];

fn move_to(site: &Site, to: &Path) -> std::process::Output {
    site.on_west(&["bookie", "move", BOOKIE, "--to", to.to_str().expect("UTF-8"), "--json"])
}

fn write_to_all_bookies(site: &Site, lines: &[String]) {
    let write = ["ledger", "write", "--region", &site.west, "--quorums", "4,4,4"];
    assert_ok(&fed(georepl(&write), lines));
}

fn is_plain_file(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file())
}

#[test]
fn bookie_moves_to_other_disks_and_back_with_all_its_entries() {
    let site = Site::new();
    let places = [site.west.clone().into(), site.beside("one/new"), site.beside("two")];
    let mut published = 0;
    for to in [1, 1, 2, 0] {
        assert_ok(&publish(&site.west, &lines(published..published + 5)));
        published += 5;
        write_to_all_bookies(&site, &lines(0..5));
        let moved = move_to(&site, &places[to]);
        assert_ok(&moved);
        assert_eq!(report(&moved)["files"].as_array().map(Vec::len), Some(2));
        for left in report(&moved)["left"].as_array().expect("a list") {
            fs::remove_file(left.as_str().expect("a path")).expect("it was kept");
        }
        for (at, place) in places.iter().enumerate() {
            assert_eq!(FILES.map(|name| is_plain_file(&place.join(name))), [at == to; 2]);
        }
        assert_ok(&site.on_west(&["status"]));
        assert_ok(&site.on_west(&["ledger", "check"]));
        assert_eq!(consumed(&site.west), Ok(lines(0..published)));
    }
}

#[test]
fn bookie_on_an_unmounted_disk_is_named_and_a_renewed_one_is_created_there() {
    let (site, published) = (Site::new(), lines(0..5));
    let (disk, unmounted) = (site.beside("disk"), site.beside("unmounted"));
    assert_ok(&publish(&site.west, &published));
    assert_ok(&move_to(&site, &disk));
    fs::rename(&disk, unmounted).expect("it exists");
    fs::create_dir(&disk).expect("disk space");
    let status = site.on_west(&["status"]);
    assert!(status.status.code() == Some(1) && stdout(&status).contains(FILES[0]), "{status:?}");
    assert_eq!(fs::read_dir(&disk).expect("it exists").count(), 0, "nothing is created");
    assert!(refusal(&move_to(&site, &site.beside("other")), 1).contains("mount that disk"));
    assert_eq!(consumed(&site.west), Ok(published));
    assert_ok(&site.on_west(&["bookie", "renew", BOOKIE, "--yes"]));
    assert_ok(&site.on_west(&["status"]));
    assert!(FILES.iter().all(|name| is_plain_file(&disk.join(name))));
}

#[test]
fn move_in_a_copy_with_links_leaves_the_original_whole() {
    let site = Site::new();
    assert_ok(&publish(&site.west, &lines(0..5)));
    assert_ok(&move_to(&site, &site.beside("disk")));
    let copied = std::process::Command::new("cp").args(["-a", &site.west, &site.east]).status();
    assert!(copied.is_ok_and(|status| status.success()));
    assert_ok(&super::on(&site.east, &["bookie", "move", BOOKIE, "--to", &site.east]));
    for region in [&site.east, &site.west] {
        assert_ok(&super::on(region, &["status"]));
    }
}

#[test]
fn renewal_keeps_the_entries_of_the_lost_index() {
    let (site, disk) = (Site::new(), tempfile::tempdir().expect("disk space"));
    assert_ok(&publish(&site.west, &lines(0..5)));
    assert_ok(&move_to(&site, disk.path()));
    let [index, entries] = FILES.map(|name| disk.path().join(name));
    for number in 1..=2 {
        write_to_all_bookies(&site, &lines(0..number));
        let stored = fs::read(&entries).expect("it exists");
        fs::remove_file(&index).expect("it exists");
        assert_ok(&site.on_west(&["bookie", "renew", BOOKIE, "--yes"]));
        assert_eq!(consumed(&site.west), Ok(lines(0..5)));
        let aside = fs::read(entries.with_added_extension(format!("old-{number}")));
        assert!(aside.is_ok_and(|aside| aside == stored) && is_plain_file(&entries));
    }
}

#[test]
fn move_overwrites_nothing_and_can_be_repeated() {
    let (site, published) = (Site::new(), lines(0..5));
    let (disk, other) = (site.beside("disk"), site.beside("disk").join(FILES[1]));
    assert_ok(&publish(&site.west, &published));
    fs::create_dir(&disk).expect("disk space");
    fs::write(&other, "another region's").expect("disk space");
    assert!(refusal(&move_to(&site, &disk), 1).contains("entries already exists"));
    assert_eq!(fs::read_to_string(&other).expect("it exists"), "another region's");
    assert_ok(&site.on_west(&["status"]));
    fs::remove_file(other).expect("it exists");
    assert_ok(&move_to(&site, &disk));
    assert_eq!(consumed(&site.west), Ok(published));
    let unknown = site.on_west(&["bookie", "move", "../b", "--to", "unused"]);
    assert!(refusal(&unknown, 1).contains("it has west-bookie-1, "));
}

#[cfg(target_os = "linux")]
#[test]
fn space_of_a_deleted_topic_returns_although_later_entries_stay() {
    let site = Site::new();
    let large: Vec<_> = (0..100).map(|n| format!("{n} {}", "x".repeat(40_000))).collect();
    assert_ok(&publish(&site.west, &large));
    assert_ok(&move_to(&site, &site.beside("disk")));
    write_to_all_bookies(&site, &large[..1]);
    let allocated = || -> u64 {
        let file = |n| Path::new(&site.west).join(format!("bookie-west-bookie-{n}.entries"));
        (1..=4).map(|n| fs::metadata(file(n)).expect("it exists").blocks() * 512).sum()
    };
    assert!(allocated() > 12_000_000);
    assert_ok(&site.on_west(&["topic", "delete", "orders", "--yes"]));
    assert!(allocated() < 1_000_000, "{} bytes", allocated());
    for bookie in ["west-bookie-1", "west-bookie-3"] {
        let to = site.beside("disk");
        assert_ok(&site.on_west(&["bookie", "move", bookie, "--to", to.to_str().expect("UTF-8")]));
    }
    assert!(allocated() < 1_000_000, "a move keeps the holes: {} bytes", allocated());
}
