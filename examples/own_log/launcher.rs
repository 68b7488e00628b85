//! Creates the certificates, runs the two brokers, and counts their messages with the log's own reader.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::Error;
use super::node::{self, SETTINGS, Settings};
use super::store::Store;

pub(crate) const NAMES: [&str; 2] = ["west", "east"];

/// A broker's process. It stops by itself when this is dropped.
pub(crate) struct Process {
    pub(crate) child: Child,
    output: BufReader<ChildStdout>,
    pub(crate) address: String,
}

/// `command` starts this program again.
pub(crate) fn run(
    directory: &Path,
    topics: u64,
    messages: u64,
    command: &dyn Fn() -> Command,
) -> Result<(), Error> {
    write_certificates(directory)?;
    let [west, east] = settings(directory, topics, messages);
    let (mut west, mut east) =
        (Process::start(&west, command())?, Process::start(&east, command())?);
    println!("west listens on {}, and east on {}", west.address, east.address);
    west.tell(&east.address)?;
    east.tell(&west.address)?;
    std::thread::scope(|scope| {
        scope.spawn(|| west.wait_until_replicated());
        east.wait_until_replicated();
    });
    let stopped = [west.stop(), east.stop()];
    stopped.into_iter().collect::<Result<(), _>>()?;
    let count = count(directory)?;
    println!("each broker has all {count} messages of the other, once and in order");
    Ok(())
}

pub(crate) fn settings(directory: &Path, topics: u64, messages: u64) -> [Settings; 2] {
    let [west, east] = NAMES;
    [(west, east), (east, west)].map(|(name, peer)| Settings {
        directory: directory.into(),
        name: name.into(),
        peer: peer.into(),
        topics,
        messages,
    })
}

/// A certificate names its cluster, which the listener checks, and its host, which the client checks.
pub(crate) fn write_certificates(directory: &Path) -> Result<(), Error> {
    fs::create_dir_all(directory)?;
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "example CA");
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    fs::write(directory.join("ca.pem"), authority.pem())?;
    for name in NAMES {
        let (key, params) =
            (KeyPair::generate()?, CertificateParams::new([name.into(), "127.0.0.1".into()])?);
        fs::write(
            directory.join(format!("{name}.pem")),
            params.signed_by(&key, &authority)?.pem(),
        )?;
        fs::write(directory.join(format!("{name}.key")), key.serialize_pem())?;
    }
    Ok(())
}

/// Fails unless each broker has exactly the other's messages. Returns how many that are for the one that has fewer.
pub(crate) fn count(directory: &Path) -> Result<u64, Error> {
    let [west, east] = NAMES.map(|name| Store::open(&directory.join(name)));
    let (west, east, mut totals) = (west?, east?, [0, 0]);
    for (total, (name, from, to)) in
        totals.iter_mut().zip([("west", &west, &east), ("east", &east, &west)])
    {
        for topic in from.names() {
            let own = node::numbers(&*from.get(&topic)?, None)?;
            let copies = node::numbers(&*to.get(&topic)?, Some(name))?;
            // Retention may have deleted more on either side.
            let first = own.first().max(copies.first());
            let retained = |numbers: &[u64]| {
                Vec::from_iter(numbers.iter().copied().skip_while(|number| Some(number) < first))
            };
            if retained(&own) != retained(&copies) {
                return Err(format!(
                    "{topic} has {} messages of {name}, but {} copies",
                    own.len(),
                    copies.len()
                )
                .into());
            }
            *total += copies.len() as u64;
        }
    }
    Ok(totals[0].min(totals[1]))
}

impl Process {
    pub(crate) fn start(settings: &Settings, mut command: Command) -> Result<Self, Error> {
        command.env(SETTINGS, serde_json::to_string(settings)?);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        let mut process = Self { child, output, address: String::new() };
        process.address = process.wait_for(" listens on ")?;
        Ok(process)
    }

    /// Sends a line: the peer's address, or `delete TOPIC`.
    pub(crate) fn tell(&mut self, line: &str) -> Result<(), Error> {
        Ok(writeln!(self.child.stdin.as_mut().expect("the input is piped"), "{line}")?)
    }

    /// Waits for a line with this text, and returns the rest of that line.
    pub(crate) fn wait_for(&mut self, text: &str) -> Result<String, Error> {
        for line in (&mut self.output).lines() {
            if let Some((_, rest)) = line?.split_once(text) {
                return Ok(rest.to_owned());
            }
        }
        Err("a broker has stopped; run the example again to continue".into())
    }

    /// If the broker has stopped, its peer would wait for ever, so this ends the whole example.
    fn wait_until_replicated(&mut self) {
        if let Err(error) = self.wait_for(" has replicated everything") {
            eprintln!("{error}");
            std::process::exit(1);
        }
    }

    pub(crate) fn stop(mut self) -> Result<(), Error> {
        // `wait` closes the input.
        match self.child.wait()? {
            status if status.success() => Ok(()),
            status => Err(format!("a broker has ended with {status}").into()),
        }
    }
}
