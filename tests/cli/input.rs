//! Files saved on Windows, and addresses with the wrong scheme.

use super::site::{Site, assert_ok};
use super::{assert_refused, file, georepl, report, run_with_input, words};

/// Publishes to a new topic. Returns the output of `consume` and the warnings of `publish`.
fn round_trip(input: &[u8], flags: &[&str]) -> (Vec<u8>, String) {
    let site = Site::new();
    let output =
        run_with_input(&[&["publish", "--region", &site.west, "t"], flags].concat(), input);
    assert_ok(&output);
    (site.on_west(&["consume", "t"]).stdout, words(&output).1)
}

#[test]
fn publish_keeps_every_byte_and_warns_once() {
    for (input, warning) in [
        (&b"\xef\xbb\xbfa\r\nb\r\n"[..], "--text strips both"),
        (b"a\nb\r\nc\r\n", "CRLF"),
        (b"\xff\xfea\0\n", "UTF-16"),
    ] {
        let (stored, stderr) = round_trip(input, &[]);
        assert_eq!(stored, input);
        assert!(stderr.lines().count() == 1 && stderr.contains(warning), "{stderr}");
    }
    assert_eq!(round_trip(b"a\rb\n", &[]), (b"a\rb\n".into(), String::new()));
}

#[test]
fn text_strips_only_the_leading_bom_and_line_endings() {
    let largest = "x".repeat((5 << 20) - (32 << 10) - 64);
    for (input, expected) in [
        ("\u{feff}a\r\n\r\n\u{feff}b\rc\nd", "a\n\n\u{feff}b\rc\nd\n"),
        ("\u{feff}", ""),
        (&format!("\u{feff}{largest}\r\nb\r\n"), &format!("{largest}\nb\n")),
    ] {
        let found = round_trip(input.as_bytes(), &["--text"]);
        assert!(found == (expected.into(), String::new()), "{input:.40}");
    }
}

#[test]
fn text_refuses_input_that_it_cannot_split() {
    let site = Site::new();
    let publish = ["publish", "--region", &site.west, "t", "--text"];
    assert_refused(&run_with_input(&publish, b"\xff\xfea\0\n\0"), 1, "UTF-16");
    assert_refused(&run_with_input(&publish, b"a\rb\r"), 1, "CR but no LF");
}

#[test]
fn password_file_from_windows_opens_ledgers_written_with_either_reading() {
    let site = Site::new();
    site.publish(&["creates the region"]);
    let secret = |name, text: &str| format!("file:{}", file(name, text.as_bytes()).display());
    let (windows, unix) = (secret("pw-windows", "\u{feff}pw\r\n"), secret("pw-unix", "pw\n"));
    let input = file("entries-windows", b"\xef\xbb\xbfa\r\n");
    for (written, read) in [(&*windows, &unix), (&unix, &windows), ("env:VERBATIM", &windows)] {
        let mut write = georepl(&["ledger", "write", "--region", &site.west, "--text", "--json"]);
        write.args(["--password", written, "--input"]).arg(&input).env("VERBATIM", "\u{feff}pw\r");
        let written = report(&write.output().unwrap());
        let ledger = written["last"].as_str().unwrap().strip_suffix(":0").unwrap();
        let output = site.on_west(&["ledger", "read", ledger, "--as", "raw", "--password", read]);
        assert_eq!(output.stdout, b"a", "{output:?}");
    }
}

#[test]
fn unknown_scheme_is_refused_by_name_and_creates_nothing() {
    let directory = tempfile::tempdir().unwrap();
    for command in [
        "publish t --region",
        "replicate t --from west --to",
        "replicate t --to east --from",
        "check --to",
        "ledger list --metadata",
        "demo --west",
        "demo --east",
        "demo --data",
    ] {
        for scheme in ["tcp", "file", "ZKS", " pulsar", "metadata-store:zk"] {
            let mut command = georepl(&command.split(' ').collect::<Vec<_>>());
            command.arg(format!("{scheme}://")).current_dir(&directory);
            assert_refused(&command.output().unwrap(), 2, &format!("scheme {scheme:?}"));
        }
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
