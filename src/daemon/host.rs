//! The daemon as the HTTP server sees it.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use georepl::__private::{group, standbys, unowned};
use georepl::{Admin, Error, TopicHeld};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use super::arrivals::ArrivalGauges;
use super::division::{Division, OTHER_RETENTION};
use super::resources::Resources;
use super::standbys::StandbyGauges;
use crate::http::{Host, Sample};

/// A refused peer tries again well within this time.
const REFUSAL_WARNING_TIME: Duration = Duration::from_secs(300);

/// Receives the result of a reload.
pub(super) type ReloadRequest = oneshot::Sender<Result<(), Error>>;

pub(super) struct DaemonHost {
    pub(super) admin: Admin,
    /// Set for a region on BookKeeper.
    pub(super) division: Option<Arc<Division>>,
    pub(super) reloads: mpsc::Sender<ReloadRequest>,
    /// The status page's warning about the last reload, or about the start before any.
    pub(super) reload_error: Mutex<Option<String>>,
    pub(super) resources: Arc<Resources>,
    pub(super) arrivals: ArrivalGauges,
    pub(super) standbys: StandbyGauges,
    /// Set if the daemon has a peer listener.
    pub(super) last_refusal: OnceLock<watch::Receiver<Option<(Instant, String)>>>,
}

#[async_trait]
impl Host for DaemonHost {
    fn admin(&self) -> &Admin {
        &self.admin
    }

    fn samples(&self) -> Vec<Sample> {
        let manager = self.admin.manager();
        manager.snapshot().into_iter().chain(manager.unattended()).filter_map(Sample::of).collect()
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.reload_error.lock().clone());
        let unmatched = self.admin.manager().unmatched();
        warnings.extend(unmatched.iter().map(|it| format!("Rules: {it}")));
        let errors = self.admin.manager().rule_errors();
        warnings.extend(errors.first_key_value().map(|(topic, error)| match &**topic {
            "*" => format!("New topics are not replicated, because the listing fails: {error}"),
            _ => format!(
                "Topics to which the rules do not apply: {}. {topic}: {error}",
                errors.len()
            ),
        }));
        warnings.extend(unowned(self.admin.manager()).map(|it| format!("Shards: {it}")));
        let unopened = self.admin.manager().unopened();
        warnings.extend(unopened.first_key_value().map(|(topic, cause)| {
            format!("Topics that do not open: {}. {topic}: {cause}", unopened.len())
        }));
        let doubtful = self.admin.manager().topic_warnings();
        warnings.extend(doubtful.first().map(|(topic, cause)| {
            format!(
                "Topics whose consumers may miss messages: {}. {topic}: {cause}",
                doubtful.len()
            )
        }));
        let standbys = standbys(self.admin.manager()).into_iter();
        for standby in standbys.filter(|standby| !standby.readiness.is_healthy()) {
            let first = group(&standby.findings).first().map(|group| group.lines(1).remove(0));
            warnings.push(format!("{standby}. {}", first.unwrap_or_default()));
        }
        let refusal = self.last_refusal.get().and_then(|it| it.borrow().clone());
        let refusal = refusal.filter(|(time, _)| time.elapsed() < REFUSAL_WARNING_TIME);
        warnings.extend(
            refusal.map(|(_, why)| format!("A peer was refused in the last 5 minutes: {why}")),
        );
        let differs = self.division.as_ref().is_some_and(|it| it.has_other_retention());
        warnings.extend(differs.then(|| format!("Retention: {OTHER_RETENTION}")));
        warnings.extend(self.resources.warnings());
        warnings
    }

    fn refresh_gauges(&self) {
        self.arrivals.export(self.admin.manager());
        self.standbys.export(self.admin.manager());
        metrics::gauge!("georepl_rule_errors").set(self.admin.manager().rule_errors().len() as f64);
    }

    async fn reload(&self) -> Result<(), Error> {
        let (request, result) = oneshot::channel();
        // A failed send drops the request, which ends the wait below.
        let _ = self.reloads.send(request).await;
        result.await.unwrap_or_else(|_| Err(Error::other("the process is shutting down")))
    }

    fn address_of(&self, owner: &TopicHeld) -> Option<String> {
        self.division.as_ref()?.address_of(owner)
    }
}
