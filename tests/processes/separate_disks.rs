//! Bookies whose files are outside the region's directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use georepl_tests::daemon::until;

use super::{Site, assert_ok, consumed, fed, georepl, lines, on, publish, refusal, report, stdout};

const BOOKIE: &str = "west-bookie-2";
const FILES: [&str; 2] = ["bookie-west-bookie-2.redb", "bookie-west-bookie-2.entries"];
const MIRROR: &str = "metadata-mirror.redb";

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
        assert_eq!(report(&moved)["files"].as_array().map(Vec::len), Some(3));
        for left in report(&moved)["left"].as_array().expect("a list") {
            fs::remove_file(left.as_str().expect("a path")).expect("it was kept");
        }
        for (at, place) in places.iter().enumerate() {
            assert_eq!(FILES.map(|name| is_plain_file(&place.join(name))), [at == to; 2]);
            assert_eq!(is_plain_file(&place.join(MIRROR)), at == to);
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
    assert!(FILES.iter().all(|name| !disk.join(name).exists()), "no empty bookie is created");
    assert!(refusal(&move_to(&site, &site.beside("other")), 1).contains("mount that disk"));
    assert_eq!(consumed(&site.west), Ok(published));
    assert_ok(&site.on_west(&["bookie", "renew", BOOKIE, "--yes"]));
    assert_ok(&site.on_west(&["autorecovery", "run", "--once"]));
    assert_ok(&site.on_west(&["status"]));
    assert!(FILES.iter().all(|name| is_plain_file(&disk.join(name))));
}

#[test]
fn region_survives_the_loss_of_its_directory_if_its_bookies_are_on_other_disks() {
    let (site, published) = (Site::new(), lines(0..5));
    assert_ok(&publish(&site.west, &published[..2]));
    let disks = [2, 3, 4]
        .map(|number| (format!("west-bookie-{number}"), site.beside(&format!("disk{number}"))));
    for (bookie, disk) in &disks {
        assert_ok(&site.on_west(&[
            "bookie",
            "move",
            bookie,
            "--to",
            disk.to_str().expect("UTF-8"),
        ]));
    }
    assert_ok(&publish(&site.west, &published[2..]));
    fs::remove_dir_all(&site.west).and_then(|()| fs::create_dir(&site.west)).expect("it is ours");
    for file in disks.iter().flat_map(|(_, disk)| fs::read_dir(disk).expect("it exists")).flatten()
    {
        let link = Path::new(&site.west).join(file.file_name());
        std::os::unix::fs::symlink(file.path(), link).expect("disk space");
    }
    assert_ok(&site.on_west(&["bookie", "renew", "west-bookie-1", "--yes"]));
    assert_ok(&site.on_west(&["autorecovery", "run", "--once"]));
    assert_ok(&site.on_west(&["status"]));
    assert_eq!(consumed(&site.west), Ok(published));
}

#[test]
fn damaged_record_of_the_links_is_written_again() {
    let site = Site::new();
    assert_ok(&publish(&site.west, &lines(0..5)));
    assert_ok(&move_to(&site, &site.beside("disk")));
    let record = Path::new(&site.west).join("links.owner");
    let whole = fs::read(&record).expect("the move wrote it");
    fs::write(&record, vec![0; whole.len()]).expect("it is writable");
    assert_ok(&site.on_west(&["status"]));
    assert_eq!(fs::read(&record).ok(), Some(whole));
}

/// A region with a moved bookie, and a copy of it that has kept the links.
fn copied_with_links(flags: &str, has_record: bool) -> Site {
    let site = Site::new();
    assert_ok(&publish(&site.west, &lines(0..5)));
    assert_ok(&move_to(&site, &site.beside("disk")));
    if !has_record {
        fs::remove_file(Path::new(&site.west).join("links.owner")).expect("the move wrote it");
        // File times are coarse.
        let modified = |file: &Path| fs::metadata(file).and_then(|it| it.modified()).ok();
        let (clock, moved) = (site.beside("clock"), modified(&site.beside("disk").join(FILES[1])));
        until("a later time", || {
            fs::write(&clock, "now").expect("disk space");
            (modified(&clock) > moved).then_some(())
        });
    }
    let copied = std::process::Command::new("cp").args([flags, &site.west, &site.east]).status();
    assert!(copied.is_ok_and(|status| status.success()));
    site
}

#[test]
fn copy_with_links_is_refused_until_it_has_its_own_files() {
    for (flags, has_record) in [("-r", true), ("-a", true), ("-a", false)] {
        let site = copied_with_links(flags, has_record);
        if !has_record && fs::metadata(&site.east).and_then(|it| it.created()).is_err() {
            // Without a record, only the file system's creation times tell a copy.
            continue;
        }
        for command in [&["status"][..], &["bookie", "renew", BOOKIE, "--yes"]] {
            assert!(refusal(&on(&site.east, command), 1).contains("cp -aL"));
        }
        let moved = on(&site.east, &["bookie", "move", BOOKIE, "--to", &site.east, "--json"]);
        assert_eq!(report(&moved)["left"], serde_json::json!([]), "the original needs them");
        for region in [&site.east, &site.west] {
            assert_ok(&on(region, &["status"]));
            assert_eq!(consumed(region), Ok(lines(0..5)));
        }
    }
}

#[test]
fn renamed_original_keeps_its_links() {
    for has_record in [true, false] {
        let site = copied_with_links("-r", has_record);
        let renamed = format!("{}2", site.west);
        fs::rename(&site.west, &renamed).expect("it exists");
        assert!(!has_record || refusal(&on(&site.east, &["status"]), 1).contains(&renamed));
        assert_ok(&on(&renamed, &["status"]));
    }
}

#[test]
fn restored_copy_that_links_to_a_newer_mirror_keeps_its_own_metadata() {
    let site = copied_with_links("-a", true);
    assert_ok(&publish(&site.west, &lines(5..10)));
    fs::remove_dir_all(&site.west).and_then(|()| fs::rename(&site.east, &site.west)).expect("ours");
    assert!(refusal(&site.on_west(&["status"]), 1).contains("remove that link"));
    fs::remove_file(Path::new(&site.west).join(MIRROR)).expect("it is a link");
    assert_eq!(consumed(&site.west), Ok(lines(0..5)));
}

#[test]
fn copy_takes_the_links_of_an_original_that_is_gone_or_given_up() {
    for how in ["moved", "restored", "given up"] {
        let site = copied_with_links("-a", true);
        let mut region = &site.east;
        match how {
            "moved" => fs::remove_dir_all(&site.west),
            "restored" => {
                region = &site.west;
                fs::rename(region, site.beside("old")).and_then(|()| fs::rename(&site.east, region))
            }
            _ => fs::write(Path::new(region).join("links.owner"), ""),
        }
        .expect("the directory is writable");
        assert_ok(&on(region, &["status"]));
        assert_eq!(consumed(region), Ok(lines(0..5)), "{how}");
    }
}

#[test]
fn record_of_format_1_names_the_original_and_a_newer_one_is_refused() {
    let site = copied_with_links("-r", true);
    for (format, why) in [(1, "is a copy of"), (2, "unknown format")] {
        let record = format!("georepl-links {format}\n0 0\n{}", site.west);
        fs::write(Path::new(&site.east).join("links.owner"), record).expect("disk space");
        assert!(refusal(&on(&site.east, &["status"]), 1).contains(why));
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
