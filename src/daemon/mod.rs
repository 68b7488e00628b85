//! `georepl run`: serves a region as a configuration file describes it.

mod arrivals;
mod certificates;
mod check;
mod credentials;
mod division;
mod host;
mod logging;
mod recovery;
mod resources;
mod retention;
mod rules;
mod service;
mod settings;
mod stalls;
mod standbys;
mod watch;
#[cfg(target_os = "linux")]
mod writer;

use futures::future::OptionFuture;
use georepl::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

pub(crate) use self::check::check;
use self::host::ReloadRequest;
use self::logging::Log;
use self::service::Service;
use self::settings::Settings;
pub(crate) use self::settings::SettingsFile;
use self::watch::Watch;
use crate::config::daemon_directory;
use crate::control::{Failure, become_owner};
use crate::http::{Server, install_recorder};

/// Runs until `shutdown` completes.
pub(crate) async fn run(
    file: SettingsFile<'_>,
    is_watched: bool,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    // Without a handler, SIGHUP would end the process.
    let mut hangup = signal(SignalKind::hangup()).map_err(Failure::failed)?;
    let watch = is_watched.then(|| Watch::new(file.path));
    let settings = Settings::load(file)?;
    let log = Log::start(settings.config.log.format, logging::filter(&settings.config)?);
    let http = serve_http(&settings).await?;
    let mut shutdown = std::pin::pin!(shutdown);
    let owner = tokio::select! {
        owner = Box::pin(become_owner(settings.region(), settings.builder())) => owner?,
        () = &mut shutdown => return Ok(()),
    };
    let (reloads, requests) = mpsc::channel(1);
    let mut service = Service::new(settings, log, owner.clone(), http, reloads);
    if let Err(failure) =
        owner.serve_reloads(service.reloader(file.path), &daemon_directory(file.path))
    {
        tracing::warn!("georepl reload cannot reach this process, so use SIGHUP: {failure}");
    }
    let failure = tokio::select! {
        error = Box::pin(serve(&mut service, file, &mut hangup, watch, requests)) => Some(error.into()),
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
    Ok(Some(server))
}

/// Starts the service, and reloads it on request. Returns only if the start fails.
async fn serve(
    service: &mut Service,
    file: SettingsFile<'_>,
    hangup: &mut Signal,
    mut watch: Option<Watch>,
    mut requests: mpsc::Receiver<ReloadRequest>,
) -> Error {
    if let Err(error) = service.start().await {
        return error;
    }
    loop {
        let request = tokio::select! {
            _ = hangup.recv() => None,
            request = requests.recv() => request,
            Some(files) = OptionFuture::from(watch.as_mut().map(Watch::changed)) => {
                tracing::info!(?files, "watched files have changed");
                None
            }
        };
        let result = service.reload(file).await;
        if let Some(request) = request {
            // The client may have left.
            let _ = request.send(result);
        }
    }
}

#[cfg(test)]
mod tests;
