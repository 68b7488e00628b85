//! Replays the connections of the last release's client to the peer listener.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use georepl_tests::released::{bytes, rows};

use super::protobuf::extends;
use super::{Regions, in_last_release};

const HTTP2_DATA: u8 = 0;
const PEER_HEADER_BYTES: usize = 13;
/// The first byte of a heartbeat, whose number depends on timing.
const HEARTBEAT: u8 = 3 << 3;

/// Removes the first message that is not a heartbeat from a stream's data.
fn take_message(data: &mut Vec<u8>) -> Option<Vec<u8>> {
    loop {
        let length = u32::from_be_bytes(*data.get(1..)?.first_chunk()?) as usize;
        let message = data.get(PEER_HEADER_BYTES..PEER_HEADER_BYTES + length)?.to_vec();
        data.drain(..PEER_HEADER_BYTES + length);
        if message[0] != HEARTBEAT {
            return Some(message);
        }
    }
}

/// Reads an HTTP/2 frame, and adds its data to that of its stream.
fn receive(socket: &mut TcpStream, streams: &mut BTreeMap<u64, Vec<u8>>) {
    let mut header = [0; 9];
    socket.read_exact(&mut header).expect("the listener responds");
    let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let mut body = vec![0; number(&header[..3]) as usize];
    socket.read_exact(&mut body).expect("the frame is whole");
    if header[3] == HTTP2_DATA {
        streams.entry(number(&header[5..])).or_default().extend(body);
    }
}

#[test]
fn version_1_client_replicates_and_verifies() {
    let regions = Regions::last();
    let (_server, line) = regions.serve_east("--listen 127.0.0.1:0 --allow-plaintext --allow *=*");
    let mut words = line.split(|c: char| !c.is_ascii_digit() && !".:".contains(c));
    let address: SocketAddr = words.find_map(|word| word.parse().ok()).expect(&line);
    for row in rows(&in_last_release("peer.jsonl")) {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let (mut recorded, mut received) = (BTreeMap::<_, Vec<u8>>::new(), BTreeMap::new());
        for frame in row["frames"].as_array().unwrap() {
            let Some(stream) = frame["stream"].as_u64() else {
                socket.write_all(&bytes(&frame["send"])).unwrap();
                continue;
            };
            let data = recorded.entry(stream).or_default();
            data.extend(bytes(&frame["receive"]));
            while let Some(released) = take_message(data) {
                let found = loop {
                    match take_message(received.entry(stream).or_default()) {
                        Some(found) => break found,
                        None => receive(&mut socket, &mut received),
                    }
                };
                assert!(extends(&released, &found), "{released:02x?} is now {found:02x?}");
            }
        }
    }
    assert_eq!(regions.stdout("consume --region east ."), "dot\n");
}
