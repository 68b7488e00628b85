//! Replays a released client's connections to the control socket.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use georepl_tests::released::{bytes, rows};
use serde_json::Value;

use super::Regions;
use super::compare::differences;

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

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
fn version_4_client_gets_the_released_responses() {
    let regions = Regions::new();
    let server = regions.command("serve --region east").stderr(Stdio::piped()).spawn();
    let mut server = Server(server.unwrap());
    // The server prints its first line when it listens.
    BufReader::new(server.0.stderr.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
    for row in rows("session.jsonl") {
        let request = row["request"].as_str().unwrap();
        let mut stream = UnixStream::connect(regions.0.path().join("east/socket")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        for frame in row["frames"].as_array().unwrap() {
            let (kind, body) = (frame["kind"].as_str().unwrap().as_bytes()[0], &frame["body"]);
            if frame["from"] == "client" {
                let length = (bytes(body).len() as u32 + 1).to_be_bytes();
                stream.write_all(&[&length[..], &[kind], &bytes(body)].concat()).unwrap();
            } else if kind != b'W' {
                assert_eq!(receive(&mut stream).unwrap(), (kind, bytes(body)), "{request}");
            } else if body.get("progress").is_none() {
                let (found_kind, found) = receive(&mut stream).unwrap();
                let found: Value = serde_json::from_slice(&found).unwrap();
                let changes = differences(body, &found, &[".first", ".last"]);
                assert_eq!((found_kind, changes), (kind, Vec::new()), "{request}{found}");
            }
        }
    }
}
