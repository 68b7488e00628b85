//! `autorecovery run --http`. AutoRecovery runs in this process, because only its own process has its metrics.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::OptionFuture;
use georepl::storage::autorecovery::{AutoRecovery, Options};
use georepl::storage::net::is_loopback_ip;
use georepl::storage::{ClientConfig, LedgerClient};
use georepl::{Absent, Region};

use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, Reference};
use crate::control::{Exit, Failure, Owner, become_owner, say};
use crate::http::{Role, Server, Settings, Tls, Tokens, install_recorder};

const TOKEN_FLAG: &str = "--http-token";

/// The flags of the HTTP server.
pub(super) struct Http {
    pub(super) address: SocketAddr,
    pub(super) token: Option<Reference>,
    /// The certificate, and the text of `--http-key`.
    pub(super) identity: Option<(Reference, String)>,
    pub(super) allow_plaintext: bool,
}

pub(super) async fn run(
    location: &Location,
    options: Options,
    Http { address, token, identity, allow_plaintext }: Http,
    mut interrupt: Interrupt,
) -> Result<Health, Failure> {
    // Not parsed by clap, whose error would repeat a key that was pasted by mistake.
    let invalid = |why| georepl::Error::invalid(format!("--http-key: {why}"));
    let tls =
        identity.map(|(cert, key)| Tls::new(cert, key.parse().map_err(invalid)?)).transpose()?;
    let settings = Settings { tokens: tokens(address, token)?, tls, ..Settings::default() };
    settings.check_plaintext(address, allow_plaintext).map_err(|why| {
        let remedy = "pass --http-cert and --http-key, or --allow-plaintext on a trusted network";
        Failure::new(Exit::Usage, format!("--http: {why}; {remedy}"))
    })?;
    install_recorder();
    // The server starts first, so that it answers health checks while the storage connects.
    let mut server = Server::bind_as(Role::AutoRecovery, address, settings).await?;
    say(format_args!("listening for HTTP on {}", server.address()));
    let (client, owner) = tokio::select! {
        opened = Box::pin(open(location)) => opened?,
        () = interrupt.wait() => return Ok(Health::Healthy),
    };
    let recovery = AutoRecovery::new(client, options);
    server.attach_recovery(recovery.clone());
    say(format_args!("running AutoRecovery on {location}; press Ctrl-C to stop"));
    let mut failure = None;
    let stop = async {
        let misplaced = OptionFuture::from(owner.as_ref().map(|owner| owner.misplaced()));
        tokio::select! {
            () = interrupt.wait() => {}
            Some(misplaced) = misplaced => failure = Some(misplaced),
        }
        server.drain();
    };
    Box::pin(recovery.run(stop)).await;
    if let Some(owner) = owner {
        owner.close().await?;
    }
    failure.map_or(Ok(Health::Healthy), Err)
}

fn tokens(address: SocketAddr, token: Option<Reference>) -> Result<Tokens, Failure> {
    let loopback = is_loopback_ip(address.ip());
    let tokens = match token {
        Some(token) => Tokens::of_flag(TOKEN_FLAG, Some(&token.fetch("token")?), loopback),
        None if loopback => Tokens::of_flag(TOKEN_FLAG, None, loopback),
        None => Err("an address beyond loopback needs a token, as file:PATH or env:NAME".into()),
    };
    tokens.map_err(|why| Failure::new(Exit::Usage, format!("{TOKEN_FLAG}: {why}")))
}

/// A cluster's ledgers need no region. A directory is owned by this process.
async fn open(location: &Location) -> Result<(LedgerClient, Option<Arc<Owner>>), Failure> {
    if let Location::Cluster(cluster) = location {
        return Ok((cluster.connect().await?.client(ClientConfig::default()), None));
    }
    let builder = Region::builder().absent(Absent::Refuse).auto_recovery(None);
    let owner = become_owner(location, builder).await?;
    Ok((owner.region()?.client().clone(), Some(owner)))
}
