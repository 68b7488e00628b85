//! The server's certificate, which is read again for each connection.

use std::io;
use std::sync::Arc;

use georepl::Error;
use georepl::storage::net::{LastUsable, Stream, TlsIdentity, TlsServer};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::config::Reference;

/// The first byte that a TLS client sends.
const HANDSHAKE: u8 = 0x16;
const NEEDS_TLS: &str = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: application/json\r\n\r\n\
    {\"code\":\"invalid\",\"error\":\"this port uses TLS; use https://\"}\n";

pub(crate) struct Tls {
    cert: Reference,
    key: Reference,
    /// During a rotation the two files may not match for a moment.
    last_usable: LastUsable<TlsServer>,
}

impl Tls {
    pub(crate) fn new(cert: Reference, key: Reference) -> Result<Arc<Self>, Error> {
        let last_usable = LastUsable::new("certificate", Some(load(&cert, &key)?));
        Ok(Arc::new(Self { cert, key, last_usable }))
    }

    pub(super) async fn accept(
        self: Arc<Self>,
        mut stream: TcpStream,
    ) -> io::Result<Box<dyn Stream>> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 || first != [HANDSHAKE] {
            stream.write_all(NEEDS_TLS.as_bytes()).await?;
            stream.shutdown().await?;
            // Closing a socket with unread data resets it, and the client would lose the response.
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
            return Err(io::Error::other("the client does not use TLS"));
        }
        let server = tokio::task::spawn_blocking(move || self.current()).await?;
        server.accept(Box::new(stream)).await
    }

    fn current(&self) -> TlsServer {
        let server = self.last_usable.update("the HTTP server", load(&self.cert, &self.key));
        server.expect("the server starts with a usable certificate")
    }
}

fn load(cert: &Reference, key: &Reference) -> Result<TlsServer, Error> {
    let (cert, key) = (cert.current("certificate")?, key.current("key")?);
    let identity =
        TlsIdentity { chain_pem: cert.expose().as_bytes(), key_pem: key.expose().as_bytes() };
    TlsServer::new(identity, None).map_err(Error::invalid)
}
