//! `georepl run`: serves a region as a configuration file describes it.

mod arrivals;
mod division;
mod host;
mod logging;
mod recovery;
mod resources;
mod rules;
mod service;
mod settings;
mod stalls;

use std::path::Path;

use georepl::Error;
use georepl::manager::Pattern;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use self::host::ReloadRequest;
use self::logging::Log;
use self::service::Service;
use self::settings::Settings;
use crate::config::full_pattern;
use crate::control::{Failure, become_owner, say};
use crate::http::{Server, install_recorder};

/// Validates the file and its secrets, warns of doubtful patterns, and returns a summary.
pub(crate) fn check(path: &Path) -> Result<String, Error> {
    let config = Settings::load(path)?.config;
    for (number, rule) in (1..).zip(&config.rules) {
        for glob in rule.patterns.0.iter().chain(&rule.except.0) {
            if let Some(mistake) = Pattern::new(&full_pattern(glob))?.likely_mistake() {
                say(format_args!(
                    "warning: rule[{number}]: {glob:?} may match no topic; {mistake}"
                ));
            }
        }
    }
    let count = |count, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let (remotes, rules) =
        (count(config.remotes.len(), "remote"), count(config.rules.len(), "rule"));
    Ok(format!("{} is valid: region {}, {remotes}, {rules}", path.display(), config.region.0))
}

/// Runs until `shutdown` completes.
pub(crate) async fn run(path: &Path, shutdown: impl Future<Output = ()>) -> Result<(), Failure> {
    // Without a handler, SIGHUP would end the process.
    let mut hangup = signal(SignalKind::hangup()).map_err(Failure::failed)?;
    let settings = Settings::load(path)?;
    let log = Log::start(settings.config.log.format, logging::filter(&settings.config)?);
    let http = serve_http(&settings).await?;
    let mut shutdown = std::pin::pin!(shutdown);
    let owner = tokio::select! {
        owner = Box::pin(become_owner(settings.region(), settings.builder())) => owner?,
        () = &mut shutdown => return Ok(()),
    };
    let (reloads, requests) = mpsc::channel(1);
    let mut service = Service::new(settings, log, owner.clone(), http, reloads);
    let failure = tokio::select! {
        error = Box::pin(serve(&mut service, path, &mut hangup, requests)) => Some(error.into()),
        misplaced = owner.misplaced() => Some(misplaced),
        () = &mut shutdown => None,
    };
    let deadline = service.settings.shutdown_timeout();
    let Ok(stopped) = tokio::time::timeout(deadline, Box::pin(service.stop())).await else {
        tracing::error!(
            "the region did not close within shutdown_timeout ({}); the next start recovers it",
            humantime::format_duration(deadline)
        );
        // Dropping the region or the runtime could wait for the same storage.
        std::process::exit(1);
    };
    failure.map_or(stopped, Err)
}

/// The server starts first, so that it answers health checks while the region opens.
async fn serve_http(settings: &Settings) -> Result<Option<Server>, Error> {
    let Some((address, settings)) = &settings.http else { return Ok(None) };
    install_recorder();
    let server = Server::bind(*address, settings.clone()).await?;
    tracing::info!(address = %server.address(), "listening for HTTP");
    if !address.ip().is_loopback() {
        tracing::warn!("HTTP is not encrypted; use a TLS proxy or a trusted network");
    }
    Ok(Some(server))
}

/// Starts the service, and reloads it on request. Returns only if the start fails.
async fn serve(
    service: &mut Service,
    path: &Path,
    hangup: &mut Signal,
    mut requests: mpsc::Receiver<ReloadRequest>,
) -> Error {
    if let Err(error) = service.start().await {
        return error;
    }
    loop {
        let request = tokio::select! {
            _ = hangup.recv() => None,
            request = requests.recv() => request,
        };
        let result = service.reload(path).await;
        if let Some(request) = request {
            // The client may have left.
            let _ = request.send(result);
        }
    }
}

#[cfg(test)]
mod tests;
