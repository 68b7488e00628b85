//! The arguments of `serve --listen`.

use std::net::SocketAddr;

use clap::Args;
use georepl::Error;
use georepl::peer::{ListenerConfig, PeerTls};

use crate::config::Reference;

pub(super) const HELP: &str = "\
Examples:
  georepl serve --region data/west
  georepl serve --region data/east --listen 127.0.0.1:7650 --allow-plaintext --allow 'west=*'
  georepl serve --region data/east --listen 0.0.0.0:7650 --allow 'west=orders,shop/eu/*' \\
      --ca file:ca.pem --cert file:east.pem --key file:east.key

Peers replicate to georepl[+tls]://HOST:PORT[,HOST:PORT...][?OPTION&OPTION...][#REGION]. A SECRET is
file:PATH or env:NAME; a file is read again for each connection.
  ca=SECRET                CA certificates (PEM) for verifying the listener
  cert=SECRET, key=SECRET  client certificate and key (PEM), issued to DNS:SOURCE_REGION
  server-name=NAME         name to expect in the listener's certificate [default: the host]
  allow-plaintext=true     allow georepl:// to a host other than loopback
  compression=lz4          compress entries
  timeout=SECONDS          connect timeout [default: 5]
  keepalive=SECONDS        close a connection after this much silence [default: 15]
  connections=N            connections per host [default: 1]";

#[derive(Args)]
#[command(next_help_heading = "Peers")]
pub(crate) struct ListenArgs {
    /// Accept replication from other georepl processes on this address, such as 127.0.0.1:7650
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// CA certificates (PEM) for verifying peers. Enables mutual TLS
    #[arg(long, value_name = "SECRET", requires_all = ["listen", "cert", "key"])]
    ca: Option<String>,
    /// This listener's certificate (PEM)
    #[arg(long, value_name = "SECRET", requires = "ca")]
    cert: Option<String>,
    /// Its private key (PEM)
    #[arg(long, value_name = "SECRET", requires = "ca")]
    key: Option<String>,
    /// Let a peer write the topics that match these patterns; * is a wildcard. Repeatable. Required
    /// except with TLS on loopback [default: every peer, every topic]
    #[arg(long, value_name = "PEER=TOPIC,...", requires = "listen", value_parser = grant)]
    allow: Vec<(String, Vec<String>)>,
    /// Listen without TLS. Anyone who can connect, also another local user, can then claim any peer's name
    #[arg(long, requires = "listen", conflicts_with = "ca")]
    allow_plaintext: bool,
}

impl ListenArgs {
    /// The validated settings, or `None` without `--listen`.
    pub(crate) fn config(&self) -> Result<Option<ListenerConfig>, Error> {
        let Some(address) = self.listen else { return Ok(None) };
        let mut config = ListenerConfig::new(address);
        // Not parsed by clap, whose error would repeat a key that was pasted by mistake.
        let secret = |name, text: &str| {
            let invalid = |why| Error::invalid(format!("--{name}: {why}"));
            text.parse::<Reference>().map_err(invalid)?.rotating(name)
        };
        if let (Some(ca), Some(cert), Some(key)) = (&self.ca, &self.cert, &self.key) {
            let (ca, cert) = (secret("ca", ca)?, secret("cert", cert)?);
            config.tls = Some(PeerTls::new(ca, cert, secret("key", key)?));
        }
        for (peer, topics) in &self.allow {
            config.access = Some(config.access.unwrap_or_default().allow(peer, topics));
        }
        config.allow_plaintext = self.allow_plaintext;
        config
            .validate()
            .map_err(|error| Error::invalid(format!("{error}; see georepl serve --help")))?;
        Ok(Some(config))
    }
}

fn grant(text: &str) -> Result<(String, Vec<String>), &'static str> {
    let (peer, topics) = text.split_once('=').unwrap_or_default();
    let topics: Vec<_> = topics.split(',').map(|topic| topic.trim().to_owned()).collect();
    if peer.is_empty() || topics.iter().any(String::is_empty) {
        return Err("expected a peer and topic patterns, such as west=orders,payments or 'west=*'");
    }
    Ok((peer.to_owned(), topics))
}
