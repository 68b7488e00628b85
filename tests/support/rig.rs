//! A cluster of real servers on free ports of this machine, which ends with whoever started it.

use std::io::{BufRead, BufReader, Lines, Write};
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use georepl_storage::MetadataServiceUri;
use parking_lot::Mutex;
use serde_json::Value;
use tempfile::TempDir;
pub use zookeeper_client as zk;

/// What one of the rigs in `tests/rig` has started. It ends when this is dropped, or else with the process.
pub struct Servers {
    script: PathBuf,
    dir: TempDir,
    /// The output of `rig env`, until another command may have changed it.
    variables: Mutex<Option<String>>,
}

/// A running cluster of Apache BookKeeper and ZooKeeper.
pub struct Rig {
    servers: Servers,
    zookeeper: String,
    bookies: Vec<String>,
}

/// A run of the Java client that goes on, until this is dropped.
pub struct Running {
    child: Child,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Servers {
    /// Starts those of the rig `bookkeeper` or `pulsar`, with these options of `rig up`.
    ///
    /// # Panics
    /// If they cannot be started.
    #[must_use]
    pub fn up(rig: &str, options: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("there is room for temporary files");
        let script = [env!("CARGO_MANIFEST_DIR"), "rig", rig, "rig"].iter().collect();
        let servers = Self { script, dir, variables: Mutex::default() };
        let owner = std::process::id().to_string();
        servers.run(&[&["up", "--owner", &owner], options].concat());
        servers
    }

    /// A value of `rig env`.
    ///
    /// # Panics
    /// If there is none of this name.
    #[must_use]
    pub fn variable(&self, name: &str) -> String {
        let cached = self.variables.lock().clone();
        let all = cached.unwrap_or_else(|| self.run(&["env"]));
        *self.variables.lock() = Some(all.clone());
        let value = all.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_else(|| panic!("no {name} in {all}")).to_owned()
    }

    /// A place for files of the test, as long as the cluster.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// What a command of the rig prints.
    ///
    /// # Panics
    /// If it fails, or takes longer than any of them does.
    pub fn run(&self, arguments: &[&str]) -> String {
        self.try_run(arguments).unwrap_or_else(|complaint| panic!("{complaint}"))
    }

    /// The same, for a command that may fail.
    ///
    /// # Errors
    /// All that it has said.
    pub fn try_run(&self, arguments: &[&str]) -> Result<String, String> {
        let output = self.command(arguments).output().expect("coreutils and bash are there");
        *self.variables.lock() = None;
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            return Ok(said);
        }
        let complained = String::from_utf8_lossy(&output.stderr);
        Err(format!("rig {arguments:?}: {}\n{said}{complained}", output.status))
    }

    /// What the Java client answers; it is told to do something as in `rig tool help`.
    #[must_use]
    pub fn tool(&self, arguments: &[&str]) -> Value {
        json(&self.run(&[&["tool"], arguments, &PATIENCE].concat()))
    }

    /// Starts the Java client and lets it run, for as long as a command may.
    ///
    /// # Panics
    /// If it cannot be started.
    #[must_use]
    pub fn start_tool(&self, arguments: &[&str]) -> Running {
        Running::start(self.command(&[&["tool"], arguments, &PATIENCE].concat()))
    }

    /// Starts a Java client that is told what to do by [`Running::ask`].
    ///
    /// # Panics
    /// If it cannot be started.
    #[must_use]
    pub fn serve(&self) -> Running {
        Running::start(self.command_within(SERVER_SECONDS_MAX, &["tool", "serve"]))
    }

    /// The logs go with the cluster, and why a test has failed may stand in them alone.
    fn tell_errors(&self) {
        for log in std::fs::read_dir(self.path("cluster/log")).into_iter().flatten().flatten() {
            let text = std::fs::read_to_string(log.path()).unwrap_or_default();
            for line in text.lines().filter(|line| line.contains("ERROR")).take(ERRORS_TOLD_MAX) {
                eprintln!("{}: {line:.300}", log.file_name().display());
            }
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.command_within(COMMAND_SECONDS_MAX, arguments)
    }

    fn command_within(&self, seconds: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new("timeout");
        command.args([seconds, "bash"]).arg(&self.script).arg("--dir");
        command.arg(self.dir.path().join("cluster")).args(arguments);
        command
    }
}

impl Deref for Rig {
    type Target = Servers;

    fn deref(&self) -> &Servers {
        &self.servers
    }
}

impl Rig {
    /// Starts a cluster with these options of `rig up`, which `rig help` lists.
    ///
    /// # Panics
    /// If the servers cannot be started.
    #[must_use]
    pub fn up(options: &[&str]) -> Self {
        let mut rig = Self {
            servers: Servers::up("bookkeeper", options),
            zookeeper: String::new(),
            bookies: Vec::new(),
        };
        let environment = rig.environment();
        rig.zookeeper = text(&environment["zookeeper"]);
        let bookies = environment["bookies"].as_array().into_iter().flatten();
        rig.bookies = bookies.map(|bookie| text(&bookie["id"])).collect();
        rig
    }

    /// The ids of the bookies that it began with: bookie 1 of the rig's commands, and so on. They are addresses unless
    /// they were given names.
    #[must_use]
    pub fn bookies(&self) -> &[String] {
        &self.bookies
    }

    /// `host:port` of ZooKeeper.
    #[must_use]
    pub fn zookeeper(&self) -> &str {
        &self.zookeeper
    }

    /// The cluster's metadata.
    ///
    /// # Panics
    /// Never.
    #[must_use]
    pub fn uri(&self) -> MetadataServiceUri {
        format!("zk://{}/ledgers", self.zookeeper).parse().expect("an address of a server")
    }

    /// What the rig says of its servers.
    #[must_use]
    pub fn environment(&self) -> Value {
        json(&self.run(&["env", "--json"]))
    }

    /// A client of ZooKeeper, to see what is really there.
    ///
    /// # Panics
    /// If it cannot be reached.
    pub async fn client(&self) -> zk::Client {
        zk::Client::connect(&self.zookeeper).await.expect("ZooKeeper is there")
    }
}

/// A key and a certificate for the bookies of a rig, which are all at 127.0.0.1.
pub struct BookieTls {
    /// Where they are.
    dir: TempDir,
    ca: String,
    settings: Vec<String>,
}

impl BookieTls {
    /// Makes them, by the program that comes with the JDK.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("there is room for temporary files");
        let (store, password) = (dir.path().join("bookie.p12"), dir.path().join("password"));
        std::fs::write(&password, STORE_PASSWORD).expect("there is room for temporary files");
        let keytool = |arguments: &[&str]| {
            let mut command = Command::new("keytool");
            command.args(arguments).arg("-keystore").arg(&store);
            command.args([
                "-alias",
                "bookie",
                "-storepass",
                STORE_PASSWORD,
                "-storetype",
                "PKCS12",
            ]);
            let output = command.output().expect("keytool comes with the JDK");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
            String::from_utf8(output.stdout).expect("PEM is text")
        };
        let key = ["-genkeypair", "-keyalg", "EC", "-groupname", "secp256r1"];
        keytool(&[&key[..], &["-dname", "CN=bookie", "-ext", "san=ip:127.0.0.1"]].concat());
        let ca = keytool(&["-exportcert", "-rfc"]);
        let settings = vec![
            "tlsProviderFactoryClass=org.apache.bookkeeper.tls.TLSContextFactory".to_owned(),
            "tlsProvider=JDK".to_owned(),
            "tlsKeyStoreType=PKCS12".to_owned(),
            format!("tlsKeyStore={}", store.display()),
            format!("tlsKeyStorePasswordPath={}", password.display()),
        ];
        Self { dir, ca, settings }
    }

    /// Has the bookies ask for a client's certificate. Returns one that they take, the same as X.509 version 1, and
    /// the key, all in PEM.
    ///
    /// # Panics
    /// If there is no room for it.
    pub fn admit_one_client(&mut self) -> [String; 3] {
        let client =
            rcgen::generate_simple_self_signed(["client".to_owned()]).expect("a plain name");
        let trusted = self.dir.path().join("clients.pem");
        let version_1 = crate::certificates::version_1(&client.cert, &client.signing_key);
        std::fs::write(&trusted, client.cert.pem() + &version_1)
            .expect("there is room for temporary files");
        self.settings.extend([
            "tlsClientAuthentication=true".to_owned(),
            "tlsTrustStoreType=PEM".to_owned(),
            format!("tlsTrustStore={}", trusted.display()),
        ]);
        [client.cert.pem(), version_1, client.signing_key.serialize_pem()]
    }

    /// The options of `rig up` by which bookies use them.
    pub fn options(&self) -> impl Iterator<Item = &str> {
        self.settings.iter().flat_map(|setting| ["--set", setting.as_str()])
    }

    /// The certificate in PEM, for those who trust it.
    #[must_use]
    pub fn ca(&self) -> &str {
        &self.ca
    }
}

impl Default for BookieTls {
    fn default() -> Self {
        Self::new()
    }
}

impl Running {
    fn start(mut command: Command) -> Self {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("coreutils and bash are there");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let stdin = child.stdin.take().expect("it is piped");
        Self { child, stdin, lines }
    }

    /// What a client that [serves](Servers::serve) answers to a command: also its failure, as `error`.
    ///
    /// # Panics
    /// If it has ended.
    pub fn ask(&mut self, arguments: &[&str]) -> Value {
        self.tell(arguments);
        self.line()
    }

    /// As [`Running::ask`], of a line that has to succeed.
    ///
    /// # Panics
    /// If it does not.
    pub fn must(&mut self, line: &str) -> Value {
        let answer = self.ask(&[line]);
        assert!(answer["error"].is_null(), "{line}: {answer}");
        answer
    }

    /// Gives a client that [serves](Servers::serve) a command that answers in several lines.
    ///
    /// # Panics
    /// If it has ended.
    pub fn tell(&mut self, arguments: &[&str]) {
        writeln!(self.stdin, "{}", [arguments, &PATIENCE].concat().join(" ")).expect("it goes on");
    }

    /// The next line it prints, which is JSON.
    ///
    /// # Panics
    /// If it has ended, or prints something else.
    pub fn line(&mut self) -> Value {
        json(&self.lines.next().expect("it goes on").expect("it prints text"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended already. What `timeout` started ends with it, since it is told and not killed.
        let _ = Command::new("kill").args(["-TERM", &self.child.id().to_string()]).status();
        let _ = self.child.wait();
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.tell_errors();
        }
        // A panic in here would hide the one that a test may be ending with.
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.run(&["down"])));
        if ended.is_err() {
            eprintln!(
                "the rig in {} did not end; it ends with this process",
                self.dir.path().display()
            );
        }
    }
}

/// The text of a JSON string.
///
/// # Panics
/// If it is none.
#[must_use]
pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string")).to_owned()
}

/// The last line, which is the answer; what comes before it is talk.
fn json(said: &str) -> Value {
    let line = said.lines().last().unwrap_or_default();
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {said}"))
}

/// The Java client gives a bookie 5 s by itself, and the machine may be busy.
const PATIENCE: [&str; 4] =
    ["--conf", "addEntryTimeoutSec=120", "--conf", "readEntryTimeoutSec=120"];

/// Of each log.
const ERRORS_TOLD_MAX: usize = 10;

const STORE_PASSWORD: &str = "changeit";

/// The first start on a machine fetches what it needs.
const COMMAND_SECONDS_MAX: &str = "300";

/// As long as any test takes.
const SERVER_SECONDS_MAX: &str = "7200";
