//! What real clusters have sent and stored, and a few good scripts.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use georepl_cursor::{
    CursorRecord, Kept, ListedEnd, ListedLedger, Place, Progress, Published, Snapshot, TopicRecord,
};
use georepl_storage::LedgerId;

use crate::INPUT_BYTES_MAX;

pub(crate) fn v2_frames() -> Vec<Vec<u8>> {
    let mut frames = recorded_frames("v2");
    // A proof of high priority, which lost it when it was encoded.
    frames.push(vec![2, 3, 0, 4]);
    frames
}

pub(crate) fn v3_frames() -> Vec<Vec<u8>> {
    recorded_frames("v3")
}

/// The contents, without their lengths.
fn recorded_frames(protocol: &str) -> Vec<Vec<u8>> {
    let mut frames = recorded(&format!("frames/{protocol}"), ".bin");
    for frame in &mut frames {
        frame.drain(..4);
    }
    frames
}

pub(crate) fn ledger_metadata() -> Vec<Vec<u8>> {
    recorded("metadata", ".bin")
}

pub(crate) fn znodes() -> Vec<Vec<u8>> {
    let mut nodes = recorded("znodes", "LAYOUT.bin");
    let registrations = recorded("znodes", ".bin").into_iter();
    for id in ["bookie-1", "127.0.0.1:3181", "[::1]:3181"] {
        let of_id = |info: Vec<u8>| [&[id.len() as u8], id.as_bytes(), &info].concat();
        nodes.extend(registrations.clone().map(of_id));
    }
    let uris = ["zk://a:2181,b:2181/chroot/ledgers", "zk+hierarchical://[::1]:2181;b:1/ledgers"];
    nodes.extend(uris.map(|uri| uri.as_bytes().to_vec()));
    nodes
}

pub(crate) fn topic_records() -> Vec<Vec<u8>> {
    let place = |ledger, entries| Place { ledger: LedgerId(ledger), entries };
    let at = |text: &str| text.parse().expect("a position");
    let end = ListedEnd { entries: 10, bytes: 300, closed_at_ms: 1_690_701_430_137 };
    let properties = BTreeMap::from([("owner".to_owned(), "billing".to_owned())]);
    let topic = TopicRecord {
        ledgers: vec![
            ListedLedger { ledger: LedgerId(3), end: Some(end) },
            ListedLedger { ledger: LedgerId(4), end: None },
        ],
        terminated: Some(place(3, 10)),
        properties: properties.clone(),
    };
    let progress = Progress {
        incarnation: 3,
        revision: 2,
        last_published: Some(Published { incarnation: 2, position: at("7:41") }),
        kept: BTreeMap::from([(at("7:2"), Kept::Quarantined), (at("5:9"), Kept::Released)]),
        discarded: [at("7:1")].into(),
        sessions_after: 17,
        newest_incarnation: 4,
        ..Progress::default()
    };
    let state = Snapshot {
        mark_delete: Some(place(5, 2)),
        acked: vec![(place(5, 3), place(5, 9)), (place(6, 0), place(7, 1))],
        properties: progress.to_properties(),
    };
    // As Pulsar writes it too: a range of ledger 5 as words of bits.
    let words = b"\x08\x05\x10\x01\x32\x06\x08\x05\x10\xf8\x03\x10\x01".to_vec();
    let mut records = vec![topic.encode().to_vec(), state.encode().to_vec(), words];
    for cursor_ledger in [None, Some(LedgerId(9))] {
        let (state, properties) = (state.clone(), properties.clone());
        records.push(CursorRecord { cursor_ledger, state, properties }.encode().to_vec());
    }
    records
}

/// Everything is asked and answered, well and in every bad way, with each setting; and what was recorded comes.
pub(crate) fn connections() -> Vec<Vec<u8>> {
    const SUBMIT: u8 = 0;
    const ANSWER: u8 = 1;
    const FRAME: u8 = 3;
    const PASS: u8 = 4;
    const EVENT: u8 = 5;
    let step = |step: u8, with: u8| step | with << 3;
    let mut scripts = Vec::new();
    let greeted = |settings: u8| {
        let mut script = vec![settings, step(SUBMIT, 0), step(EVENT, 0)];
        if settings & 2 != 0 {
            script.extend([step(ANSWER, 0), 0, 0, 0, step(EVENT, 1)]);
        }
        if settings & 4 != 0 {
            script.extend([step(ANSWER, 0), settings >> 1 & 1, 0, 0]);
        }
        script
    };
    for settings in 0..8 {
        for how in 0..8 {
            let mut script = greeted(settings);
            script.extend((1..14).map(|kind| step(SUBMIT, kind)));
            script.push(step(EVENT, 2));
            for which in 0..16 {
                script.extend([step(ANSWER, how), which, 1 + which, 9 * how]);
            }
            script.push(step(PASS, 5));
            script.extend([step(SUBMIT, 0), step(EVENT, 0)]);
            scripts.push(script);
        }
    }
    for (settings, protocol) in [(0, "v2"), (1, "v3")] {
        for frame in recorded_frames(protocol) {
            if let Ok(length) = u8::try_from(frame.len()) {
                scripts.push([greeted(settings), vec![FRAME, length], frame].concat());
            }
        }
    }
    scripts
}

/// The files of a folder of recordings, and of those in it, whose names end so, but for those that are too long.
fn recorded(folder: &str, end: &str) -> Vec<Vec<u8>> {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/bookkeeper");
    let mut found = Vec::new();
    collect(&fixtures.join(folder), end, &mut found);
    found.sort();
    let contents = found.iter().map(|path| fs::read(path).expect("a recording can be read"));
    contents.filter(|content| content.len() <= INPUT_BYTES_MAX).collect()
}

fn collect(folder: &Path, end: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("the recordings are there") {
        let path = entry.expect("a folder can be read").path();
        if path.is_dir() {
            collect(&path, end, found);
        } else if path.to_string_lossy().ends_with(end) {
            found.push(path);
        }
    }
}
