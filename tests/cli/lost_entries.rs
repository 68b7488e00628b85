//! Entries of which no bookie has a good copy: they are named, others go on, and an operator gets past them.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::site::{Publisher, Server, Site, assert_ok, eventually};
use super::{assert_refused, report, run, run_with_input, words};

/// Writes over a text wherever the files of a region's bookies have it.
fn write_over(region: &str, text: &str, with: &str) {
    let copies = write_over_copies(region, usize::MAX, text, with);
    assert!(copies >= 3, "{copies} bookies have it");
}

/// The same, in the files of so many bookies. Returns how many have it.
fn write_over_copies(region: &str, copies_max: usize, text: &str, with: &str) -> usize {
    assert_eq!(text.len(), with.len());
    let mut copies = 0;
    for file in fs::read_dir(region).expect("it is there") {
        let path = file.expect("it can be listed").path();
        let name = path.file_name().expect("it has one").to_string_lossy().into_owned();
        if !name.starts_with("bookie-") || copies == copies_max {
            continue;
        }
        let mut bytes = fs::read(&path).expect("it is readable");
        let found: Vec<_> = (0..bytes.len() - text.len())
            .filter(|at| bytes[*at..].starts_with(text.as_bytes()))
            .collect();
        for at in &found {
            bytes[*at..][..text.len()].copy_from_slice(with.as_bytes());
        }
        copies += usize::from(!found.is_empty());
        fs::write(path, bytes).expect("it is writable");
    }
    copies
}

/// Publishes the lines, each when the one before it can be read, and is killed then.
fn publish_and_be_killed(site: &Site, lines: &[&str]) {
    let mut holder = Publisher::hold(&site.west, "orders");
    for (before, line) in lines.iter().enumerate() {
        holder.write(line);
        let consume = || words(&site.on_west(&["consume", "orders"])).0.lines().count();
        assert!(eventually(|| consume() > before), "{line} does not arrive");
    }
    // Two copies are an answer. A bookie works in order: when all have taken something later, the third is there too.
    let on_all = ["ledger", "write", "--region", &site.west, "--quorums", "4,4,4"];
    assert_ok(&run_with_input(&on_all, b"later\n"));
    holder.kill();
}

/// Publishes lines with one command, and returns the last position.
fn publish(region: &str, lines: &[&str]) -> String {
    let input: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let args = ["publish", "--region", region, "orders", "--json"];
    let output = run_with_input(&args, input.as_bytes());
    assert_ok(&output);
    report(&output)["last"].as_str().expect("a position").to_owned()
}

/// The position behind another one.
fn behind(position: &str) -> String {
    let (ledger, entry) = position.split_once(':').expect("a position");
    format!("{ledger}:{}", entry.parse::<u64>().expect("a number") + 1)
}

#[test]
fn lost_entry_is_named_and_with_a_quarantine_the_others_go_on() {
    for served in [false, true] {
        let site = Site::new();
        let lost = publish(&site.west, &["one", "two", "unlucky"]);
        publish(&site.west, &["four", "five"]);
        write_over(&site.west, "unlucky", "UNLUCKY");
        let server = served.then(|| Server::start(&site.west));
        let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
        assert_refused(
            &run(&replicate),
            1,
            &format!("{lost} is unreadable: cannot read any replica of entry 2"),
        );
        assert_eq!(Site::consumed(&site.east), ["one", "two"]);

        let why = site.on_west(&["why", "--json"]);
        let link = &report(&why)[0];
        assert_eq!((why.status.code(), &link["stuck"]), (Some(1), &true.into()));
        let stopped = link["stopped"].as_str().expect("a text");
        assert!(
            stopped.contains(&lost) && stopped.contains("returned a corrupt replica"),
            "{stopped}"
        );
        let status = site.on_west(&["status", "--json"]);
        assert_eq!((status.status.code(), &report(&status)["healthy"]), (Some(1), &false.into()));
        let shown = words(&site.on_west(&["status"])).0;
        assert!(shown.contains(&lost) && shown.contains("is unreadable"), "{shown}");

        assert_ok(&run(&[&replicate[..], &["--quarantine-after", "3"]].concat()));
        assert_eq!(Site::consumed(&site.east), ["one", "two", "four", "five"]);
        let east = ["orders", "--remote", "east"];
        let list = || site.on_west(&[&["quarantine", "list", "--json"], &east[..]].concat());
        let kept = report(&list())[0].clone();
        assert_eq!((&kept["position"], &kept["state"]), (&lost[..].into(), &"quarantined".into()));
        assert!(kept["reason"].as_str().is_some_and(|why| why.contains("any replica")), "{kept}");
        let people = words(&site.on_west(&[&["quarantine", "list"], &east[..]].concat())).0;
        assert!(
            people.starts_with(&format!("{lost} quarantined: the entry is unreadable")),
            "{people}"
        );

        let release = || {
            site.on_west(&[&["quarantine", "release", "orders", &lost][..], &east[1..]].concat())
        };
        assert_refused(&release(), 1, "stays in quarantine because it is unreadable");
        assert_eq!(report(&list())[0], kept);
        drop(server.map(Server::terminate));
        write_over(&site.west, "UNLUCKY", "unlucky");
        assert_eq!(report(&list())[0]["reason"], Value::Null, "it is well again");
        assert_ok(&release());
        publish(&site.west, &["six"]);
        site.replicate();
        assert_eq!(Site::consumed(&site.east), ["one", "two", "four", "five", "unlucky", "six"]);
        assert_ok(&site.on_west(&["why"]));
        assert_ok(&site.on_west(&["status"]));
    }
}

#[test]
fn topic_whose_last_entry_is_lost_goes_on() {
    let site = Site::new();
    let lost = publish(&site.west, &["one", "unlucky"]);
    site.replicate();
    write_over(&site.west, "unlucky", "UNLUCKY");
    assert_ok(&site.on_west(&["status"]));

    let consumed = site.on_west(&["consume", "orders"]);
    let (printed, said) = words(&consumed);
    assert_eq!((consumed.status.code(), printed.as_str()), (Some(1), "one\n"), "{said}");
    let next = behind(&lost);
    assert!(
        said.contains("any replica of entry 1") && said.contains(&format!("--from {next}")),
        "{said}"
    );
    let rest = || words(&site.on_west(&["consume", "orders", "--from", &next])).0;
    assert_eq!(rest(), "");

    let east = ["orders", "--remote", "east"];
    let seek = [&["seek", "--to", "earliest", "--yes"], &east[..]].concat();
    assert_ok(&site.on_west(&seek));
    let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
    assert_refused(&run(&replicate), 1, &format!("{lost} is unreadable"));
    assert_ok(&site.on_west(&[&["skip"], &east[..], &["1", "--yes"]].concat()));
    publish(&site.west, &["three"]);
    assert!(rest().ends_with("three\n"));
    site.replicate();
    assert_eq!(Site::consumed(&site.east), ["one", "unlucky", "one", "three"]);
    for change in [&["trim"][..], &["terminate", "--yes"], &["delete", "--yes"]] {
        assert_ok(&site.on_west(&[&["topic"], change, &["orders"]].concat()));
    }
}

#[test]
fn topic_whose_holder_was_killed_opens_whatever_copies_of_an_entry_are_damaged() {
    let lines = ["one", "unlucky-2", "unlucky-3"];
    for damaged in ["unlucky-2", "unlucky-3"] {
        for copies in 1..=2 {
            let site = Site::new();
            publish_and_be_killed(&site, &lines);
            let over = damaged.to_uppercase();
            assert_eq!(write_over_copies(&site.west, copies, damaged, &over), copies);
            assert_eq!(Site::consumed(&site.west), lines, "{copies} copies of {damaged}");
            site.replicate();
            assert_eq!(Site::consumed(&site.east), lines, "{copies} copies of {damaged}");
        }
    }
}

#[test]
fn topic_whose_holder_was_killed_opens_with_an_entry_of_which_no_copy_is_good() {
    let lines = ["one", "unlucky-2", "unlucky-3"];
    for (lost, before, after) in
        [(1, "one\n", "unlucky-3\nfour\n"), (2, "one\nunlucky-2\n", "four\n")]
    {
        let site = Site::new();
        publish_and_be_killed(&site, &lines);
        write_over(&site.west, lines[lost], &lines[lost].to_uppercase());
        let consumed = site.on_west(&["consume", "orders"]);
        let (printed, said) = words(&consumed);
        assert_eq!((consumed.status.code(), printed.as_str()), (Some(1), before), "{said}");
        assert!(said.contains(&format!("any replica of entry {lost}")), "{said}");

        // It goes on, and the others are replicated once somebody has decided about the lost one.
        publish(&site.west, &["four"]);
        let next = format!("0:{}", lost + 1);
        assert!(said.contains(&format!("--from {next}")), "{said}");
        let rest = site.on_west(&["consume", "orders", "--from", &next]);
        assert_ok(&rest);
        assert_eq!(words(&rest).0, after);
        let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
        assert_refused(&run(&replicate), 1, "is unreadable");
        assert_ok(&run(&[&replicate[..], &["--quarantine-after", "3"]].concat()));
        assert_eq!(Site::consumed(&site.east).join("\n") + "\n", format!("{before}{after}"));
        assert_ok(&site.on_west(&["topic", "delete", "orders", "--yes"]));
    }
}

#[test]
fn topic_whose_last_ledger_was_deleted_before_it_was_closed_is_named_and_can_be_deleted() {
    let site = Site::new();
    publish_and_be_killed(&site, &["one"]);
    let delete = ["ledger", "delete", "0"];
    let lost = "topic persistent://public/default/orders uses ledger 0; all its entries";
    assert_refused(&site.on_west(&delete), 4, lost);
    assert_ok(&site.on_west(&[&delete[..], &["--yes"]].concat()));
    let gone = "ledger 0 of topic persistent://public/default/orders does not exist";
    assert_refused(&site.on_west(&["consume", "orders"]), 1, gone);
    let delete = ["topic", "delete", "orders"];
    assert_refused(&site.on_west(&delete), 4, gone);
    assert_ok(&site.on_west(&[&delete[..], &["--yes"]].concat()));
    assert_refused(&site.on_west(&["consume", "orders"]), 1, "there is no topic");
    site.publish(&["two"]);
    assert_eq!(Site::consumed(&site.west), ["two"]);
}

#[test]
fn ledger_that_was_deleted_under_its_topic_is_named_with_its_entries_and_passed_over() {
    for others in [&[][..], &["five"]] {
        let site = Site::new();
        publish(&site.west, &["one"]);
        let last = publish(&site.west, &["two", "three", "four"]);
        if !others.is_empty() {
            publish(&site.west, others);
        }
        let ledger = last.split_once(':').expect("a position").0;
        assert_ok(&site.on_west(&["ledger", "delete", ledger, "--yes"]));

        let next = behind(&last);
        let topic = "topic persistent://public/default/orders";
        let gone = format!(
            "ledger {ledger} does not exist; it may have been deleted. Entries {ledger}:0 to {last} of {topic}"
        );
        let (printed, said) = words(&site.on_west(&["consume", "orders"]));
        assert_eq!(printed, "one\n", "{said}");
        assert!(said.contains(&gone) && said.contains(&format!("--from {next}")), "{said}");
        let rest = words(&site.on_west(&["consume", "orders", "--from", &next])).0;
        assert_eq!(rest.lines().collect::<Vec<_>>(), others);

        let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
        let refused = run(&replicate);
        assert_refused(&refused, 1, &format!("{ledger}:0 is unreadable: {gone}"));
        assert_refused(&refused, 1, "seek to that position");
        assert_eq!(Site::consumed(&site.east), ["one"]);
        let seek = ["seek", "orders", "--remote", "east", "--to", &next, "--yes"];
        assert_ok(&site.on_west(&seek));
        publish(&site.west, &["six"]);
        site.replicate();
        assert_eq!(Site::consumed(&site.east), [&["one"], others, &["six"]].concat());
        assert_ok(&site.on_west(&["why"]));
        assert_ok(&site.on_west(&["topic", "delete", "orders", "--yes"]));
    }
}

#[test]
fn topic_whose_only_entry_is_lost_is_terminated_and_deleted() {
    for how in ["terminate", "delete"] {
        let site = Site::new();
        publish(&site.west, &["unlucky"]);
        write_over(&site.west, "unlucky", "UNLUCKY");
        assert_ok(&site.on_west(&["topic", how, "orders", "--yes"]));
    }
}

#[test]
fn remote_that_has_lost_its_last_entry_is_named_as_one_that_lost_data() {
    let site = Site::new();
    site.publish(&["one", "unlucky"]);
    site.replicate();
    write_over(&site.east, "unlucky", "UNLUCKY");
    let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
    assert_refused(&run(&replicate), 1, "the remote lost data");
    assert_ok(&run(&["topic", "delete", "orders", "--region", &site.east, "--yes"]));
}

#[test]
fn remote_that_did_not_open_is_named_when_nothing_runs() {
    let site = Site::new();
    site.publish(&["one"]);
    assert_eq!(words(&site.on_west(&["why"])).0.lines().count(), 1, "nothing is replicated");
    let replicate = ["replicate", "--from", &site.west, "--to", &site.east, "orders"];
    fs::write(&site.east, "no directory").expect("it is writable");
    let refused = run(&replicate);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    for _ in 0..2 {
        let why = site.on_west(&["why", "--json"]);
        let link = report(&why)[0].clone();
        assert_eq!(
            (why.status.code(), &link["remote"], &link["stuck"], &link["backlog"]),
            (Some(1), &"east".into(), &true.into(), &1.into())
        );
        let stopped = link["stopped"].as_str().expect("a text");
        assert!(stopped.contains(Path::new(&site.east).to_str().expect("text")), "{stopped}");
    }
    let people = words(&site.on_west(&["why"])).0;
    assert!(people.contains("no replicator is running; the last one stopped"), "{people}");

    // When it opens, it is as if nothing had been.
    fs::remove_file(&site.east).expect("it is there");
    site.replicate();
    assert_ok(&site.on_west(&["why"]));

    // One that is given up is forgotten.
    let nowhere = format!("{}.nowhere", site.east);
    fs::write(&nowhere, "no directory").expect("it is writable");
    let elsewhere = ["replicate", "--from", &site.west, "--to", &nowhere, "orders"];
    assert_eq!(run(&elsewhere).status.code(), Some(1));
    let clear = ["clear", "orders", "--remote", "east.nowhere"];
    let said = words(&site.on_west(&["why"])).0;
    let forget = "skip the backlog, run\n    georepl clear persistent://public/default/orders --remote east.nowhere";
    assert!(said.contains(forget), "{said}");
    assert_refused(&site.on_west(&clear), 4, "pass --yes");
    assert_ok(&site.on_west(&[&clear[..], &["--yes"]].concat()));
    assert_ok(&site.on_west(&["why"]));
    assert_refused(&site.on_west(&[&clear[..], &["--yes"]].concat()), 1, "never replicated");
}

#[test]
fn topics_that_are_not_there_are_named_and_keep_no_other_from_its_end() {
    let site = Site::new();
    site.publish(&["one"]);
    let replicate = |topics: &[&str]| {
        let args = ["replicate", "--from", &site.west, "--to", &site.east];
        run(&[&args, topics].concat())
    };
    let refused = replicate(&["nothing", "nowhere"]);
    assert_refused(&refused, 1, "no topic persistent://public/default/nothing");
    assert!(words(&refused).1.contains("no topic persistent://public/default/nowhere"));
    assert!(!Path::new(&site.east).exists(), "nothing is begun");

    let output = replicate(&["nothing", "orders", "nowhere"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let people = words(&output).0;
    let line =
        people.lines().find(|it| it.contains("not replicated: there is no topic")).expect(&people);
    assert!(line.contains("/nothing") && line.contains("/nowhere"), "{people}");
    assert_eq!(Site::consumed(&site.east), ["one"]);
}
