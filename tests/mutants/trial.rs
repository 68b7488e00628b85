//! Decides whether a test catches its mutant.
//!
//! A test also fails when its server cannot start or a tool is missing. A failure therefore counts only after the same
//! command has passed on the unchanged code. That run is the mutant's baseline.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::Write;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::copy::{Copy, Ending, Error, Executable, Refusal};
use crate::patch::{Mutant, TestCommand};
use crate::report::{self, Outcome, Row, Trace};

/// How long a test may run.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// A model check visits every state of the unchanged code, which can take many minutes.
    baseline: Duration,
    /// A mutant gets this in addition to twice the duration of its baseline.
    mutant: Duration,
}

impl Limits {
    pub(crate) const DEFAULT: Self =
        Self { baseline: Duration::from_mins(30), mutant: Duration::from_mins(5) };

    /// A seeded history plays all its seeds after a failure too, so it takes as long as its baseline on this machine.
    fn for_mutant(self, baseline: Duration) -> Duration {
        self.mutant + baseline * 2
    }
}

/// The duration of a pass on the unchanged code, or what happened instead.
type Baseline = Result<Duration, String>;

/// Tries each mutant whose test passes on the unchanged code. Each result goes to `log` at once.
pub(crate) fn try_all(
    mut mutants: Vec<Mutant>,
    copy: &Copy,
    limits: Limits,
    log: &mut dyn Write,
) -> Result<Vec<Row>, Error> {
    // Neighbours share their executable, and then the crate that must be compiled again.
    mutants.sort_by(|a, b| (a.build(), &a.changes, &a.name).cmp(&(b.build(), &b.changes, &b.name)));
    // All baselines come first, so the unchanged libraries are compiled once for all suites.
    let baselines = baselines(&mutants, copy, limits.baseline, log)?;
    let bar = progress("mutants", mutants.len());
    let mut rows = Vec::new();
    for mutant in &mutants {
        bar.set_message(mutant.name.clone());
        let begun = Instant::now();
        let outcome = match &baselines[&mutant.test_command()] {
            Ok(duration) => try_one(mutant, copy, limits.for_mutant(*duration))?,
            Err(why) => Outcome::NoBaseline(why.clone()),
        };
        copy.restore()?;
        let row = Row { mutant: mutant.clone(), outcome, seconds: begun.elapsed().as_secs_f64() };
        bar.suspend(|| report::line(log, &row));
        rows.push(row);
        bar.inc(1);
    }
    bar.finish_and_clear();
    rows.sort_by(|a, b| a.mutant.name.cmp(&b.mutant.name));
    Ok(rows)
}

/// Builds each executable once and runs each distinct command once. `mutants` is sorted by build.
fn baselines<'a>(
    mutants: &'a [Mutant],
    copy: &Copy,
    limit: Duration,
    log: &mut dyn Write,
) -> Result<BTreeMap<TestCommand<'a>, Baseline>, Error> {
    let bar = progress("baselines", mutants.len());
    let mut baselines = BTreeMap::new();
    for group in mutants.chunk_by(|a, b| a.build() == b.build()) {
        bar.set_message("building");
        let built = copy.build(group[0].build())?;
        for mutant in group {
            if let Entry::Vacant(entry) = baselines.entry(mutant.test_command()) {
                bar.set_message(mutant.catcher.test.clone());
                let begun = Instant::now();
                let has_passed = entry.insert(baseline(mutant, &built, copy, limit)?).is_ok();
                copy.restore()?;
                let seconds = begun.elapsed().as_secs_f64();
                bar.suspend(|| report::baseline(log, mutant, has_passed, seconds));
            }
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    Ok(baselines)
}

fn baseline(
    mutant: &Mutant,
    built: &Result<Executable, Refusal>,
    copy: &Copy,
    limit: Duration,
) -> Result<Baseline, Error> {
    let begun = Instant::now();
    let (what, output) = match built {
        Err(diagnostics) => ("does not build".to_owned(), diagnostics.clone()),
        Ok(executable) => match copy.run(executable, mutant, limit)? {
            Ending::Passed => return Ok(Ok(begun.elapsed())),
            Ending::Failed(output) => ("fails".to_owned(), output),
            Ending::TimedOut(output) => (format!("does not end within {limit:?}"), output),
            Ending::NoResult(output) => ("does not exist or gives no result".to_owned(), output),
        },
    };
    Ok(Err(format!("without the mutant, {} {what}:\n{output}", mutant.catcher.test)))
}

/// Leaves the mutant in the copy.
fn try_one(mutant: &Mutant, copy: &Copy, limit: Duration) -> Result<Outcome, Error> {
    if let Err(refusal) = copy.apply(mutant)? {
        return Ok(Outcome::DoesNotFit(refusal));
    }
    match copy.build(mutant.build())? {
        Ok(executable) => Ok(judge(copy.run(&executable, mutant, limit)?, mutant.rule.as_deref())),
        Err(diagnostics) => Ok(Outcome::DoesNotBuild(diagnostics)),
    }
}

/// What the test's ending says of a mutant that breaks `rule`.
fn judge(ending: Ending, rule: Option<&str>) -> Outcome {
    match ending {
        Ending::Passed => Outcome::Survives,
        Ending::TimedOut(_) => Outcome::Hangs,
        Ending::NoResult(output) => Outcome::DoesNotRun(output),
        Ending::Failed(output) => {
            let trace = Trace::find(&output);
            // An exploration also fails when it meets a bound, or misses a situation that it must see.
            let is_broken = |rule| trace.as_ref().is_some_and(|trace| trace.rule.starts_with(rule));
            if rule.is_none_or(is_broken) {
                Outcome::Caught(trace)
            } else {
                Outcome::FailsOtherwise(output)
            }
        }
    }
}

/// Hidden where there is no terminal.
fn progress(phase: &'static str, mutants: usize) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{prefix} {wide_bar} {pos} of {len}, {elapsed}: {msg}");
    let bar = ProgressBar::new(mutants as u64).with_prefix(phase);
    bar.with_style(style.expect("the template is valid"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;
    use crate::patch;

    const MANIFEST: &str = "[package]\nname = \"sample\"\nedition = \"2024\"\n[workspace]\n";

    /// The mutant changes the first line. `checks_the_answer` appends what it sees to the file `runs`.
    const LIBRARY: &str = r#"const ANSWER: u8 = 42;

#[test]
fn checks_the_answer() {
    use std::io::Write as _;
    let runs = std::fs::File::options().create(true).append(true).open("../../../runs");
    writeln!(runs.unwrap(), "{ANSWER}").unwrap();
    assert!(std::env::var_os("SAMPLE_FAILS").is_none());
    assert_eq!(ANSWER, 42);
}

#[test]
fn checks_nothing() {}

#[test]
fn needs_a_server() {
    std::process::Command::new("./no-such-server").status().expect("the server starts");
}

#[test]
fn is_slow() {
    std::thread::sleep(std::time::Duration::from_secs(if ANSWER == 42 { 5 } else { 1 }));
    assert_eq!(ANSWER, 42);
}

#[test]
fn never_ends_unless_mutated() {
    assert_eq!(ANSWER, 42);
    loop {
        std::thread::park();
    }
}
"#;

    const DIFF: &str = "\
diff --git a/src/lib.rs b/src/lib.rs
--- a/src/lib.rs
+++ b/src/lib.rs
@@ -1,2 +1,2 @@
-const ANSWER: u8 = 42;
+const ANSWER: u8 = 41;
\x20
";

    /// A repository with one small crate, which the real git and cargo work on.
    struct Sample(TempDir);

    impl Sample {
        fn new(library: &str) -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("src")).unwrap();
            fs::write(root.path().join("Cargo.toml"), MANIFEST).unwrap();
            fs::write(root.path().join("src/lib.rs"), library).unwrap();
            for line in ["init", "add .", "commit --no-gpg-sign --no-verify --message Sample"] {
                let mut git = Command::new("git");
                git.args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]);
                let output = git.args(line.split(' ')).current_dir(&root).output().unwrap();
                assert!(output.status.success(), "{output:?}");
            }
            Self(root)
        }

        /// Tries the same change once for each header, which is a test's name and any further lines.
        fn outcomes<const N: usize>(&self, headers: [&str; N], limits: Limits) -> [Outcome; N] {
            let root = self.0.path();
            for (number, header) in headers.iter().enumerate() {
                let text = format!("A wrong answer.\ncaught-by: sample --lib {header}\n\n{DIFF}");
                fs::write(root.join(format!("{number}.patch")), text).unwrap();
            }
            let copy = Copy::make(root, &root.join("target")).unwrap();
            let mutants = patch::read(root).unwrap();
            let rows = try_all(mutants, &copy, limits, &mut std::io::sink()).unwrap();
            for row in &rows {
                assert_eq!(row.is_wrong(), row.outcome != Outcome::Caught(None));
            }
            Vec::from_iter(rows.into_iter().map(|row| row.outcome)).try_into().unwrap()
        }

        fn answers_seen(&self) -> String {
            fs::read_to_string(self.0.path().join("runs")).unwrap().replace('\n', " ")
        }
    }

    #[track_caller]
    fn assert_no_baseline(outcome: &Outcome, reason: &str) {
        let has_reason = matches!(outcome, Outcome::NoBaseline(why) if why.contains(reason));
        assert!(has_reason, "{outcome:?}");
    }

    #[test]
    fn test_that_passes_once_on_the_unchanged_code_catches_each_of_its_mutants() {
        let sample = Sample::new(LIBRARY);
        let tests = ["checks_the_answer", "checks_nothing", "checks_the_answer"];
        let expected = [Outcome::Caught(None), Outcome::Survives, Outcome::Caught(None)];
        assert_eq!(sample.outcomes(tests, Limits::DEFAULT), expected);
        assert_eq!(sample.answers_seen(), "42 41 41 ");
    }

    #[test]
    fn test_that_cannot_start_or_does_not_exist_catches_nothing() {
        let outcomes = Sample::new(LIBRARY).outcomes(["needs_a_server", "checks"], Limits::DEFAULT);
        assert_no_baseline(&outcomes[0], "the server starts");
        assert_no_baseline(&outcomes[1], "checks does not exist");
    }

    #[test]
    fn pass_with_other_variables_is_no_baseline() {
        let headers = ["checks_the_answer", "checks_the_answer\nenv: SAMPLE_FAILS=1"];
        let [plain, with_variable] = Sample::new(LIBRARY).outcomes(headers, Limits::DEFAULT);
        assert_eq!(plain, Outcome::Caught(None));
        assert_no_baseline(&with_variable, "checks_the_answer fails");
    }

    #[test]
    fn test_that_builds_only_with_the_mutant_catches_nothing() {
        let sample = Sample::new(&format!("{LIBRARY}const _: () = assert!(ANSWER == 41);\n"));
        let [outcome] = sample.outcomes(["checks_the_answer"], Limits::DEFAULT);
        assert_no_baseline(&outcome, "does not build");
    }

    #[test]
    fn test_that_ends_only_with_the_mutant_catches_nothing() {
        let limits = Limits { baseline: Duration::from_millis(50), ..Limits::DEFAULT };
        let [outcome] = Sample::new(LIBRARY).outcomes(["never_ends_unless_mutated"], limits);
        assert_no_baseline(&outcome, "does not end within 50ms");
    }

    #[test]
    fn slow_test_gets_as_much_time_with_the_mutant_as_it_needs_without() {
        let limits = Limits { mutant: Duration::ZERO, ..Limits::DEFAULT };
        assert_eq!(Sample::new(LIBRARY).outcomes(["is_slow"], limits), [Outcome::Caught(None)]);
    }

    #[test]
    fn exploration_catches_a_mutant_only_by_the_rule_that_the_mutant_names() {
        let failed = |output: &str, rule| judge(Ending::Failed(output.into()), rule);
        assert_eq!(failed("left == right", None), Outcome::Caught(None));
        assert!(matches!(failed("left == right", Some("S6")), Outcome::FailsOtherwise(_)));
        let broken = "S6: lost (after 3 steps)";
        let trace = Trace { rule: "S6: lost".into(), steps: 3 };
        assert_eq!(failed(broken, Some("S6")), Outcome::Caught(Some(trace)));
        assert!(matches!(failed(broken, Some("S1")), Outcome::FailsOtherwise(_)));
    }
}
