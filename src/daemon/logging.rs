//! The daemon's log, on standard error.

use std::io::stderr;

use georepl::Error;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::config::file::{Config, LogFormat};
use crate::log_repeats::Repeats;

/// The other modules log every topic, ledger and session at `info`.
const DEFAULT_LEVEL: &str = "warn,georepl::daemon=info,georepl::log_repeats=info,\
    georepl_replicator::peer=info,georepl_storage::autorecovery=info";
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

pub(super) struct Log(reload::Handle<EnvFilter, Registry>);

impl Log {
    pub(super) fn start(format: LogFormat, filter: EnvFilter) -> Self {
        let (filter, handle) = reload::Layer::new(filter);
        // Reporting a failed write would panic, because it also goes to standard error.
        let (registry, layer) =
            (Registry::default().with(filter).with(Repeats::start()), fmt::layer());
        let layer = layer.log_internal_errors(false).with_writer(stderr);
        match format {
            LogFormat::Text => registry.with(layer).init(),
            LogFormat::Json => registry.with(layer.json().flatten_event(true)).init(),
        }
        crate::control::say_in_log();
        Self(handle)
    }

    pub(super) fn set_filter(&self, filter: EnvFilter) {
        // It fails only if the subscriber was dropped, and this one is global.
        let _ = self.0.reload(filter);
    }
}

/// `RUST_LOG` overrides the file.
pub(super) fn filter(config: &Config) -> Result<EnvFilter, Error> {
    let level = config.log.level.as_deref().unwrap_or(DEFAULT_LEVEL);
    // A misspelt level would be taken for a module's name, and turn the log off.
    let has_level = |it: &str| it.contains('=') || LEVELS.contains(&&*it.trim().to_lowercase());
    let configured = EnvFilter::try_new(level).ok().filter(|_| level.split(',').all(has_level));
    let configured = configured.ok_or_else(|| {
        let levels = LEVELS.join(", ");
        config.error(
            "log.level",
            format!("expected {levels}, or a filter such as \"warn,georepl=debug\""),
        )
    })?;
    let from_environment = std::env::var("RUST_LOG").ok().filter(|it| !it.is_empty());
    Ok(from_environment.and_then(|it| EnvFilter::try_new(it).ok()).unwrap_or(configured))
}
