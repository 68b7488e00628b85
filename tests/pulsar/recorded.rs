//! The frames and entries that were recorded from Pulsar 4.2.4.

use std::fs;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use georepl::replicator::message::{Frame, SOURCE_POSITION_PROPERTY, compose};
use georepl::replicator::pulsar::wire::{Command, Packet};

use crate::west::metadata;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/pulsar");

pub(crate) fn names(folder: &str) -> Vec<String> {
    let files = fs::read_dir(Path::new(FIXTURES).join(folder)).unwrap();
    let mut names: Vec<_> =
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

pub(crate) fn recorded(folder: &str) -> Vec<Bytes> {
    let read = |name| fs::read(format!("{FIXTURES}/{folder}/{name}")).unwrap().into();
    names(folder).into_iter().map(read).collect()
}

/// Each recorded frame: its bytes, its command and its message.
pub(crate) fn frames() -> Vec<(Bytes, Command, Bytes)> {
    let mut all = Bytes::from(recorded("frames").concat());
    let mut left = BytesMut::from(&all[..]);
    let next = || {
        let Packet { command, message } = Packet::take(&mut left, 1 << 20).unwrap()?;
        Some((all.split_to(all.len() - left.len()), command.unwrap(), message))
    };
    std::iter::from_fn(next).collect()
}

/// The bytes of a message with its fields in the order of their numbers, as Pulsar writes them, and without the value of its
/// source position, which is the source's own.
pub(crate) fn comparable(entry: &Bytes) -> Bytes {
    let frame = Frame::parse(entry.clone()).unwrap();
    frame.verify().unwrap();
    let mut metadata = frame.metadata().unwrap();
    assert_eq!(compose(&metadata, &frame.payload()).len(), entry.len(), "it has nothing else");
    let position = metadata.properties.last_mut().unwrap();
    assert_eq!(position.key, SOURCE_POSITION_PROPERTY);
    position.value.clear();
    compose(&metadata, &frame.payload())
}

/// What Pulsar's replicator has brought from west to a recorded topic.
pub(crate) fn from_west(folder: &str) -> Vec<Bytes> {
    let is_copy = |entry: &&Bytes| metadata(entry).replicated_from() == "west";
    recorded(folder).iter().filter(is_copy).map(comparable).collect()
}
