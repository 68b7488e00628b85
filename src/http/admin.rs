//! The admin API. Each handler calls one operation of [`georepl::Admin`].
//!
//! The arguments are query parameters. An unknown one is an error, so that a misspelt `dry_run`
//! changes nothing.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, Path, Query, Request};
use georepl::admin::Mode;
use georepl::cursor::{Position, StartAt};
use georepl::manager::Start;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::{ApiError, Result};
use super::state::{App, TopicPath};
use crate::control::protocol::{Bound, Retained};
use crate::control::retention;

type Reply = Result<Json<Value>>;

#[derive(Deserialize)]
pub(super) struct ReplicationPath {
    #[serde(flatten)]
    topic: TopicPath,
    remote: String,
    position: Option<String>,
}

/// A request's query parameters. Each handler takes the ones that it knows, and then calls `end`.
pub(super) struct Arguments(Vec<(String, String)>);

impl<S: Send + Sync> FromRequest<S> for Arguments {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        let Query(pairs) = Query::try_from_uri(request.uri()).map_err(ApiError::invalid)?;
        // `{"dry_run": true}` must not be ignored.
        match Bytes::from_request(request, state).await {
            Ok(body) if matches!(body.trim_ascii(), b"" | b"{}") => Ok(Self(pairs)),
            _ => Err(ApiError::invalid("this endpoint takes query parameters, not a body")),
        }
    }
}

impl Arguments {
    fn optional<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let Some(index) = self.0.iter().position(|(key, _)| key == name) else { return Ok(None) };
        let invalid = || ApiError::invalid(format!("{name} must be {expected}"));
        parse(&self.0.remove(index).1).map(Some).ok_or_else(invalid)
    }

    fn required<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T> {
        let missing = || ApiError::invalid(format!("add the query parameter {name}: {expected}"));
        self.optional(name, expected, parse)?.ok_or_else(missing)
    }

    /// Takes `dry_run` and `force`, which are the last parameters of a guarded change.
    fn mode(mut self) -> Result<Mode> {
        let mut flag = |name| self.optional(name, "true or false", |text| text.parse().ok());
        let mode = match (flag("dry_run")?, flag("force")?) {
            (Some(true), _) => Mode::DryRun,
            (_, Some(true)) => Mode::Force,
            _ => Mode::Guarded,
        };
        self.end().map(|()| mode)
    }

    fn end(self) -> Result<()> {
        let unknown =
            |(name, _)| ApiError::invalid(format!("unknown or repeated parameter {name}"));
        self.0.into_iter().next().map(unknown).map_or(Ok(()), Err)
    }
}

fn reply(report: impl Serialize) -> Reply {
    Ok(Json(serde_json::to_value(report).map_err(georepl::Error::other)?))
}

pub(super) async fn status(app: App) -> Reply {
    reply(app.admin()?.status(&[]).await?)
}

pub(super) async fn why(app: App) -> Reply {
    reply(app.admin()?.why(&[]).await?)
}

pub(super) async fn topics(app: App) -> Reply {
    reply(app.admin()?.topics().await?)
}

/// Fails unless this process can report on the topic. For a Pulsar source, the report says that.
async fn find_topic(app: &App, topic: &str) -> Result<()> {
    match app.admin()? {
        admin if admin.manager().has_pulsar_source() => Ok(()),
        admin => app.on_topic(topic, admin.inspect_topic(topic)).await.map(drop),
    }
}

pub(super) async fn topic_status(app: App, Path(path): Path<TopicPath>) -> Reply {
    let (admin, topic) = (app.admin()?, path.name()?);
    find_topic(&app, &topic).await?;
    reply(admin.status(&[topic]).await?)
}

pub(super) async fn topic_why(app: App, Path(path): Path<TopicPath>) -> Reply {
    let (admin, topic) = (app.admin()?, path.name()?);
    find_topic(&app, &topic).await?;
    reply(admin.why(&[topic]).await?)
}

pub(super) async fn stats_internal(app: App, Path(path): Path<TopicPath>) -> Reply {
    let topic = path.name()?;
    reply(app.on_topic(&topic, app.admin()?.internal_stats(&topic)).await?)
}

pub(super) async fn quarantine(app: App, Path(path): Path<ReplicationPath>) -> Reply {
    let topic = path.topic.name()?;
    reply(app.on_topic(&topic, app.admin()?.quarantined(&topic, &path.remote)).await?)
}

pub(super) async fn reload(app: App, arguments: Arguments) -> Reply {
    arguments.end()?;
    app.monitor()?.host.reload().await?;
    reply(json!({ "done": true }))
}

pub(super) async fn delete(app: App, Path(path): Path<TopicPath>, arguments: Arguments) -> Reply {
    let (topic, mode) = (path.name()?, arguments.mode()?);
    let entries = app.on_topic(&topic, app.admin()?.delete(&topic, mode)).await?;
    reply(json!({ "topic": topic, "done": mode != Mode::DryRun, "entries": entries }))
}

pub(super) async fn trim(app: App, Path(path): Path<TopicPath>, arguments: Arguments) -> Reply {
    let (topic, ()) = (path.name()?, arguments.end()?);
    let ledgers = app.on_topic(&topic, app.admin()?.trim(&topic)).await?;
    reply(json!({ "topic": topic, "deleted_ledgers": ledgers }))
}

pub(super) async fn terminate(
    app: App,
    Path(path): Path<TopicPath>,
    arguments: Arguments,
) -> Reply {
    let (topic, mode) = (path.name()?, arguments.mode()?);
    let last = app.on_topic(&topic, app.admin()?.terminate(&topic, mode)).await?;
    let last = last.map(|last| last.to_string());
    reply(json!({ "topic": topic, "done": mode != Mode::DryRun, "last": last }))
}

pub(super) async fn retention(
    app: App,
    Path(path): Path<TopicPath>,
    mut arguments: Arguments,
) -> Reply {
    let mut bound = |name| {
        arguments.optional(name, "a number or `unlimited`", |text| match text {
            "unlimited" => Some(Bound::None),
            _ => text.parse().ok().map(Bound::AtMost),
        })
    };
    let (seconds, bytes) = (bound("seconds")?, bound("bytes")?);
    let (topic, mode) = (path.name()?, arguments.mode()?);
    let set = retention::set(app.admin()?, topic.clone(), seconds, bytes, mode);
    reply(Retained { done: mode != Mode::DryRun, ..app.on_topic(&topic, set).await? })
}

pub(super) async fn remove_retention(
    app: App,
    Path(path): Path<TopicPath>,
    arguments: Arguments,
) -> Reply {
    let (topic, mode) = (path.name()?, arguments.mode()?);
    reply(app.on_topic(&topic, retention::remove(app.admin()?, topic.clone(), mode)).await?)
}

pub(super) async fn pause(
    app: App,
    Path(path): Path<ReplicationPath>,
    arguments: Arguments,
) -> Reply {
    let (topic, ()) = (path.topic.name()?, arguments.end()?);
    let changed = app.on_topic(&topic, app.admin()?.pause(&topic, &path.remote)).await?;
    reply(json!({ "topic": topic, "remote": path.remote, "paused": true, "changed": changed }))
}

pub(super) async fn resume(
    app: App,
    Path(path): Path<ReplicationPath>,
    arguments: Arguments,
) -> Reply {
    let (topic, ()) = (path.topic.name()?, arguments.end()?);
    let changed = app.on_topic(&topic, app.admin()?.resume(&topic, &path.remote)).await?;
    reply(json!({ "topic": topic, "remote": path.remote, "paused": false, "changed": changed }))
}

pub(super) async fn seek(
    app: App,
    Path(path): Path<ReplicationPath>,
    mut arguments: Arguments,
) -> Reply {
    let forms = "earliest, latest, LEDGER:ENTRY or an RFC 3339 time";
    let to = arguments.required("to", forms, |text| Some(text.to_owned()))?;
    let (admin, topic, mode) = (app.admin()?, path.topic.name()?, arguments.mode()?);
    let at = match (to.parse(), to.parse()) {
        (Ok(position), _) => StartAt::Position(position),
        (_, Ok(Start::Earliest)) => StartAt::Earliest,
        (_, Ok(Start::Latest)) => StartAt::Latest,
        (_, Ok(Start::Time(time))) => {
            let seek = admin.seek_to_time(&topic, &path.remote, time, mode);
            return reply(app.on_topic(&topic, seek).await?);
        }
        _ => return Err(ApiError::invalid(format!("to must be {forms}"))),
    };
    reply(app.on_topic(&topic, admin.seek(&topic, &path.remote, at, mode)).await?)
}

pub(super) async fn skip(
    app: App,
    Path(path): Path<ReplicationPath>,
    mut arguments: Arguments,
) -> Reply {
    let entries = arguments.required("entries", "a number", |text| text.parse().ok())?;
    let (topic, mode) = (path.topic.name()?, arguments.mode()?);
    reply(app.on_topic(&topic, app.admin()?.skip(&topic, &path.remote, entries, mode)).await?)
}

pub(super) async fn clear(
    app: App,
    Path(path): Path<ReplicationPath>,
    arguments: Arguments,
) -> Reply {
    let (topic, mode) = (path.topic.name()?, arguments.mode()?);
    reply(app.on_topic(&topic, app.admin()?.clear_backlog(&topic, &path.remote, mode)).await?)
}

pub(super) async fn release(
    app: App,
    Path(path): Path<ReplicationPath>,
    arguments: Arguments,
) -> Reply {
    let (topic, at, mode) = (path.topic.name()?, path.position()?, arguments.mode()?);
    app.on_topic(&topic, app.admin()?.release(&topic, &path.remote, at, mode)).await?;
    path.settled(mode)
}

pub(super) async fn discard(
    app: App,
    Path(path): Path<ReplicationPath>,
    arguments: Arguments,
) -> Reply {
    let (topic, at, mode) = (path.topic.name()?, path.position()?, arguments.mode()?);
    app.on_topic(&topic, app.admin()?.discard(&topic, &path.remote, at, mode)).await?;
    path.settled(mode)
}

impl ReplicationPath {
    fn position(&self) -> Result<Position> {
        self.position.as_deref().unwrap_or_default().parse().map_err(ApiError::invalid)
    }

    fn settled(&self, mode: Mode) -> Reply {
        let (topic, done) = (self.topic.name()?, mode != Mode::DryRun);
        reply(
            json!({ "topic": topic, "remote": self.remote, "position": self.position, "done": done }),
        )
    }
}
