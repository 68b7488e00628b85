//! The readiness check and the metrics endpoint.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use georepl::Error;
use georepl::admin::BookieState;
use metrics::gauge;

use super::error::Result;
use super::state::{App, State};

/// Why the process cannot accept writes. A remote's state never counts. The text is public, so it
/// has no details.
pub(super) fn not_ready(state: &State) -> Option<&'static str> {
    let Ok(monitor) = state.monitor() else { return Some("starting") };
    let (admin, region) = (monitor.host.admin(), monitor.host.admin().region());
    let writable = admin.bookies().into_iter().filter(|it| it.state == BookieState::Writable);
    if *state.draining.borrow() {
        Some("shutting down")
    } else if region.misplaced().is_some() {
        Some("the region's files were moved or removed")
    } else if monitor.metadata_error.lock().is_some() {
        Some("the metadata store is unavailable")
    } else if !admin.manager().has_pulsar_source() && writable.count() < region.quorums().ensemble()
    {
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
        if let Some(repairs) = &*monitor.repairs.lock() {
            gauge!("georepl_under_replicated_ledgers").set(repairs.marked as f64);
        }
        admin.manager().metrics().refresh().await;
    }
    let text = tokio::task::spawn_blocking(super::metrics::render).await.map_err(Error::other)?;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}
