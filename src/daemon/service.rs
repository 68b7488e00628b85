//! Starts, reconfigures and stops the parts of the daemon.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use georepl::Error;
use georepl::manager::{Applied, Manager, Snapshot, State};
use georepl::peer::PeerListener;
use georepl::replicator::metrics::Metrics;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::credentials::CredentialsInUse;
use super::division::Division;
use super::host::{DaemonHost, ReloadRequest};
use super::logging::{self, Log};
use super::recovery::Recovery;
use super::rules::Remotes;
use super::settings::{Settings, SettingsFile};
use super::{check, stalls};
use crate::config::Location;
use crate::control::{Failure, Owner, Reloader};
use crate::http::{Host, Server};

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A daemon whose region is open.
pub(super) struct Service {
    pub(super) settings: Settings,
    pub(super) owner: Arc<Owner>,
    log: Log,
    host: Arc<DaemonHost>,
    http: Option<Server>,
    listener: Option<PeerListener>,
    remotes: Remotes,
    recovery: Recovery,
    credentials: CredentialsInUse,
    tasks: JoinSet<()>,
}

impl Service {
    pub(super) fn new(
        settings: Settings,
        log: Log,
        owner: Arc<Owner>,
        http: Option<Server>,
        reloads: mpsc::Sender<ReloadRequest>,
    ) -> Self {
        let admin = owner.admin().clone();
        let division =
            owner.region().ok().filter(|_| matches!(settings.region(), Location::Cluster(_)));
        let division = division.map(|region| {
            let bound = http.as_ref().map(Server::address).filter(|it| !it.ip().is_unspecified());
            let advertised = settings.config.http.as_ref().and_then(|it| it.advertise.clone());
            let has_tls = settings.http.as_ref().is_some_and(|it| it.1.tls.is_some());
            let scheme = if has_tls { "https" } else { "http" };
            let url = advertised.or_else(|| Some(format!("{scheme}://{}", bound?)));
            Arc::new(Division::new(admin.manager().clone(), region.clone(), url))
        });
        let (reload_error, resources, arrivals, standbys, last_refusal) = Default::default();
        let host = Arc::new(DaemonHost {
            admin,
            division,
            reloads,
            reload_error,
            resources,
            arrivals,
            standbys,
            last_refusal,
        });
        let mut credentials = CredentialsInUse::default();
        credentials.add(&settings.credentials);
        let (listener, remotes, recovery, tasks) = Default::default();
        Self { settings, owner, log, host, http, listener, remotes, recovery, credentials, tasks }
    }

    pub(super) fn reloader(&self, path: &Path) -> Reloader {
        let (host, own) =
            (self.host.clone(), std::path::absolute(path).unwrap_or_else(|_| path.into()));
        Box::new(move |meant| {
            let (host, own) = (host.clone(), own.clone());
            Box::pin(async move {
                if meant.is_some_and(|it| it.canonicalize().ok() != own.canonicalize().ok()) {
                    let own = own.display();
                    return Err(Error::invalid(format!(
                        "the daemon reads {own}; change that file, and reload it"
                    )));
                }
                host.reload().await
            })
        })
    }

    fn manager(&self) -> &Manager {
        self.host.admin.manager()
    }

    /// Call [`stop`](Self::stop) afterwards, also if this fails or is cancelled.
    pub(super) async fn start(&mut self) -> Result<(), Error> {
        let config = &self.settings.config;
        let rules = self.remotes.rules(config, &self.owner).await?;
        if let Some(listener) = self.settings.listener.clone() {
            let region = self.host.admin.try_region()?;
            let listener = georepl::peer::listen(region.clone(), listener).await?;
            tracing::info!(address = %listener.local_addr(), "listening for peers");
            self.host.last_refusal.get_or_init(|| listener.last_refusal());
            self.listener = Some(listener);
        }
        if let Some(division) = &self.host.division {
            self.tasks.spawn(division.clone().run());
            self.tasks.spawn(self.host.admin.clone().serve_requests());
        }
        let host = self.host.clone();
        let scope = georepl::__private::scope(host.admin().manager());
        self.tasks.spawn(stalls::log(move || host.samples(), scope));
        self.set_limits(&self.settings);
        self.tasks.spawn(self.host.resources.clone().run());
        self.manager().apply(rules).await?;
        self.set_retention().await;
        if let Some(region) = self.manager().source_region().cloned() {
            let division = self.host.division.clone();
            let accepts = move |topic: &str| division.as_ref().is_none_or(|it| it.contains(topic));
            self.tasks.spawn(async move { match region.enforce_retention(accepts).await {} });
        }
        self.recovery.apply(config, self.host.admin.manager().source_region()).await;
        // One remote's certificate must not keep the others from starting, and a restart must not clear the alert.
        let refusal = check::warnings(&self.settings).err();
        if let Some(error) = &refusal {
            tracing::error!("starting although run --check fails: {error}");
        }
        let warn = |error| format!("The daemon has started although run --check fails: {error}");
        self.note_reload(refusal.map(warn));
        if let Some(http) = &mut self.http {
            http.attach(self.host.clone());
        }
        let (remotes, rules) = (config.remotes.len(), config.rules.len());
        tracing::info!(region = &**self.manager().name(), remotes, rules, "running");
        Ok(())
    }

    /// Reads the file again. After an error the running configuration stays in force.
    pub(super) async fn reload(&mut self, file: SettingsFile<'_>) -> Result<(), Error> {
        let result = self.replace_settings(file).await;
        match &result {
            Ok(Applied { started, stopped, restarted, .. }) => {
                tracing::info!(started, stopped, restarted, "reloaded the configuration");
            }
            Err(error) => tracing::error!("the reload failed, and changed nothing: {error}"),
        }
        let result = result.map(drop);
        let warn = |error| format!("The last reload failed, and changed nothing: {error}");
        self.note_reload(result.as_ref().err().map(warn));
        self.remotes.close_unused(Some(&self.settings.config)).await;
        result
    }

    async fn replace_settings(&mut self, file: SettingsFile<'_>) -> Result<Applied, Error> {
        let (settings, warnings) = check::load_checked(file)?;
        settings.check_reload_of(&self.settings)?;
        let rules = self.remotes.rules(&settings.config, &self.owner).await?;
        self.manager().check(&rules)?;
        self.configure(&settings)?;
        // The manager checks the rules again, and a replication may have changed its answer.
        let applied = match self.manager().apply(rules).await {
            Ok(applied) => applied,
            Err(refusal) => return self.configure(&self.settings).and(Err(refusal)),
        };
        self.credentials.refresh();
        self.credentials.add(&settings.credentials);
        self.settings = settings;
        self.recovery.apply(&self.settings.config, self.host.admin.manager().source_region()).await;
        self.set_retention().await;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(applied)
    }

    /// Sets the listeners, the log and the limits. After an error it has changed none of them.
    fn configure(&self, settings: &Settings) -> Result<(), Error> {
        let filter = logging::filter(&settings.config)?;
        if let (Some(listener), Some(config)) = (&self.listener, &settings.listener) {
            let reloaded = listener.reload(config.clone());
            reloaded.map_err(|error| settings.config.error("listener", error))?;
        }
        self.log.set_filter(filter);
        if let (Some(http), Some((_, changed))) = (&self.http, &settings.http) {
            http.configure(changed.clone());
        }
        self.set_limits(settings);
        Ok(())
    }

    /// It follows the rules, which keep a topic's entries until it has their cursors.
    async fn set_retention(&self) {
        let rules = self.settings.retention.clone();
        if let Some(region) = self.manager().source_region() {
            tokio::spawn(super::retention::warn_of_unmatched(region.clone(), rules.clone()));
        }
        match (&self.host.division, self.manager().source_region()) {
            (Some(division), _) => division.set_retention(rules),
            (None, Some(region)) => region.set_default_retention(rules).await,
            (None, None) => {}
        }
    }

    fn set_limits(&self, settings: &Settings) {
        let topics = settings.config.limits.metric_topics.unwrap_or(Metrics::DEFAULT_TOPIC_LIMIT);
        self.manager().metrics().set_topic_limit(topics);
        self.host.arrivals.set_topic_limit(topics);
        self.host.resources.configure(&settings.config);
        self.manager().set_memory_budget(settings.memory_bytes());
    }

    fn note_reload(&self, warning: Option<String>) {
        metrics::gauge!("georepl_config_last_reload_successful").set(u8::from(warning.is_none()));
        *self.host.reload_error.lock() = warning;
    }

    /// Stops the writers, drains the replications, and closes the region. Each wait for a client or
    /// a remote gets a part of the shutdown timeout, so that the region closes in time.
    pub(super) async fn stop(mut self) -> Result<(), Failure> {
        let quarter = self.settings.shutdown_timeout() / 4;
        self.tasks.shutdown().await;
        self.http.iter().for_each(Server::drain);
        let (manager, listener) = (self.manager().clone(), self.listener.take());
        let drain = async {
            if let Some(listener) = listener {
                listener.close().await;
            }
            let is_sending = |it: &Snapshot| {
                matches!(it.state, State::Replicating | State::Starting | State::Idle)
                    && it.backlog > 0
            };
            while manager.snapshot().iter().any(is_sending) {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        let _ = tokio::join!(timeout(quarter, drain), self.recovery.stop());
        let backlog: u64 = manager.snapshot().iter().map(|it| it.backlog).sum();
        let requests = async {
            if let Some(http) = self.http.take() {
                http.close(quarter).await;
            }
        };
        let replications = manager.replications();
        tokio::join!(manager.shutdown_within(quarter), requests);
        self.remotes.close_unused(None).await;
        let closed = self.owner.close().await;
        if let Some(division) = &self.host.division
            && let Err(error) = division.leave().await
        {
            tracing::warn!("the other daemons take over when the session expires: {error}");
        }
        closed?;
        if let Some(lost) = replications.iter().find(|it| it.has_evicted_entries()) {
            return Err(Failure::failed(format!(
                "stopped with entries of {} that the source has deleted; the next start reports a gap",
                lost.topic()
            )));
        }
        tracing::info!(backlog, "stopped");
        Ok(())
    }
}
