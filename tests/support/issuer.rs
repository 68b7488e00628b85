//! An OAuth2 issuer on loopback, with discovery and a token endpoint.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use serde_json::json;

/// It serves until the process ends.
pub struct Issuer {
    url: String,
    state: Arc<Mutex<State>>,
}

/// What an issuer has received, and how it responds.
#[derive(Default)]
pub struct State {
    /// The bodies of the token requests.
    pub requests: Vec<String>,
    /// The token to issue. Default: `token-N` for request N.
    pub token: Option<String>,
    /// The URL below which the token endpoint is announced, if it is not the issuer's.
    pub endpoint_base: Option<String>,
    /// Default: an hour.
    pub expires_in: Option<u64>,
    /// Whether the token endpoint returns 503.
    pub is_down: bool,
}

impl Issuer {
    /// The key file of its only client.
    pub const CREDENTIALS: &str = r#"{"client_id": "georepl", "client_secret": "s3cret&="}"#;

    /// # Panics
    /// If no port is free.
    #[must_use]
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/realm", listener.local_addr().expect("it is bound"));
        let issuer = Self { url, state: Arc::default() };
        let server = Self { url: issuer.url.clone(), state: issuer.state.clone() };
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| drop(server.serve(&stream)));
        });
        issuer
    }

    /// The issuer's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The issuer waits while this is held.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut head)? > "\r\n".len() {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut form = String::new();
        reader
            .take(length.and_then(|text| text.parse().ok()).unwrap_or(0))
            .read_to_string(&mut form)?;
        let (status, body) = if head.starts_with("GET /realm/.well-known/openid-configuration ") {
            let base = self.state().endpoint_base.clone().unwrap_or_else(|| self.url.clone());
            (200, json!({ "token_endpoint": format!("{base}/token") }))
        } else if head.starts_with("POST /realm/token ") {
            self.state().respond(form)
        } else {
            (404, json!({}))
        };
        let body = body.to_string();
        write!(stream, "HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }
}

impl State {
    fn respond(&mut self, form: String) -> (u16, serde_json::Value) {
        let client = "grant_type=client_credentials&client_id=georepl&client_secret=s3cret%26%3D";
        self.requests.push(form.clone());
        let token = self.token.clone().unwrap_or_else(|| format!("token-{}", self.requests.len()));
        if self.is_down {
            (503, json!({}))
        } else if form.starts_with(client) {
            (200, json!({ "access_token": token, "expires_in": self.expires_in.unwrap_or(3600) }))
        } else {
            (401, json!({ "error": "invalid_client", "error_description": form }))
        }
    }
}
