//! Loads the fixtures in `tests/fixtures/released`. Every function panics on a damaged fixture.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The directories of the releases that have stored rules, policies and a cut-over.
pub const SINCE_0_1_2: [&str; 4] = ["0.1.2", "0.1.3", "0.1.4", "0.1.5"];

/// The names of a fixture that every release has, oldest first.
pub fn in_each_release(name: &str) -> [String; 6] {
    ["", "0.1.1/", "0.1.2/", "0.1.3/", "0.1.4/", "0.1.5/"]
        .map(|directory| format!("{directory}{name}"))
}

/// Where a fixture is.
pub fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "fixtures", "released", name].iter().collect()
}

/// Extracts an archive into a directory.
pub fn unpack(name: &str, into: &Path) {
    let status = Command::new("tar").arg("-xzf").arg(path(name)).current_dir(into).status();
    assert!(status.expect("tar is installed").success(), "cannot extract {name}");
}

/// The rows of a JSON Lines file.
pub fn rows(name: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(path(name)).expect("the fixture exists");
    assert!(!text.is_empty(), "{name} is empty");
    text.lines().map(|line| serde_json::from_str(line).expect("valid JSON")).collect()
}

/// Decodes a hexadecimal JSON string.
pub fn bytes(hex: &Value) -> Vec<u8> {
    let hex = hex.as_str().expect("a string");
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
    (0..hex.len()).step_by(2).map(byte).collect()
}
