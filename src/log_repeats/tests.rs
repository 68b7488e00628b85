use std::fs;
use std::path::{Path, PathBuf};

use super::cause::{RECORD_MODULES, RECORD_TREES};
use super::machine::CAUSES_PER_SITE_MAX;
use super::*;

fn line(fields: &[(&'static str, &str)]) -> Occurrence {
    let fields = Vec::from_iter(fields.iter().map(|(name, value)| (*name, value.to_string())));
    Occurrence::new("site", false, &fields)
}

fn full_disk(number: u64) -> Occurrence {
    let message = format!("cannot write ledger {number} (managed-ledgers/n/t{number}): no space");
    line(&[("message", &message), ("topic", &format!("n/t{number}"))])
}

#[test]
fn cause_gets_one_line_then_a_reminder_each_minute_and_a_line_at_its_end() {
    let (mut causes, start, mut log) = (Causes::default(), Instant::now(), Vec::new());
    for second in (0..400).step_by(5) {
        let now = start + Duration::from_secs(second);
        for summary in causes.due(now) {
            log.push(match summary {
                Summary::Repeated { times, topics, .. } => format!("{second}: {times} in {topics}"),
                Summary::Ended { times, .. } => format!("{second}: ended after {times}"),
            });
        }
        let topics = if second < 100 || second == 300 { 0..40 } else { 0..0 };
        let admitted = topics.filter(|topic| causes.admit(full_disk(*topic), now));
        log.extend(admitted.map(|topic| format!("{second}: t{topic}")));
    }
    let first = ["0: t0", "5: 39 in 40", "65: 480 in 40", "125: 280 in 40", "215: ended after 800"];
    assert_eq!(log, [&first[..], &["300: t0", "305: 39 in 40"]].concat());
}

#[test]
fn single_line_gets_no_summary() {
    let (mut causes, start) = (Causes::default(), Instant::now());
    assert!(causes.admit(full_disk(1), start));
    assert_eq!(causes.due(start + QUIET_TIME), []);
}

#[test]
fn cause_hides_no_other() {
    let (mut causes, now) = (Causes::default(), Instant::now());
    for fields in [
        &[("message", "failed: no space"), ("remote", "1")][..],
        &[("message", "failed: no space"), ("remote", "2")],
        &[("message", "failed: denied"), ("remote", "2")],
        &[("message", "failed"), ("error", "no space")],
        &[("message", "failed"), ("error", "denied")],
        &[("message", "shop/* matches no topic")],
        &[("message", "logs/* matches no topic")],
    ] {
        assert!(causes.admit(line(fields), now), "{fields:?}");
        assert!(!causes.admit(line(fields), now), "{fields:?}");
    }
}

#[test]
fn bookies_of_a_ledger_and_operations_on_a_full_disk_make_no_new_cause() {
    let (mut causes, now) = (Causes::default(), Instant::now());
    let failures = ["b-1 is read-only", "b-3 is read-only, b-2 is read-only"];
    let failed = |text| causes.admit(line(&[("message", text), ("ledger", "7")]), now);
    assert_eq!(failures.map(failed), [true, false]);

    let is_logged = |(site, is_error)| {
        let message = format!("cannot {site}: No space left on device (os error 28)");
        causes.admit(Occurrence::new(site, is_error, &[("message", message)]), now)
    };
    let operations = [("append", false), ("trim", false), ("commit", true), ("sync", true)];
    assert_eq!(operations.map(is_logged), [true, false, true, false]);
}

#[test]
fn varied_text_cannot_flood_the_log() {
    let (mut causes, now) = (Causes::default(), Instant::now());
    let refusal = |number| line(&[("message", &format!("peer{number} is refused"))]);
    let logged = (0..1000).filter(|number| causes.admit(refusal(*number), now));
    assert_eq!(logged.count(), CAUSES_PER_SITE_MAX + 1);
}

/// Each module of the product, with its source text.
fn modules() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let crates = ["storage", "cursor", "replicator"]
        .map(|name| (format!("georepl_{name}"), root.join(name).join("src")));
    let mut pending: Vec<(String, PathBuf)> = crates.into();
    pending.push(("georepl".into(), root.join("src")));
    let mut modules = Vec::new();
    while let Some((parent, directory)) = pending.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            let module = match path.file_stem().unwrap().to_str().unwrap() {
                "mod" => parent.clone(),
                name => format!("{parent}::{name}"),
            };
            if path.is_dir() {
                pending.push((module, path));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                modules.push((module, fs::read_to_string(path).unwrap()));
            }
        }
    }
    modules
}

#[test]
fn actions_of_operators_and_losses_are_never_summarized() {
    let modules = modules();
    for listed in RECORD_MODULES.iter().chain(&RECORD_TREES) {
        assert!(modules.iter().any(|(module, _)| module == listed), "{listed} has moved");
    }
    for (module, source) in &modules {
        let mut lines = source.split("warn!(").skip(1).filter_map(|rest| rest.split(");").next());
        let promised = ["\"an operator ", "\"entries were not replicated"];
        let has_record = lines.any(|line| promised.iter().any(|start| line.contains(start)));
        assert!(!has_record || is_record(module), "add {module} to RECORD_MODULES");
    }
}
