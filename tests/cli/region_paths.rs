//! Directories that are not where or what they were, and names that lead nowhere.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;

use super::site::{Server, Site, assert_ok, eventually, inside};
use super::{assert_refused, run, run_with_input, spawn, words};

/// What a server said that has ended, and its exit status.
fn ended(mut server: Server) -> (Option<i32>, String) {
    let mut said = String::new();
    server.stderr.read_to_string(&mut said).expect("its words are text");
    (server.child.wait().expect("it ends").code(), said)
}

#[test]
fn server_whose_directory_was_renamed_refuses_the_next_request_and_ends() {
    let site = Site::new();
    let server = Server::start(&site.west);
    site.publish(&["one"]);
    let moved = format!("{}.moved", site.west);
    fs::rename(&site.west, &moved).expect("it is a directory");
    let status = ["status", "--region", &moved];
    let renamed = format!("{} was renamed or removed", site.west);
    assert_refused(&run(&status), 1, &renamed);
    let (code, said) = ended(server);
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains(&renamed) && said.contains("that process is exiting"), "{said}");
    // Two copies are an answer; the third may have been refused after the rename. Looked at once, the ledger is closed.
    run(&status);
    let check = run(&["ledger", "check", "--region", &moved]);
    let seen = run(&status);
    assert_eq!(seen.status.code(), check.status.code(), "{seen:?} {check:?}");
    let missing = words(&seen).0.contains("under-replicated ledgers: 0");
    assert_eq!(missing, check.status.code() == Some(1), "{seen:?} {check:?}");
    assert_eq!(Site::consumed(&moved), ["one"]);
}

#[test]
fn publisher_to_a_directory_that_is_gone_is_refused_its_next_line() {
    let site = Site::new();
    let server = Server::start(&site.west);
    let args = ["publish", "--region", &site.west, "orders"];
    let mut publisher = spawn(&args, Stdio::piped());
    let mut stdin = publisher.stdin.take().expect("it was piped");
    writeln!(stdin, "one").expect("it reads");
    let consumed = || words(&run(&["consume", "--region", &site.west, "orders"])).0;
    assert!(eventually(|| consumed() == "one\n"));
    fs::remove_dir_all(&site.west).expect("it is there");
    // Another one begins in its place, and is left alone.
    assert_ok(&run_with_input(&args, b"another\n"));
    writeln!(stdin, "two").expect("it reads");
    drop(stdin);
    let output = publisher.wait_with_output().expect("it ends");
    assert_refused(&output, 1, "was renamed or removed");
    assert_refused(&output, 1, "1 lines are in the topic");
    assert_eq!(ended(server).0, Some(1));
    assert_eq!(Site::consumed(&site.west), ["another"]);
}

#[test]
fn bookie_whose_file_goes_while_it_is_served_is_named_and_done_without() {
    for replaced in [false, true] {
        let site = Site::new();
        let server = Server::start(&site.west);
        site.publish(&["one"]);
        let lost =
            (1..=4).map(|n| site.file(&format!("bookie-west-bookie-{n}.redb"))).find(|file| {
                let id = file.file_stem().and_then(|stem| stem.to_str()).expect("UTF-8").to_owned();
                let record = words(&site.on_west(&["ledger", "show", "0"])).0;
                record.contains(id.strip_prefix("bookie-").expect("it is a bookie's"))
            });
        let lost = lost.expect("three of them hold the ledger");
        fs::remove_file(&lost).expect("it is there");
        if replaced {
            fs::copy(site.file("metadata.redb"), &lost).expect("there is room");
        }
        let named = lost.to_str().expect("UTF-8").to_owned();
        for lines in [&["two"][..], &["three", "four"]] {
            site.publish(lines);
        }
        let status = site.on_west(&["status"]);
        assert_eq!(status.status.code(), Some(1), "{status:?}");
        let told = words(&status).0;
        assert!(told.contains("failed") && told.contains(&named), "{told}");
        assert!(told.contains("was removed or replaced"), "{told}");
        assert_eq!(server.terminate().0, Some(0));
        assert_eq!(Site::consumed(&site.west), ["one", "two", "three", "four"], "{replaced}");
        let status = site.on_west(&["status"]);
        assert!(words(&status).0.contains("missing"), "{status:?}");
    }
}

#[test]
fn files_of_two_bookies_that_go_one_after_the_other_cost_nothing_that_was_answered() {
    let site = Site::new();
    let server = Server::start(&site.west);
    let args = ["publish", "--region", &site.west, "orders"];
    let mut answered = 0;
    for n in 1..=4 {
        let line = format!("{n}\n");
        let output = run_with_input(&args, line.as_bytes());
        match output.status.code() {
            Some(0) => answered = n,
            _ => assert!(words(&output).1.contains("bookie"), "{output:?}"),
        }
        if n <= 2 {
            let file = site.file(&format!("bookie-west-bookie-{n}.redb"));
            fs::rename(&file, format!("{}.away", file.display())).expect("it is there");
        }
    }
    assert!(answered >= 2, "with one bookie less there are enough");
    drop(server);
    // What is left of it has to be enough for what was answered since.
    assert_ok(&site.on_west(&["bookie", "renew", "west-bookie-1", "--yes"]));
    let held = Site::consumed(&site.west);
    let expected: Vec<_> = (1..=answered).map(|n| n.to_string()).collect();
    assert_eq!(held[..answered], expected);
}

#[test]
fn region_whose_metadata_goes_while_it_is_served_takes_nothing_more_and_can_be_read() {
    let site = Site::new();
    let server = Server::start(&site.west);
    site.publish(&["one"]);
    let args = ["publish", "--region", &site.west, "orders"];
    let mut publisher = spawn(&args, Stdio::piped());
    let mut stdin = publisher.stdin.take().expect("it was piped");
    writeln!(stdin, "two").expect("it reads");
    assert!(eventually(|| Site::consumed(&site.west) == ["one", "two"]));
    let (metadata, away) = (site.file("metadata.redb"), site.file("away"));
    fs::rename(&metadata, &away).expect("it is there");
    fs::copy(&away, &metadata).expect("there is room");
    fs::remove_file(site.file("metadata-mirror.redb")).expect("it is there");
    let gone =
        format!("{} and its mirror were removed or replaced while process", metadata.display());
    writeln!(stdin, "three").expect("it reads");
    let output = publisher.wait_with_output().expect("it ends");
    assert_refused(&output, 1, &gone);
    assert_refused(&output, 1, "1 lines are in the topic and durable");
    for topic in ["orders", "other"] {
        let output = run_with_input(&["publish", "--region", &site.west, topic], b"four\n");
        assert_refused(&output, 1, &gone);
    }
    assert_eq!(Site::consumed(&site.west), ["one", "two"]);
    let status = site.on_west(&["status"]);
    assert_eq!(status.status.code(), Some(1), "{status:?}");
    assert!(words(&status).0.contains("metadata.redb was removed"), "{status:?}");
    fs::rename(&away, &metadata).expect("they are on one disk");
    site.publish(&["three"]);
    assert_eq!(server.terminate().0, Some(0));
    assert_eq!(Site::consumed(&site.west), ["one", "two", "three"]);
}

#[test]
fn replication_to_a_region_whose_metadata_goes_waits_until_it_is_back() {
    let site = Site::new();
    site.publish(&["one"]);
    let _west = Server::start(&site.west);
    let follow = ["replicate", "--from", &site.west, "--to", &site.east, "orders", "--follow"];
    let following = spawn(&follow, Stdio::null());
    let backlog = |entries| {
        let why = || words(&site.on_west(&["why"])).0;
        let told = format!("east: {entries} ");
        assert!(eventually(|| why().contains(&told)), "{entries}: {}", why());
    };
    backlog("0");
    let (metadata, away) = (format!("{}/metadata.redb", site.east), format!("{}/away", site.east));
    // A commit between the two removals writes the missing file again.
    let mirror = format!("{}/metadata-mirror.redb", site.east);
    while Path::new(&mirror).exists() || Path::new(&metadata).exists() {
        let _ = fs::remove_file(&mirror);
        let _ = fs::rename(&metadata, &away);
    }
    site.publish(&["two"]);
    backlog("1");
    fs::rename(&away, &metadata).expect("they are on one disk");
    backlog("0");
    super::site::terminate(&following);
    assert_ok(&following.wait_with_output().expect("it ends"));
    assert_eq!(Site::consumed(&site.east), ["one", "two"]);
}

#[test]
fn region_is_not_begun_in_the_directory_of_another() {
    let site = Site::new();
    site.publish(&["one"]);
    let inner = format!("{}/inner", site.west);
    let publish = ["publish", "--region", &inner, "orders"];
    let output = run_with_input(&publish, b"");
    assert_refused(&output, 1, &format!("{inner} is inside another region's directory"));
    assert!(!Path::new(&inner).exists());
}

#[test]
fn region_that_has_lost_its_manifest_and_its_metadata_is_told_from_none() {
    let site = Site::new();
    site.publish(&["one"]);
    let (manifest, metadata, away) =
        (site.file("region.json"), site.file("metadata.redb"), site.file("away"));
    fs::remove_file(&manifest).expect("it is there");
    fs::rename(&metadata, &away).expect("it is there");
    fs::remove_file(site.file("metadata-mirror.redb")).expect("it is there");
    for command in ["status", "why"] {
        let output = site.on_west(&[command]);
        assert_refused(&output, 1, &format!("{} is missing, but", manifest.display()));
    }
    let publish = ["publish", "--region", &site.west, "orders"];
    assert_refused(&run_with_input(&publish, b""), 1, "region.json is missing, but");
    fs::rename(&away, &metadata).expect("they are on one disk");
    assert_eq!(Site::consumed(&site.west), ["one"]);
}

#[test]
fn manifest_of_another_region_is_refused_whoever_began_the_directory() {
    let site = Site::new();
    site.publish(&["one"]);
    site.replicate();
    let (manifest, away) = (site.file("region.json"), site.file("away"));
    let listed = || {
        let files = fs::read_dir(&site.west).expect("it is there");
        let mut names: Vec<_> = files.map(|file| file.expect("it is listed").file_name()).collect();
        names.sort();
        names
    };
    for begun_by_earlier_version in [false, true] {
        if begun_by_earlier_version {
            inside(&site.west, async |region| {
                let told = region.store().get("region").await.expect("the disk works");
                let version = told.expect("it was told at the last opening").version;
                region.store().delete("region", version).await.expect("nobody else has it");
            });
        }
        fs::rename(&manifest, &away).expect("it is there");
        fs::copy(format!("{}/region.json", site.east), &manifest).expect("there is room");
        let before = listed();
        let named = format!("{} lists the bookies east-bookie-1, ", manifest.display());
        let publish = ["publish", "--region", &site.west, "orders"];
        for output in [
            site.on_west(&["status"]),
            run_with_input(&publish, b"two\n"),
            site.on_west(&["bookie", "renew", "east-bookie-1", "--yes"]),
        ] {
            assert_refused(&output, 1, &named);
            assert_refused(&output, 1, "metadata.redb lists west-bookie-1, ");
        }
        assert_eq!(listed(), before, "nothing was begun");
        fs::rename(&away, &manifest).expect("they are on one disk");
        assert_eq!(Site::consumed(&site.west), ["one"]);
    }
    assert_ok(&site.on_west(&["status"]));
    // With the metadata gone as well, the bookies' files still say that there was a region.
    fs::copy(format!("{}/region.json", site.east), &manifest).expect("there is room");
    fs::remove_file(site.file("metadata.redb")).expect("it is there");
    fs::remove_file(site.file("metadata-mirror.redb")).expect("it is there");
    assert_refused(&site.on_west(&["status"]), 1, "metadata.redb is missing or empty, and");
}

#[test]
fn region_that_has_lost_its_metadata_is_not_begun_anew() {
    let site = Site::new();
    site.publish(&["one"]);
    let (metadata, away) = (site.file("metadata.redb"), site.file("away"));
    fs::rename(&metadata, &away).expect("it is there");
    fs::remove_file(site.file("metadata-mirror.redb")).expect("it is there");
    let gone = format!("{} is missing or empty, and so is its mirror, but ", metadata.display());
    assert_refused(&site.on_west(&["status"]), 1, &gone);
    let publish = ["publish", "--region", &site.west, "orders"];
    assert_refused(&run_with_input(&publish, b""), 1, &gone);
    let renew = ["bookie", "renew", "west-bookie-1", "--yes"];
    assert_refused(&site.on_west(&renew), 1, &gone);
    assert!(!metadata.exists(), "nothing was made in its place");
    fs::rename(&away, &metadata).expect("they are on one disk");
    assert_eq!(Site::consumed(&site.west), ["one"]);
}

#[test]
fn region_with_too_few_bookies_opens_again_by_what_it_says() {
    let site = Site::new();
    site.publish(&["one", "two"]);
    for n in 1..=2 {
        let file = site.file(&format!("bookie-west-bookie-{n}.redb"));
        fs::remove_file(file).expect("it is there");
    }
    let output = site.on_west(&["ledger", "check"]);
    let steps = [
        "has 2 of the 3 bookies",
        "restore the files that were only moved",
        "renew 1 bookie out of west-bookie-1, west-bookie-2",
        &format!("georepl bookie renew --region {} BOOKIE", site.west),
    ];
    for step in steps {
        assert_refused(&output, 1, step);
    }
    let renew = |bookie| assert_ok(&site.on_west(&["bookie", "renew", bookie, "--yes"]));
    renew("west-bookie-1");
    let check = site.on_west(&["ledger", "check"]);
    // Ledgers are placed by chance, but no three bookies are without one of these.
    assert_eq!(check.status.code(), Some(1));
    assert!(words(&check).0.contains(" on west-bookie-"), "{check:?}");
    renew("west-bookie-2");
    let status = site.on_west(&["status"]);
    assert_eq!(status.status.code(), Some(1), "{status:?}");
    assert!(words(&status).0.contains("georepl autorecovery run --once"), "{status:?}");
    assert_ok(&site.on_west(&["autorecovery", "run", "--once"]));

    assert_ok(&site.on_west(&["status"]));
    assert_eq!(Site::consumed(&site.west), ["one", "two"]);
}

#[test]
fn entries_that_a_ledger_does_not_have_are_named_with_those_it_has() {
    let site = Site::new();
    site.publish(&["one", "two", "three"]);
    let read = |range: &[&str]| site.on_west(&[&["ledger", "read", "0"], range].concat());
    let lines = |range: &[&str]| {
        let output = read(range);
        assert_ok(&output);
        words(&output).0.lines().count()
    };
    assert_eq!(
        [lines(&[]), lines(&["--first", "2"]), lines(&["--first", "1", "--last", "1"])],
        [3, 1, 1]
    );
    let has = "its confirmed entries are 0 to 2";
    for (range, missing) in [
        (&["--first", "3"][..], 3),
        (&["--last", "7"], 7),
        (&["--first", "5", "--last", "7"], 5),
        (&["--first", "2", "--last", "3"], 3),
        (&["--first", "18446744073709551615"], u64::MAX),
        (&["--last", "18446744073709551615"], u64::MAX),
    ] {
        assert_refused(&read(range), 1, &format!("ledger 0 has no entry {missing}: {has}"));
    }
    assert_refused(
        &read(&["--first", "2", "--last", "1"]),
        2,
        "--last must not be less than --first",
    );
}

#[test]
fn name_of_a_topic_that_is_too_long_is_refused_with_the_bound() {
    let site = Site::new();
    let longest = 1_024 - "persistent://public/default/".len();
    let publish = |bytes: usize| {
        let name = "x".repeat(bytes);
        run_with_input(&["publish", "--region", &site.west, &name], b"one\n")
    };
    assert_ok(&publish(longest));
    let refused = run(&["publish", "--region", &site.west, &"x".repeat(longest + 1)]);
    assert_refused(&refused, 2, "1025 bytes, and the limit is 1024");
    let listed = words(&site.on_west(&["topic", "list"])).0;
    assert_eq!(listed.trim_end().len(), 1_024);
    site.publish(&["one"]);
    let replicate =
        ["replicate", "--from", &site.west, "--to", &site.east, &"x".repeat(longest), "orders"];
    assert_ok(&run(&replicate));
    assert_ok(&site.on_west(&["status"]));
}
