//! A blocking HTTP/1.1 client that sends exactly the headers that a test gives it.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

/// A client of one server.
#[derive(Clone, Debug)]
pub struct Client {
    /// The server.
    pub address: SocketAddr,
    headers: Vec<(String, String)>,
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    /// The body.
    pub body: String,
}

impl Client {
    /// A client that sends only `Host` and `Connection`.
    pub fn new(address: SocketAddr) -> Self {
        Self { address, headers: Vec::new() }
            .with("host", &address.to_string())
            .with("connection", "close")
    }

    /// A client that also sends this header, in place of one with the same name.
    #[must_use]
    pub fn with(&self, name: &str, value: &str) -> Self {
        let others = self.headers.iter().filter(|(other, _)| other != name).cloned();
        Self {
            address: self.address,
            headers: others.chain([(name.into(), value.into())]).collect(),
        }
    }

    /// A client that sends this bearer token.
    #[must_use]
    pub fn token(&self, token: &str) -> Self {
        self.with("authorization", &format!("Bearer {token}"))
    }

    /// Sends a request such as `GET /healthz`.
    ///
    /// # Errors
    /// The connection fails, or the response is incomplete.
    pub fn try_send(&self, request: &str, body: &str) -> io::Result<Response> {
        let mut head = format!("{request} HTTP/1.1\r\n");
        head.extend(self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        if !head.contains("content-length") && !head.contains("transfer-encoding") {
            head += &format!("content-length: {}\r\n", body.len());
        }
        let (mut stream, mut text) = (TcpStream::connect(self.address)?, String::new());
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        stream.write_all(format!("{head}\r\n{body}").as_bytes())?;
        stream.read_to_string(&mut text)?;
        let parse = || {
            let (head, body) = text.split_once("\r\n\r\n")?;
            let (status, head) = (head.get(9..12)?.parse().ok()?, head.to_lowercase() + "\r\n");
            let is_complete = head.contains(&format!("content-length: {}\r\n", body.len()));
            is_complete.then(|| Response { status, head, body: body.to_owned() })
        };
        parse().ok_or_else(|| io::Error::other(format!("incomplete response {text:?}")))
    }

    /// Sends a request without a body.
    ///
    /// # Panics
    /// If there is no response.
    #[track_caller]
    pub fn send(&self, request: &str) -> Response {
        self.send_body(request, "")
    }

    /// Sends a request with a body.
    ///
    /// # Panics
    /// If there is no response.
    #[track_caller]
    pub fn send_body(&self, request: &str, body: impl ToString) -> Response {
        self.try_send(request, &body.to_string()).expect("the server responds")
    }
}

impl Response {
    /// The JSON of a successful response.
    ///
    /// # Panics
    /// If it is anything else.
    #[track_caller]
    pub fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        serde_json::from_str(&self.body).expect("the body is JSON")
    }

    /// The message of an error.
    ///
    /// # Panics
    /// If the response has another status or code.
    #[track_caller]
    pub fn error(&self, status: u16, code: &str) -> String {
        let body: Value = serde_json::from_str(&self.body).unwrap_or_default();
        assert_eq!((self.status, body["code"].as_str()), (status, Some(code)), "{}", self.body);
        body["error"].as_str().expect("an error has a message").to_owned()
    }
}
