//! Replays a released client's connections to the control socket.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use georepl_tests::compare::differences;
use georepl_tests::released::bytes;
use serde_json::Value;

use super::protobuf::extends;
use super::{Regions, each_release};

/// The next frame that is not a progress report. Their number depends on timing.
fn receive(stream: &mut UnixStream) -> io::Result<(u8, Vec<u8>)> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame)?;
        if !frame.starts_with(br#"W{"progress":"#) {
            return Ok((frame.remove(0), frame));
        }
    }
}

#[test]
fn clients_of_versions_4_to_7_get_the_released_responses() {
    for (archive, rows) in each_release("session.jsonl") {
        let regions = Regions::of(&archive);
        let _server = regions.serve_east("");
        for row in rows {
            let request = row["request"].as_str().unwrap();
            let mut stream = UnixStream::connect(regions.0.path().join("east/socket")).unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            for frame in row["frames"].as_array().unwrap() {
                let (kind, body) = (frame["kind"].as_str().unwrap().as_bytes()[0], &frame["body"]);
                if frame["from"] == "client" {
                    let length = (bytes(body).len() as u32 + 1).to_be_bytes();
                    stream.write_all(&[&length[..], &[kind], &bytes(body)].concat()).unwrap();
                } else if kind == b'D' && request.contains(r#""copies""#) {
                    let (found_kind, found) = receive(&mut stream).unwrap();
                    assert!(
                        found_kind == kind && extends(&bytes(body), &found),
                        "{request}{found:?}"
                    );
                } else if kind != b'W' {
                    assert_eq!(receive(&mut stream).unwrap(), (kind, bytes(body)), "{request}");
                } else if body.get("progress").is_none() {
                    let (found_kind, found) = receive(&mut stream).unwrap();
                    let mut found: Value = serde_json::from_slice(&found).unwrap();
                    // The owner becomes the auditor after 5 s, which a slow machine reaches.
                    if let Some(auditor @ Value::String(_)) = found.pointer_mut("/done/auditor") {
                        auditor.clone_from(&body["done"]["auditor"]);
                    }
                    let changes = differences(body, &found, &[".first", ".last", ".last_arrival"]);
                    assert_eq!((found_kind, changes), (kind, Vec::new()), "{request}{found}");
                }
            }
        }
    }
}
