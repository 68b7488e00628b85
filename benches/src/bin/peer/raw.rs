//! The baseline: the same payloads over a blocking socket.

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use bytes::Bytes;
use georepl_benches::{Failed, measure};

use crate::receiver::{Load, Receiver, Task, stamped};
use crate::{LAG_INTERVAL, PAYLOAD_BYTES, Transfer, proxy};

pub(crate) async fn transfer(
    long_link: bool,
    payloads: &[Bytes],
    entries: u64,
) -> Result<Transfer, Failed> {
    let receiver = Receiver::spawn(Task::RawStore, Load::one_topic(entries), None)?;
    let address = if long_link { proxy::start(receiver.address)? } else { receiver.address };
    let (stream, block) = (TcpStream::connect(address)?, payloads.concat());
    stream.set_nodelay(true)?;
    let total = entries * PAYLOAD_BYTES as u64;
    let send = || {
        let starts = (0..total as usize).step_by(block.len());
        starts
            .map(|start| block.len().min(total as usize - start))
            .try_for_each(|bytes| (&stream).write_all(&block[..bytes]))
    };
    let mut acknowledgements = BufReader::new(&stream);
    let mut received = 0;
    let mut acknowledged = |bytes| {
        while received < bytes {
            let mut count = [0; 8];
            acknowledgements.read_exact(&mut count)?;
            received = u64::from_be_bytes(count);
        }
        io::Result::Ok(Instant::now())
    };
    let work = async {
        thread::scope(|scope| {
            scope.spawn(send);
            let half = acknowledged(total / 2)?;
            io::Result::Ok(acknowledged(total)? - half)
        })
    };
    let (second_half, sample) = measure(entries, work).await;
    let transfer = receiver.transfer(sample, second_half?)?;
    drop(stream);
    receiver.finish()?;
    Ok(transfer)
}

pub(crate) async fn lag(entries: u64) -> Result<Vec<f64>, Failed> {
    let receiver = Receiver::spawn(Task::RawTail, Load::one_topic(entries), None)?;
    let mut stream = TcpStream::connect(receiver.address)?;
    stream.set_nodelay(true)?;
    let mut ticks = tokio::time::interval(LAG_INTERVAL);
    for _ in 0..entries {
        ticks.tick().await;
        stream.write_all(&stamped())?;
    }
    drop(stream);
    receiver.finish()
}
