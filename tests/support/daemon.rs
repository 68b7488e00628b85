//! A `georepl run` process.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::http::Client;

/// The token in [`HTTP`].
pub const TOKEN: &str = "token-of-the-tests";
/// An `[http]` table with a free port and [`TOKEN`].
pub const HTTP: &str = "[http]\nlisten = '127.0.0.1:0'\ntoken = 'env:GEOREPL_TEST_TOKEN'\n";
/// A `[listener]` table with a free port and without TLS. It lets every peer write every topic.
pub const LISTENER: &str =
    "[listener]\nlisten = '127.0.0.1:0'\nallow_plaintext = true\nallow.'*' = '*'\n";

/// A running daemon. Dropping it kills the process.
pub struct Daemon {
    child: Child,
    directory: PathBuf,
    log: Arc<Mutex<Vec<String>>>,
    reader: Option<std::thread::JoinHandle<()>>,
}

/// Polls until there is a value.
///
/// # Panics
/// After three minutes.
#[track_caller]
pub fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(start.elapsed() < Duration::from_secs(180), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The path of a topic in `public/default`.
pub fn topic_path(topic: &str) -> String {
    format!("/v1/topics/public/default/{topic}")
}

impl Daemon {
    /// Writes `georepl.toml` in the directory, runs the binary there, and waits until it has started.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start(binary: &str, directory: &Path, config: &str) -> Self {
        fs::create_dir_all(directory).expect("the directory is writable");
        fs::write(directory.join("georepl.toml"), config).expect("the directory is writable");
        Self::start_with(binary, directory, &[])
    }

    /// As [`start`](Self::start), with further flags and the `georepl.toml` that is there.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start_with(binary: &str, directory: &Path, flags: &[&str]) -> Self {
        Self::start_through(Command::new(binary), directory, flags)
    }

    /// As [`start_with`](Self::start_with), through a command that becomes the binary, such as `prlimit`.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start_through(mut command: Command, directory: &Path, flags: &[&str]) -> Self {
        command.args(["run", "--config", "georepl.toml"]).args(flags).current_dir(directory);
        command
            .env_remove("RUST_LOG")
            .env("GEOREPL_TEST_TOKEN", TOKEN)
            .env("XDG_RUNTIME_DIR", directory);
        let child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn();
        let (mut child, log) = (child.expect("the binary runs"), Arc::<Mutex<Vec<_>>>::default());
        let lines = BufReader::new(child.stderr.take().expect("it is piped")).lines();
        let shared = log.clone();
        let reader = std::thread::spawn(move || {
            lines.map_while(Result::ok).for_each(|line| shared.lock().push(line));
        });
        let mut daemon = Self { child, directory: directory.to_owned(), log, reader: Some(reader) };
        until("the daemon to start", || {
            assert_eq!(daemon.child.try_wait().expect("it is a child"), None, "the daemon exited");
            daemon.log().into_iter().find(|it| it.contains("running") && it.contains("rules"))
        });
        daemon
    }

    /// The lines on standard error so far.
    pub fn log(&self) -> Vec<String> {
        self.log.lock().clone()
    }

    fn address(&self, message: &str) -> SocketAddr {
        let log = self.log.lock();
        let line =
            log.iter().find(|line| line.contains(message)).expect("the listener is configured");
        let mut words = line.split(|c: char| !c.is_ascii_digit() && !".:".contains(c));
        words.find_map(|word| word.parse().ok()).expect("the line has an address")
    }

    /// The address of the peer listener.
    pub fn listener(&self) -> SocketAddr {
        self.address("listening for peers")
    }

    /// An HTTP client that sends [`TOKEN`].
    pub fn http(&self) -> Client {
        Client::new(self.address("listening for HTTP")).token(TOKEN)
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal such as `HUP`.
    ///
    /// # Panics
    /// If that fails.
    pub fn signal(&self, name: &str) {
        crate::signal(self.id(), name);
    }

    /// Replaces the file, sends SIGHUP, and returns the log line with the result.
    ///
    /// # Panics
    /// If there is none.
    pub fn reload(&self, config: &str) -> String {
        fs::write(self.directory.join("georepl.toml"), config).expect("the directory is writable");
        let before = self.log.lock().len();
        self.signal("HUP");
        until("the reload", || {
            self.log.lock()[before..].iter().find(|it| it.contains("reload")).cloned()
        })
    }

    /// Sends a signal, and waits for the exit and the end of the log.
    ///
    /// # Panics
    /// If it does not exit.
    pub fn stop(&mut self, signal: &str) -> ExitStatus {
        self.signal(signal);
        let status = until("the daemon to exit", || self.child.try_wait().expect("it is a child"));
        self.reader.take().into_iter().for_each(|it| it.join().expect("it only reads"));
        status
    }

    /// Publishes to a topic in `public/default`.
    #[track_caller]
    pub fn publish(&self, topic: &str, payloads: &[String]) {
        let messages = Value::from_iter(payloads.iter().map(|it| json!({ "payload": it })));
        self.http().send_body(&format!("POST {}/messages", topic_path(topic)), messages).json();
    }

    /// The payloads from `from` on, which this advances. A missing topic is empty.
    ///
    /// # Panics
    /// If a read fails.
    #[track_caller]
    pub fn read_from(&self, topic: &str, from: &mut String) -> Vec<String> {
        let mut payloads = Vec::new();
        loop {
            let path = format!("GET {}/messages?limit=5000&from={from}", topic_path(topic));
            let response = self.http().send(&path);
            if response.status == 404 {
                return payloads;
            }
            let page = response.json();
            *from = page["next"].as_str().expect("a position").to_owned();
            let messages = page["messages"].as_array().expect("a list");
            if messages.is_empty() {
                return payloads;
            }
            payloads
                .extend(messages.iter().map(|it| it["payload"].as_str().expect("text").to_owned()));
        }
    }

    /// All payloads of a topic, once it has at least `count`.
    #[track_caller]
    pub fn read(&self, topic: &str, count: usize) -> Vec<String> {
        let (mut from, mut payloads) = ("earliest".to_owned(), Vec::new());
        until(&format!("{count} messages in {topic}"), || {
            payloads.extend(self.read_from(topic, &mut from));
            (payloads.len() >= count).then_some(())
        });
        payloads
    }

    /// The status page's rows of replications.
    ///
    /// # Panics
    /// If the request fails.
    pub fn replications(&self) -> Vec<Value> {
        let overview = self.http().send("GET /v1/overview?limit=1000").json();
        overview["replications"].as_array().expect("a list").clone()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // It may have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            self.reader.take().map(std::thread::JoinHandle::join);
            let log = self.log();
            let last = log[log.len().saturating_sub(40)..].join("\n");
            eprintln!("end of the log in {}:\n{last}", self.directory.display());
        }
    }
}
