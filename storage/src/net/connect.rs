//! Connects to a name that may have several addresses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::time::timeout;

/// The next address is tried after this time, as in RFC 8305.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A stream without Nagle's algorithm to the address that answers first. It has no timeout.
///
/// # Errors
/// The name has no address, or the last error if all of them fail.
pub async fn connect(server: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut addresses = Vec::from_iter(lookup_host(server).await?);
    // A server may accept connections and then hang, so retries must not all start with it.
    if addresses.len() > 1 && addresses.iter().all(|it| it.is_ipv4() == addresses[0].is_ipv4()) {
        fastrand::shuffle(&mut addresses);
    }
    let stream = race(addresses).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn race(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let (mut untried, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        let ended = match untried.len() {
            0 => Ok(attempts.next().await),
            _ => timeout(ATTEMPT_DELAY, attempts.next()).await,
        };
        match ended {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn silent_and_refusing_addresses_are_passed() {
        let bound = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket
        };
        let (refusing, full) = (bound(), bound().listen(0).unwrap());
        let (refusing, silent) = (refusing.local_addr().unwrap(), full.local_addr().unwrap());
        // A listener with a full queue drops further attempts.
        let mut queued = Vec::new();
        while let Ok(stream) = timeout(ATTEMPT_DELAY, TcpStream::connect(silent)).await {
            queued.push(stream.unwrap());
        }
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let working = server.local_addr().unwrap();
        let stream = timeout(Duration::from_secs(60), race(vec![silent, refusing, working])).await;
        assert_eq!(stream.unwrap().unwrap().peer_addr().unwrap(), working);
        let error = race(vec![refusing; 2]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
