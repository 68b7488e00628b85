//! Decides whether a request is allowed.
//!
//! A browser on this machine can reach a loopback listener on behalf of any web site. A request is
//! therefore local only if its `Host` is a loopback name, which defeats DNS rebinding. A browser
//! resends Basic credentials by itself, so they grant only monitoring.

use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use georepl::storage::net::is_loopback;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::error::{ApiError, Result};
use crate::config::Secret;

/// Beyond loopback, a shorter token could be guessed.
const EXPOSED_TOKEN_LENGTH_MIN: usize = 16;

/// What a token grants, and what an endpoint needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Metrics and reports, without payloads.
    Monitor,
    /// Publishing and reading.
    Messages,
    /// Everything.
    Admin,
}

/// The digests of the accepted tokens.
#[derive(Clone, Default)]
pub(crate) struct Tokens {
    digests: Vec<(Scope, [u8; 32])>,
    /// A scope stays protected although all its tokens are commented out.
    configured: Vec<Scope>,
    /// The flag that sets the token, if the process has no configuration file.
    flag: Option<&'static str>,
}

impl Scope {
    /// The key in the `[http]` table.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Self::Monitor => "monitor_token",
            Self::Messages => "message_token",
            Self::Admin => "token",
        }
    }
}

impl Tokens {
    /// The monitoring token that a flag sets.
    pub(crate) fn of_flag(
        flag: &'static str,
        secret: Option<&Secret>,
        loopback: bool,
    ) -> std::result::Result<Self, String> {
        let mut tokens = Self { flag: Some(flag), ..Self::default() };
        secret.map(|secret| tokens.add(Scope::Monitor, secret, loopback)).transpose()?;
        Ok(tokens)
    }

    /// Accepts each line of the secret as a token, except for comments.
    pub(crate) fn add(
        &mut self,
        scope: Scope,
        secret: &Secret,
        loopback: bool,
    ) -> std::result::Result<(), String> {
        let create = "create one with: openssl rand -hex 32";
        if secret.expose().trim().is_empty() {
            return Err(format!("the token is empty; {create}"));
        }
        self.configured.push(scope);
        for token in secret.expose().split(['\n', '\r']).filter_map(token_in) {
            if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("a token must be printable ASCII without spaces; {create}"));
            }
            if !loopback && token.len() < EXPOSED_TOKEN_LENGTH_MIN {
                return Err(format!(
                    "beyond loopback a token needs {EXPOSED_TOKEN_LENGTH_MIN} characters; {create}"
                ));
            }
            self.digests.push((scope, Sha256::digest(token).into()));
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.configured.is_empty()
    }

    /// The scopes whose secret has only comments.
    pub(crate) fn revoked(&self) -> impl Iterator<Item = Scope> {
        self.configured.iter().copied().filter(|scope| self.digests.iter().all(|it| it.0 != *scope))
    }

    /// Whether the request needs no token if it comes over loopback from this process's user.
    pub(super) fn is_open_to_own_user(&self, needed: Scope, headers: &HeaderMap) -> bool {
        needed == Scope::Monitor && !self.configured.contains(&needed) && is_direct(headers)
    }

    /// Fails unless the request has a token that grants this scope.
    pub(super) fn check(&self, needed: Scope, headers: &HeaderMap) -> Result<()> {
        let has = |scope| self.configured.contains(&scope);
        let unauthorized = |why| ApiError::new(StatusCode::UNAUTHORIZED, "unauthorized", why);
        let keys = match (self.flag, needed) {
            (Some(flag), _) => flag.to_owned(),
            (None, Scope::Admin) => "http.token".to_owned(),
            (None, _) => format!("http.token or http.{}", needed.key()),
        };
        if !has(needed) && !has(Scope::Admin) {
            return Err(unauthorized(format!(
                "this request needs a token and none is configured; set {keys}"
            )));
        }
        let Some(token) = presented(headers, needed) else {
            return Err(unauthorized(format!("send {keys} as `Authorization: Bearer TOKEN`")));
        };
        let digest: [u8; 32] = Sha256::digest(token).into();
        let matching = self.digests.iter().filter(|(_, known)| known[..].ct_eq(&digest[..]).into());
        let granted: Vec<_> = matching.map(|(scope, _)| *scope).collect();
        if granted.is_empty() {
            Err(unauthorized("the token is wrong".to_owned()))
        } else if granted.contains(&needed) || granted.contains(&Scope::Admin) {
            Ok(())
        } else {
            let message = format!("this request needs {keys}");
            Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", message))
        }
    }
}

/// A line without its comment. `cat` leaves the byte order mark of each file.
fn token_in(line: &str) -> Option<&str> {
    let line = line.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let is_comment =
        |text: &str| ["#", ";", "//"].iter().any(|it| text.trim_start().starts_with(it));
    let token = line.split_once([' ', '\t']).filter(|it| is_comment(it.1)).map_or(line, |it| it.0);
    Some(token).filter(|it| !it.is_empty() && !is_comment(it))
}

/// Refuses what a browser sends on behalf of another site.
pub(super) fn check_same_origin(headers: &HeaderMap) -> Result<()> {
    let same = match (text(headers, "sec-fetch-site"), text(headers, "origin")) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => origin
            .split_once("://")
            .is_some_and(|(_, authority)| Some(authority) == text(headers, "host")),
        (None, None) => true,
    };
    let message = "requests from other web sites are refused";
    same.then_some(()).ok_or_else(|| ApiError::new(StatusCode::FORBIDDEN, "cross-site", message))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether the client addressed this machine by a loopback name, and not through a proxy.
fn is_direct(headers: &HeaderMap) -> bool {
    let proxied = ["forwarded", "x-forwarded-for", "x-real-ip"].map(|it| headers.contains_key(it));
    let authority = text(headers, "host").and_then(|host| host.parse::<Authority>().ok());
    !proxied.contains(&true) && authority.is_some_and(|it| is_loopback(it.host()))
}

/// The bearer token or, for monitoring, the password of Basic authentication.
fn presented(headers: &HeaderMap, needed: Scope) -> Option<String> {
    let (scheme, credentials) = text(headers, "authorization")?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(credentials.trim().to_owned());
    }
    if !scheme.eq_ignore_ascii_case("basic") || needed != Scope::Monitor {
        return None;
    }
    let login = String::from_utf8(STANDARD.decode(credentials.trim()).ok()?).ok()?;
    Some(login.split_once(':')?.1.to_owned())
}
