//! This program as the null broker or as a long link, in a process of its own.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use georepl_benches::Failed;
use parking_lot::Mutex;

/// It ends when it is dropped.
pub(crate) struct Server {
    pub(crate) url: String,
    child: Child,
    output: Mutex<Lines<BufReader<ChildStdout>>>,
}

impl Server {
    /// `to` is the argument of `--serve`.
    pub(crate) fn start(to: &str) -> Result<Self, Failed> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child =
            command.args(["--serve", to]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut output = BufReader::new(child.stdout.take().ok_or("it is piped")?).lines();
        let url = output.next().ok_or("the server has ended")??;
        Ok(Self { url, child, output: output.into() })
    }

    /// The bytes that a long link has carried to its server, and back.
    pub(crate) fn carried(&self) -> Result<[u64; 2], Failed> {
        let mut output = self.output.lock();
        writeln!(self.child.stdin.as_ref().ok_or("it is piped")?)?;
        Ok(serde_json::from_str(&output.next().ok_or("the server has ended")??)?)
    }
}
