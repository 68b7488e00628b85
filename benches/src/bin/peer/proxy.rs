//! A TCP proxy that limits the rate and delays every byte.
//!
//! It ends TCP on both sides, so it shows the windows of the application and not those of the kernel.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

pub(crate) const LINK_BYTES_PER_SECOND: f64 = 125e6;
const ONE_WAY_DELAY: Duration = Duration::from_millis(75);
/// The queue before the link. The sender waits when it is full.
const QUEUE: Duration = Duration::from_millis(20);

/// Forwards one connection to `server`, and returns the address to connect to.
pub(crate) fn start(server: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        let (client, server) = (listener.accept()?.0, TcpStream::connect(server)?);
        let upstream = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || forward(upstream));
        forward((server, client))
    });
    Ok(address)
}

fn forward((mut from, mut to): (TcpStream, TcpStream)) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (link, arrivals) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (due, bytes) in arrivals {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    });
    let (mut buffer, mut busy_until) = (vec![0; 128 << 10], Instant::now());
    while let bytes @ 1.. = from.read(&mut buffer)? {
        let now = Instant::now();
        busy_until =
            now.max(busy_until) + Duration::from_secs_f64(bytes as f64 / LINK_BYTES_PER_SECOND);
        link.send((busy_until + ONE_WAY_DELAY, buffer[..bytes].to_vec()))
            .map_err(io::Error::other)?;
        thread::sleep((busy_until - now).saturating_sub(QUEUE));
    }
    Ok(())
}
