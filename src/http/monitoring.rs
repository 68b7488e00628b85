//! The readiness check and the metrics endpoint.

use std::sync::atomic::Ordering;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use georepl::admin::BookieState;
use georepl::{Admin, Error};
use metrics::gauge;

use super::error::Result;
use super::state::{App, Role, State};

/// Why the process cannot accept writes, replicate or repair. A remote's state never counts. The text is
/// public, so it has no details.
pub(super) fn not_ready(state: &State) -> Option<&'static str> {
    let admin = state.admin().ok();
    let region = admin.and_then(|admin| admin.manager().source_region());
    let has_too_few_bookies = |admin: &Admin| {
        let writable = admin.bookies().into_iter().filter(|it| it.state == BookieState::Writable);
        region.is_some_and(|region| writable.count() < region.quorums().ensemble())
    };
    let has_started = match state.role {
        Role::Region => admin.is_some(),
        Role::AutoRecovery => state.probe.repairs.lock().is_some(),
    };
    if *state.draining.borrow() {
        Some("shutting down")
    } else if region.is_some_and(|region| region.misplaced().is_some()) {
        Some("the region's files were moved or removed")
    } else if state.probe.error.lock().is_some() {
        Some("the metadata store is unavailable")
    } else if !has_started {
        Some("starting")
    } else if state.monitor().is_ok_and(|it| !it.has_reached_source.load(Ordering::Relaxed)) {
        Some("the source has not accepted a request yet")
    } else if admin.is_some_and(has_too_few_bookies) {
        Some("too few bookies are writable")
    } else {
        None
    }
}

pub(super) async fn ready(app: App) -> (StatusCode, String) {
    match not_ready(&app) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

pub(super) async fn metrics(app: App) -> Result<impl IntoResponse> {
    gauge!("georepl_ready").set(u8::from(not_ready(&app).is_none()));
    if let Some(repairs) = &*app.probe.repairs.lock() {
        // Without an auditor, no ledger gets a marker.
        let region = app.admin().ok().and_then(|admin| admin.manager().source_region());
        let found = region.map_or(0, |region| region.replica_health().ledgers().len());
        gauge!("georepl_under_replicated_ledgers").set(repairs.marked.max(found) as f64);
    }
    if let Ok(monitor) = app.monitor() {
        let admin = monitor.host.admin();
        let bookies = admin.bookies();
        for (state, name) in [
            (BookieState::Writable, "writable"),
            (BookieState::ReadOnly, "read-only"),
            (BookieState::Missing, "missing"),
            (BookieState::Failed, "failed"),
        ] {
            let count = bookies.iter().filter(|bookie| bookie.state == state).count();
            gauge!("georepl_bookies", "state" => name).set(count as f64);
        }
        monitor.host.refresh_gauges();
        admin.manager().metrics().refresh().await;
        admin.manager().note_scrape();
    }
    let text = tokio::task::spawn_blocking(super::metrics::render).await.map_err(Error::other)?;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}
