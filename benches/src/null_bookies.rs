//! Bookies of the real protocol that keep nothing, and a client of theirs that only uses its sockets.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use georepl::storage::wire::{
    Added, Durability, FRAME_BYTES_MAX, Outgoing, Priority, Protocol, Request, RequestFrame,
    ResponseBody, ResponseFrame,
};
use georepl::storage::{
    AddKind, BookieError, Digester, Entry, EntryId, LedgerId, MasterKey, Password,
};
use prost::encoding::decode_varint;
use zookeeper_client as zk;

use crate::Failed;

/// Serves this many bookies on free ports of this machine until the process ends, and returns the session with ZooKeeper at
/// `host:port` in which they are registered. They acknowledge a writer's adds at once, in both protocols, and keep none.
/// They share the cores with the client that is measured, so they look at no more of an add than its answer names.
///
/// # Errors
/// If they cannot listen, or cannot be registered.
pub async fn null_bookies(zookeeper: &str, count: usize) -> Result<zk::Client, Failed> {
    let session = zk::Client::connect(zookeeper).await?;
    let ephemeral = zk::CreateMode::Ephemeral.with_acls(zk::Acls::anyone_all());
    for _ in 0..count {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        // Without a description of itself a bookie is where its name says.
        let path = format!("/ledgers/available/{}", listener.local_addr()?);
        session.create(&path, &[], &ephemeral).await?;
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(|| serve(stream));
            }
        });
    }
    Ok(session)
}

fn serve(mut stream: TcpStream) -> Result<(), Failed> {
    stream.set_nodelay(true)?;
    let mut buffer = vec![0; FRAME_BYTES_MAX + 2 * READ_BYTES];
    let (mut held, mut out) = (0, Outgoing::default());
    loop {
        let room = buffer.get_mut(held..held + READ_BYTES).ok_or("a frame is too long")?;
        match stream.read(room)? {
            0 => return Ok(()),
            read => held += read,
        }
        let mut left = &buffer[..held];
        while let Some((length, rest)) = left.split_first_chunk()
            && let Some((frame, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        {
            answer(frame, &mut out)?;
            left = rest;
        }
        let taken = held - left.len();
        buffer.copy_within(taken..held, 0);
        held -= taken;
        while out.has_remaining() {
            out.advance(stream.write(out.chunk())?);
        }
    }
}

fn answer(frame: &[u8], out: &mut Outgoing) -> Result<(), Failed> {
    if let Some(added) = add_in_v2(frame) {
        Protocol::V2.encode_response(&added.into(), out);
    } else if let Some(added) = add_in_v3(frame) {
        Protocol::V3.encode_response(&added.into(), out);
    } else {
        let RequestFrame { transaction, request, .. } =
            Protocol::V3.decode_request(Bytes::copy_from_slice(frame))?;
        let (status, body) = (Err(BookieError::BadRequest), ResponseBody::None);
        let refusal = ResponseFrame { transaction, operation: request.operation(), status, body };
        Protocol::V3.encode_response(&refusal, out);
    }
    Ok(())
}

fn add_in_v2(frame: &[u8]) -> Option<Added> {
    // Behind flags and key.
    let mut place = frame.strip_prefix(&[2, 1])?.get(22..38)?;
    Some(Added {
        transaction: 0,
        ledger: LedgerId(place.get_u64()),
        entry: EntryId(place.get_u64()),
    })
}

fn add_in_v3(mut frame: &[u8]) -> Option<Added> {
    let mut number_behind = |keys: &[u8]| {
        frame = frame.strip_prefix(keys)?;
        decode_varint(&mut frame).ok()
    };
    // 1 header { 1 version = 3, 2 operation = add, 3 transaction }, 101 add { 1 ledger, 2 entry, … }
    number_behind(&[0x0a])?;
    let transaction = number_behind(&[0x08, 3, 0x10, 2, 0x18])?;
    number_behind(&[0xaa, 0x06])?;
    let (ledger, entry) = (LedgerId(number_behind(&[0x08])?), EntryId(number_behind(&[0x10])?));
    Some(Added { transaction, ledger, entry })
}

/// What sockets alone cost: writes the same ready frames to all `bookies` for so long, and reads as many bytes as their answers
/// have, one write behind. Returns how many entries that were.
///
/// # Errors
/// Those of the sockets.
pub fn raw_appends(
    bookies: &[String],
    protocol: Protocol,
    payload: &Bytes,
    time: Duration,
) -> io::Result<u64> {
    let added = Added { transaction: 1 << 20, ledger: LedgerId(1), entry: EntryId(1 << 20) };
    let entry = Entry::seal(&Digester::Crc32c, added.ledger, added.entry, None, 0, payload.clone());
    let (key, kind) = (MasterKey::of(&Password::default()), AddKind::Normal);
    let request = Request::Add { entry, key, kind, durability: Durability::Synced };
    let frame =
        RequestFrame { transaction: added.transaction, priority: Priority::Normal, request };
    let (mut requests, mut answers, mut each) = (Outgoing::default(), Outgoing::default(), 0);
    while requests.remaining() < READ_BYTES {
        protocol.encode_request(&frame, &mut requests);
        protocol.encode_response(&added.into(), &mut answers);
        each += 1;
    }
    let requests = requests.copy_to_bytes(requests.remaining());
    let mut answers = vec![0; answers.remaining()];
    let mut streams = bookies.iter().map(TcpStream::connect).collect::<io::Result<Vec<_>>>()?;
    for stream in &mut streams {
        stream.set_nodelay(true)?;
        stream.write_all(&requests)?;
    }
    let (end, mut entries) = (Instant::now() + time, 0);
    while Instant::now() < end {
        for stream in &mut streams {
            stream.write_all(&requests)?;
            stream.read_exact(&mut answers)?;
        }
        entries += each;
    }
    Ok(entries)
}

const READ_BYTES: usize = 256 << 10;
