//! A TCP link on loopback that can be cut, slowed down or left half-open.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

/// A proxy. Its threads end with the process.
#[derive(Clone)]
pub struct Link {
    /// Where clients connect.
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    server: Option<SocketAddr>,
    is_cut: bool,
    is_slow: bool,
    interceptor: Option<Box<Interceptor>>,
    connections: Vec<Arc<Connection>>,
}

type Interceptor = dyn FnMut(&str) -> Option<u16> + Send;

struct Connection {
    ends: [TcpStream; 2],
    is_silent: AtomicBool,
}

impl Link {
    /// A link that closes every connection until it has a [server](Self::lead_to).
    ///
    /// # Panics
    /// If no port is free.
    pub fn open() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let link =
            Self { address: listener.local_addr().expect("it is bound"), state: Arc::default() };
        let state = link.state.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|it| connect(it, &state)));
        link
    }

    /// Sets the server of new connections.
    pub fn lead_to(&self, server: Option<SocketAddr>) {
        self.state.lock().server = server;
    }

    /// Closes all connections, and new ones until the link is [restored](Self::restore).
    pub fn cut(&self) {
        let mut state = self.state.lock();
        state.is_cut = true;
        state.connections.drain(..).for_each(|connection| connection.close());
    }

    /// Makes the current connections drop all data and hide a close, as a firewall does that has
    /// forgotten them. New connections work.
    pub fn silence(&self) {
        let state = self.state.lock();
        state.connections.iter().for_each(|it| it.is_silent.store(true, Ordering::Relaxed));
    }

    /// Limits each connection to about 10 kB/s.
    pub fn slow_down(&self) {
        self.state.lock().is_slow = true;
    }

    /// Shows HTTP requests to a function. If that returns a status, the link responds instead of the server.
    pub fn intercept(&self, status_for: impl FnMut(&str) -> Option<u16> + Send + 'static) {
        self.state.lock().interceptor = Some(Box::new(status_for));
    }

    /// Ends a cut or a slowdown.
    pub fn restore(&self) {
        let mut state = self.state.lock();
        (state.is_cut, state.is_slow) = (false, false);
    }
}

impl Connection {
    fn close(&self) {
        // An end may be closed already.
        self.ends.iter().for_each(|end| drop(end.shutdown(Shutdown::Both)));
    }
}

fn connect(client: TcpStream, state: &Arc<Mutex<State>>) {
    let mut locked = state.lock();
    let server = locked.server.filter(|_| !locked.is_cut);
    let Some(server) = server.and_then(|server| TcpStream::connect(server).ok()) else { return };
    let connection = Arc::new(Connection { ends: [client, server], is_silent: false.into() });
    // Each direction's thread holds a reference while it runs.
    locked.connections.retain(|connection| Arc::strong_count(connection) > 1);
    locked.connections.push(connection.clone());
    for from in [0, 1] {
        let (connection, state) = (connection.clone(), state.clone());
        thread::spawn(move || copy(&connection, from, &state));
    }
}

fn copy(connection: &Connection, from: usize, state: &Mutex<State>) {
    let is_from_client = from == 0;
    let (mut from, mut to) = (&connection.ends[from], &connection.ends[1 - from]);
    let is_silent = || connection.is_silent.load(Ordering::Relaxed);
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    loop {
        let is_slow = state.lock().is_slow;
        let limit = if is_slow { 500 } else { buffer.len() };
        let Ok(bytes @ 1..) = from.read(&mut buffer[..limit]) else { break };
        if is_from_client
            && let Some(status_for) = &mut state.lock().interceptor
            && let Some(status) = status_for(&String::from_utf8_lossy(&buffer[..bytes]))
        {
            let _ = write!(
                from,
                "HTTP/1.1 {status} \r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
            );
            break;
        }
        if is_slow {
            thread::sleep(Duration::from_millis(50));
        }
        if !is_silent() && to.write_all(&buffer[..bytes]).is_err() {
            break;
        }
    }
    if !is_silent() {
        connection.close();
    }
}
