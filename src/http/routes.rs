//! Maps each path to its handler and to the token that it needs.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State as Extract};
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use georepl::storage::net::Ticket;

use super::auth::{Scope, check_same_origin};
use super::client_user::ClientUser;
use super::error::{ApiError, Result};
use super::state::{App, Role, State};
use super::{admin, messages, monitoring, overview};

const RESPONSE_HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("referrer-policy", "no-referrer"),
];

/// Their counters start at 0, because Prometheus sees no increase in a series' first sample.
const STATUSES: [&str; 11] =
    ["200", "400", "401", "403", "404", "405", "409", "413", "500", "503", "504"];

pub(super) fn router(state: &Arc<State>) -> Router {
    STATUSES.into_iter().for_each(|status| count_responses(status, 0));
    let of_role = match state.role {
        Role::Region => region_routes(state),
        Role::AutoRecovery => Router::new().fallback(async || {
            let message = "no such endpoint; AutoRecovery serves /metrics, /healthz and /readyz";
            ApiError::new(StatusCode::NOT_FOUND, "not-found", message)
        }),
    };
    let metrics = Router::new().route("/metrics", get(monitoring::metrics));
    of_role
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(monitoring::ready))
        .merge(guarded(state, metrics, Scope::Monitor))
        .layer(from_fn_with_state(state.clone(), finish))
        .with_state(state.clone())
}

fn guarded(state: &Arc<State>, router: Router<Arc<State>>, scope: Scope) -> Router<Arc<State>> {
    router.route_layer(from_fn_with_state((state.clone(), scope), guard))
}

fn region_routes(state: &Arc<State>) -> Router<Arc<State>> {
    let topic = |rest: &str| format!("/v1/topics/{{tenant}}/{{namespace}}/{{topic}}{rest}");
    let replication = |rest: &str| topic(&format!("/remotes/{{remote}}{rest}"));
    let asset = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(CONTENT_TYPE, format!("text/{kind}; charset=utf-8"))], text) })
    };
    let monitor = Router::new()
        .route("/", asset("html", include_str!("page/index.html")))
        .route("/page.css", asset("css", include_str!("page/page.css")))
        .route("/page.js", asset("javascript", include_str!("page/page.js")))
        .route("/v1/overview", get(overview::get))
        .route("/v1/status", get(admin::status))
        .route("/v1/why", get(admin::why))
        .route("/v1/topics", get(admin::topics))
        .route(&topic("/status"), get(admin::topic_status))
        .route(&topic("/why"), get(admin::topic_why))
        .route(&topic("/stats-internal"), get(admin::stats_internal))
        .route(&replication("/quarantine"), get(admin::quarantine));
    let messages =
        Router::new().route(&topic("/messages"), get(messages::read).post(messages::publish));
    let admin = Router::new()
        .route("/v1/reload", post(admin::reload))
        .route(&topic(""), delete(admin::delete))
        .route(&topic("/trim"), post(admin::trim))
        .route(&topic("/terminate"), post(admin::terminate))
        .route(&topic("/retention"), put(admin::retention).delete(admin::remove_retention))
        .route(&replication("/pause"), post(admin::pause))
        .route(&replication("/resume"), post(admin::resume))
        .route(&replication("/seek"), post(admin::seek))
        .route(&replication("/skip"), post(admin::skip))
        .route(&replication("/clear"), post(admin::clear))
        .route(&replication("/quarantine/{position}/release"), post(admin::release))
        .route(&replication("/quarantine/{position}/discard"), post(admin::discard));
    guarded(state, monitor, Scope::Monitor)
        .merge(guarded(state, messages, Scope::Messages))
        .merge(guarded(state, admin, Scope::Admin))
}

async fn guard(
    Extract((state, scope)): Extract<(Arc<State>, Scope)>,
    request: Request,
    next: Next,
) -> Result<Response> {
    // Another site may link to the page.
    if request.uri().path() != "/" {
        check_same_origin(request.headers())?;
    }
    let (settings, user) = (state.settings(), request.extensions().get::<Arc<ClientUser>>());
    let mut access = settings.tokens.check(scope, request.headers());
    if access.is_err()
        && state.loopback
        && settings.tokens.is_open_to_own_user(scope, request.headers())
        && let Some(user) = user
        && user.is_trusted().await
    {
        access = Ok(());
    }
    if let Err(refusal) = access {
        let challenge = if scope == Scope::Monitor { r#"Basic realm="georepl""# } else { "Bearer" };
        return Ok(([(WWW_AUTHENTICATE, challenge)], refusal).into_response());
    }
    request.extensions().get::<Arc<Ticket>>().inspect(|it| it.trust());
    if scope != Scope::Monitor && *state.draining.borrow() {
        return Err(ApiError::unavailable("the process is shutting down"));
    }
    match scope {
        // A change runs to its end although the client disconnects or the request times out.
        Scope::Admin => Ok(tokio::spawn(next.run(request)).await.map_err(georepl::Error::other)?),
        Scope::Monitor | Scope::Messages => Ok(next.run(request).await),
    }
}

/// Applies the request timeout, and completes every response.
async fn finish(state: App, request: Request, next: Next) -> Response {
    let (timeout, is_read) = (state.settings().request_timeout, request.method() == Method::GET);
    let mut response = match tokio::time::timeout(timeout, next.run(request)).await {
        Ok(response) => with_json_error(response).await,
        Err(_) => {
            let outcome = if is_read { "" } else { "; it may still take effect" };
            let timeout = humantime::format_duration(timeout);
            let message = format!("the request did not complete in {timeout}{outcome}");
            ApiError::new(StatusCode::GATEWAY_TIMEOUT, "timeout", message).into_response()
        }
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    count_responses(response.status().as_str(), 1);
    response
}

fn count_responses(status: &str, count: u64) {
    metrics::counter!("georepl_http_requests_total", "status" => status.to_owned())
        .increment(count);
}

/// Gives axum's own refusals the form of all other errors.
async fn with_json_error(response: Response) -> Response {
    let status = response.status();
    let is_json = response.headers().get(CONTENT_TYPE).is_some_and(|it| it == "application/json");
    if is_json || !status.is_client_error() {
        return response;
    }
    let error = match status {
        StatusCode::NOT_FOUND => ApiError::new(
            status,
            "not-found",
            "no such endpoint; a topic's paths start with /v1/topics/TENANT/NAMESPACE/NAME",
        ),
        StatusCode::METHOD_NOT_ALLOWED => {
            ApiError::new(status, "invalid", "the endpoint does not support this method")
        }
        _ => {
            let text = axum::body::to_bytes(response.into_body(), usize::MAX).await;
            ApiError::new(status, "invalid", String::from_utf8_lossy(&text.unwrap_or_default()))
        }
    };
    error.into_response()
}
