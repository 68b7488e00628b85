//! `kill -9` on `examples/file_log.rs`, which runs as a child of this test binary.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use georepl_tests::seed;

#[expect(dead_code, reason = "the test calls `run` instead of `main`")]
#[path = "../../examples/file_log.rs"]
mod example;

const NAME: &str = "file_log::killed_brokers_lose_and_repeat_nothing";
/// Set in the child.
const DIRECTORY: &str = "GEOREPL_FILE_LOG_DIRECTORY";
const COUNT: &str = "GEOREPL_FILE_LOG_COUNT";
const KILLS: usize = 25;

/// The numbers that a broker has stored: its own, and the replicated ones.
fn stored(directory: &Path, broker: &str) -> [Vec<usize>; 2] {
    let log = example::FileLog::open(&directory.join(broker)).expect("the log opens");
    let mut numbers = [Vec::new(), Vec::new()];
    for message in log.messages.lock().iter() {
        let publisher = message.origin.as_deref().unwrap_or(broker);
        assert_eq!(message.key.as_deref(), Some(publisher.as_bytes()));
        let number = String::from_utf8_lossy(&message.payload).parse().expect("a number");
        numbers[usize::from(publisher != broker)].push(number);
    }
    for numbers in &numbers {
        assert_eq!(*numbers, (0..numbers.len()).collect::<Vec<_>>(), "at {broker}");
    }
    numbers
}

fn child(directory: &Path, count: usize) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the test binary has a path"));
    command.args([NAME, "--exact", "--nocapture"]).stdout(Stdio::piped());
    command.env(DIRECTORY, directory).env(COUNT, count.to_string());
    command
}

#[test]
fn killed_brokers_lose_and_repeat_nothing() {
    if let (Some(directory), Ok(count)) = (std::env::var_os(DIRECTORY), std::env::var(COUNT)) {
        let run = example::run(Path::new(&directory), count.parse().unwrap());
        let in_time = async { tokio::time::timeout(Duration::from_secs(120), run).await };
        return tokio::runtime::Runtime::new().unwrap().block_on(in_time).unwrap().unwrap();
    }
    let (directory, mut rng) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(seed()));
    let (directory, mut count, mut replicated) = (directory.path(), 0, 0);
    let mut kills = 0;
    while kills < KILLS || replicated == 0 {
        assert!(kills < 20 * KILLS, "nothing is replicated");
        let mut child = child(directory, usize::MAX).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let number = |line: String| line.split_once("west published ")?.1.parse::<usize>().ok();
        let confirmed = lines.by_ref().filter_map(number).nth(rng.usize(..60));
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().code(), None, "it ran until the signal");
        let ([west, from_east], [east, from_west]) =
            (stored(directory, "west"), stored(directory, "east"));
        assert!(west.len() > confirmed.unwrap(), "a confirmed message is lost");
        assert!(from_west.len() <= west.len() && from_east.len() <= east.len());
        (count, replicated, kills) = (west.len() + 1, from_west.len(), kills + 1);
    }
    assert!(child(directory, count).output().unwrap().status.success());
    for broker in ["west", "east"] {
        assert_eq!(stored(directory, broker).map(|numbers| numbers.len()), [count; 2], "{broker}");
    }
}
