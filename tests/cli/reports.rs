//! Reports about many topics, and the commands that they print.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use georepl::Message;

use crate::site::{Site, assert_ok, copy_files, inside};
use crate::{report, run, words};

const TOPICS: [&str; 6] =
    ["orders-partition-0", "orders-partition-1", "carts", "mails", "users", "it's $(late)"];

/// Its paths need quotes.
fn replicated(topics: &[&str]) -> Site {
    let mut site = Site::new();
    site.west = site.west.replace("/west", "/our team's data/west");
    site.east = site.east.replace("/east", "/far away/east");
    publish(&site, topics);
    assert_ok(&replicate(&site));
    site
}

fn publish(site: &Site, topics: &[&str]) {
    inside(&site.west, async |west| {
        for topic in topics {
            let topic = format!("persistent://public/default/{topic}");
            west.publish(&topic, Message::now("one")).await.expect("the disk works");
        }
    });
}

fn replicate(site: &Site) -> Output {
    run(&["replicate", "--from", &site.west, "--to", &site.east, "--all"])
}

fn shell(script: &str) -> Output {
    let binaries = Path::new(env!("CARGO_BIN_EXE_georepl")).parent().expect("it is in a directory");
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).env("PATH", path).env_remove("COLUMNS").stdin(Stdio::null());
    shell.output().expect("a shell is installed")
}

/// Runs the report's commands, and returns their names.
fn paste(report: &Output) -> Vec<String> {
    let mut names = Vec::new();
    for line in words(report).0.lines().filter(|line| line.starts_with("    georepl ")) {
        assert_ok(&shell(line));
        names.extend(line.split_whitespace().nth(1).map(str::to_owned));
    }
    names
}

fn assert_copied(site: &Site) {
    assert_ok(&run(&[&["verify", "--from", &site.west, "--to", &site.east][..], &TOPICS].concat()));
    assert_ok(&site.on_west(&["why"]));
}

#[test]
fn one_command_resumes_a_group_and_one_sends_its_backlog() {
    let site = replicated(&TOPICS);
    assert_ok(&site.on_west(&["pause", "--remote", "east"]));
    publish(&site, &TOPICS);
    assert_eq!(paste(&replicate(&site)), ["resume"]);

    publish(&site, &["local"]);
    let why = site.on_west(&["why"]);
    assert_eq!(words(&why).0.matches("no replicator is running").count(), 1, "{why:?}");
    assert_eq!(paste(&why), ["replicate"]);
    assert_copied(&site);
    let copied = report(&run(&["topic", "list", "--region", &site.east, "--json"]));
    assert_eq!(copied.as_array().unwrap().len(), TOPICS.len(), "the local topic was sent too");
}

#[test]
fn printed_commands_refill_a_remote_that_was_restored_from_a_backup() {
    let site = replicated(&TOPICS);
    let backup = site.east.replace("far away", "backup");
    copy_files(&site.east, &backup);
    publish(&site, &TOPICS);
    assert_ok(&replicate(&site));
    copy_files(&backup, &site.east);

    let (failed, _) = words(&replicate(&site));
    assert_eq!(
        ["lost data", "georepl resend"].map(|it| failed.matches(it).count()),
        [1, 1],
        "{failed}"
    );
    assert_eq!(paste(&site.on_west(&["status"])), ["resend", "replicate"]);
    assert_copied(&site);
}

#[test]
fn no_command_guesses_a_mapping() {
    let site = replicated(&["orders"]);
    let mapped = |to: &str| {
        run(&["replicate", "--from", &site.west, "--to", to, "--all", "--map", "public=shop"])
    };
    let (_, refusal) = words(&mapped(&site.east));
    assert!(refusal.contains("use the same mapping") && !refusal.contains("--yes"), "{refusal}");

    let file = site.east.replace("/east", "/north");
    std::fs::write(&file, "").unwrap();
    assert!(!mapped(&file).status.success());
    let (why, _) = words(&site.on_west(&["why"]));
    assert!(why.contains("options are not stored") && !why.contains("NORTH"), "{why}");
}

#[test]
fn run_to_the_wrong_directory_does_not_replace_the_stored_address() {
    let site = replicated(&["orders"]);
    let wrong = site.east.replace("far away", "wrong");
    assert_eq!(
        run(&["replicate", "--from", &site.west, "--to", &wrong, "--all"]).status.code(),
        Some(1)
    );
    inside(&site.west, async |west| {
        let stored = west.store().get("remote-addresses").await.unwrap().unwrap();
        assert_eq!(stored.value, format!(r#"{{"east":"{}"}}"#, site.east));
        let stored = west.store().get("loss-addresses").await.unwrap().unwrap();
        assert_eq!(stored.value, format!(r#"{{"east":"{wrong}"}}"#));
    });
}

#[test]
#[cfg(target_os = "linux")]
fn terminal_shows_the_totals_and_the_worst_in_one_screen() {
    let topics = Vec::from_iter((10..40).map(|n| format!("t{n}")));
    let site = replicated(&Vec::from_iter(topics.iter().map(String::as_str)));
    publish(&site, &["t33"]);
    let (west, east) =
        (shlex::try_quote(&site.west).unwrap(), shlex::try_quote(&site.east).unwrap());
    for command in [
        format!("georepl status --region {west}"),
        format!("georepl verify --from {west} --to {east}"),
        format!("georepl replicate --from {west} --to {east} --all"),
    ] {
        let at_terminal = format!("stty rows 24 cols 80; {command} 2>/dev/null");
        let (text, _) = words(&shell(&format!(
            "script -qc {} /dev/null",
            shlex::try_quote(&at_terminal).unwrap()
        )));
        assert!(text.lines().map(|line| line.len().div_ceil(80)).sum::<usize>() < 24, "{text}");
        assert!(
            ["/t33", "total", "--verbose shows all"].iter().all(|it| text.contains(it)),
            "{text}"
        );
        let (piped, _) = words(&shell(&command));
        assert!(topics.iter().all(|it| piped.contains(it)), "{piped}");
    }
}
