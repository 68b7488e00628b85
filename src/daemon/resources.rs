//! Watches what runs out with time: the space on the daemon's disks, and its certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytesize::ByteSize;
use metrics::gauge;
use parking_lot::Mutex;

use super::certificates::{self, Configured, EXPIRY_WARNING};
use crate::config::file::Config;
use crate::config::{Location, Reference, Remote};

const INTERVAL: Duration = Duration::from_secs(5);
/// The threshold of the shipped alert.
const FREE_PERCENT_MIN: u64 = 10;

#[derive(Default)]
pub(super) struct Resources {
    watched: Mutex<Arc<Watched>>,
    /// By the certificate or the directory that they are about.
    warnings: Mutex<BTreeMap<String, String>>,
}

#[derive(Default)]
struct Watched {
    directories: Vec<PathBuf>,
    /// By configuration key, such as `listener.cert` or `remote.east.ca`.
    certificates: BTreeMap<String, Certificate>,
}

#[derive(Clone)]
enum Certificate {
    /// Each connection reads it again, with its key. A listener keeps the old pair until both fit.
    Rotating(Configured),
    /// The clients of ZooKeeper and the bookies keep the one that they started with.
    Loaded(Result<SystemTime, String>),
}

impl Resources {
    pub(super) fn configure(&self, config: &Config) {
        let (old, mut new) = (self.watched.lock().clone(), Watched::default());
        for configured in certificates::configured(config) {
            let key = configured.key.clone();
            let loaded = || Certificate::Loaded(expiry(&configured));
            let certificate = match configured.is_rotating {
                true => Certificate::Rotating(configured.clone()),
                false => old.certificates.get(&key).cloned().unwrap_or_else(loaded),
            };
            new.certificates.insert(key, certificate);
        }
        for (_, address) in config.addresses() {
            if let Remote::Region(Location::Directory(directory)) = address {
                new.directories.push(directory);
            }
        }
        *self.watched.lock() = Arc::new(new);
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.warnings.lock().values().cloned().collect()
    }

    pub(super) async fn run(self: Arc<Self>) {
        let mut exported = BTreeSet::new();
        loop {
            let watched = self.watched.lock().clone();
            let Ok(findings) = tokio::task::spawn_blocking(move || watched.check()).await else {
                return;
            };
            // A recorder keeps every series, and no alert compares true with NaN.
            for (name, label, subject) in std::mem::take(&mut exported) {
                if !findings.iter().any(|it| it.subject == subject && !it.gauges.is_empty()) {
                    gauge!(name, label => subject).set(f64::NAN);
                }
            }
            let mut warnings = BTreeMap::new();
            for Finding { label, subject, gauges, warning } in findings {
                for (name, value) in gauges {
                    gauge!(name, label => subject.clone()).set(value);
                    exported.insert((name, label, subject.clone()));
                }
                let has_warned = self.warnings.lock().contains_key(&subject);
                let Some(warning) = warning else {
                    if has_warned {
                        let what = if label == "path" { "disk of" } else { "certificate" };
                        tracing::info!("The warning about the {what} {subject} has ended");
                    }
                    continue;
                };
                if !has_warned {
                    tracing::warn!("{warning}");
                }
                warnings.insert(subject, warning);
            }
            *self.warnings.lock() = warnings;
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

struct Finding {
    label: &'static str,
    subject: String,
    gauges: Vec<(&'static str, f64)>,
    warning: Option<String>,
}

impl Watched {
    fn check(&self) -> Vec<Finding> {
        let mut devices = BTreeSet::new();
        let paths = self.directories.iter().rev().flat_map(|it| places_in(it));
        // A file may have been deleted since it was listed, but the directory itself must be there.
        let is_needed = |path: &PathBuf| self.directories.contains(path) || path.is_symlink();
        let disks = paths.filter(|path| {
            fs::metadata(path).map_or_else(|_| is_needed(path), |it| devices.insert(it.dev()))
        });
        let disks = disks.filter_map(|path| check_disk(&path));
        disks.chain(self.certificates.iter().map(|(key, it)| check_certificate(key, it))).collect()
    }
}

/// A region's directory, and whatever in it may be a link to another disk or a mount point.
fn places_in(directory: &Path) -> Vec<PathBuf> {
    let children = |path: &Path| {
        BTreeSet::from_iter(fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path()))
    };
    let first = children(directory);
    let second = Vec::from_iter(first.iter().flat_map(|child| children(child)));
    [directory.to_owned()].into_iter().chain(first).chain(second).collect()
}

/// `None` for a file system without a size, such as ramfs.
fn check_disk(path: &Path) -> Option<Finding> {
    let subject = path.display().to_string();
    let space = match rustix::fs::statvfs(path) {
        Ok(space) => Some(space).filter(|space| space.f_blocks > 0)?,
        Err(error) => {
            let warning = Some(format!("The free space of {subject} is unknown: {error}"));
            return Some(Finding { label: "path", subject, gauges: Vec::new(), warning });
        }
    };
    let [free, size] = [space.f_bavail, space.f_blocks].map(|it| it.saturating_mul(space.f_frsize));
    let warning = (free < size / 100 * FREE_PERCENT_MIN).then(|| {
        let (free, size) = (ByteSize(free), ByteSize(size));
        format!("The disk of {subject} has {free} free of {size}; add space, or set a retention")
    });
    let gauges =
        vec![("georepl_disk_free_bytes", free as f64), ("georepl_disk_size_bytes", size as f64)];
    Some(Finding { label: "path", subject, gauges, warning })
}

fn expiry(certificate: &Configured) -> Result<SystemTime, String> {
    certificate.expiry(&certificate.read()?)
}

fn check_certificate(key: &str, certificate: &Certificate) -> Finding {
    const RESTART: &str = "replace it and restart georepl";
    let remedy = |it: &Reference| {
        if matches!(it, Reference::File(..)) { "replace the file" } else { RESTART }
    };
    let (expiry, remedy) = match certificate {
        Certificate::Rotating(configured) => (expiry(configured), remedy(&configured.reference)),
        Certificate::Loaded(expiry) => (expiry.clone(), RESTART),
    };
    let now = SystemTime::now();
    let warning = match &expiry {
        Ok(time) if *time > now + EXPIRY_WARNING => None,
        Ok(time) => {
            let (verb, time) =
                (if *time > now { "expires" } else { "expired" }, humantime::format_rfc3339(*time));
            Some(format!("The certificate {key} {verb} at {time}; {remedy}"))
        }
        Err(error) => Some(format!("The expiry of the certificate {key} is unknown: {error}")),
    };
    let seconds =
        expiry.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    let gauges = vec![("georepl_certificate_expiry_timestamp_seconds", seconds.as_secs_f64())];
    Finding { label: "certificate", subject: key.to_owned(), gauges, warning }
}
