//! Pulsar's admin API, for what its binary protocol does not do: creating topics and telling policies.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use georepl_storage::Backoff;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, LOCATION};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::address::{Address, admin_hosts, topic_parts};
use super::error::{PulsarError, is_unloading, one_line};
use super::http;
use super::settings::{Contact, Settings};
use super::source::Internals;
use super::wire::ServerError;
use crate::partition::{partition_of, root};

/// The admin API of a cluster.
pub(super) struct Admin<'a> {
    config: &'a Settings,
    hosts: Vec<Address>,
    prefix: &'a str,
}

/// A response of the admin API.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    /// Null unless it is JSON.
    pub(super) body: Value,
    pub(super) bytes: usize,
    /// The broker to which the request was redirected.
    redirected_to: Option<Address>,
}

impl Reply {
    pub(super) fn is_denied(&self) -> bool {
        matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    }

    fn lacks_transactions(&self) -> bool {
        self.body["reason"].as_str().is_some_and(|it| it.contains("transactionCoordinatorEnabled"))
    }

    /// Whether the broker is limiting the request rate, or is unloading the topic.
    fn is_transient(&self) -> bool {
        let reason = self.body["reason"].as_str().unwrap_or_default();
        matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
            || (!self.status.is_success() && is_unloading(reason))
    }

    /// The body of a successful response.
    pub(super) fn ok(self) -> Result<Value, PulsarError> {
        if self.status.is_success() {
            return Ok(self.body);
        }
        let unstated =
            if self.status == StatusCode::UNAUTHORIZED { NOT_LOGGED_IN } else { "no reason given" };
        let reason = one_line(self.body["reason"].as_str().unwrap_or(unstated));
        let message = format!("{RETURNED} {}: {reason}", self.status);
        Err(match self.is_transient() {
            true => PulsarError::Server { code: ServerError::ServiceNotReady, message },
            false => PulsarError::Unfit(message),
        })
    }
}

/// `None` if the role may not make the request. Any other failure may pass.
pub(super) fn permitted<T>(response: Result<T, PulsarError>) -> Result<Option<T>, PulsarError> {
    let is_denial = |why: &str| {
        [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN]
            .iter()
            .any(|status| why.starts_with(&format!("{RETURNED} {status}")))
    };
    match response {
        Err(PulsarError::Unfit(why)) if is_denial(&why) => Ok(None),
        response => response.map(Some),
    }
}

impl<'a> Admin<'a> {
    pub(super) fn of(config: &'a Settings) -> Result<Self, PulsarError> {
        let missing = || PulsarError::Config("no admin API URL is configured".into());
        let url = config.admin_url.as_ref().ok_or_else(missing)?;
        let (hosts, prefix) = admin_hosts(url)?;
        Ok(Self { config, hosts, prefix })
    }

    /// Creates a topic with so many partitions, or without any for 0.
    pub(super) async fn create(&self, topic: &str, partitions: u32) -> Result<Reply, PulsarError> {
        let path = format!("persistent/{}", topic_path(topic)?);
        let (path, body) = match partitions {
            0 => (path, String::new()),
            count => (format!("{path}/partitions"), count.to_string()),
        };
        self.request(Method::PUT, &path, body).await
    }

    pub(super) async fn grow(&self, topic: &str, partitions: u32) -> Result<(), PulsarError> {
        let path = format!("persistent/{}/partitions", topic_path(topic)?);
        self.call(Method::POST, &path, partitions.to_string()).await.map(drop)
    }

    /// 0 if the topic is not partitioned, and `None` if it does not exist.
    pub(super) async fn partitions(&self, topic: &str) -> Result<Option<u32>, PulsarError> {
        let path = format!("persistent/{}/partitions", topic_path(topic)?);
        let reply = self.request(Method::GET, &path, String::new()).await?;
        if reply.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let count = reply.ok()?["partitions"].as_u64().and_then(|count| count.try_into().ok());
        count.map(Some).ok_or_else(|| {
            PulsarError::Unfit(format!("the admin API returned no count for {path}"))
        })
    }

    pub(super) async fn stats(&self, topic: &str) -> Result<Reply, PulsarError> {
        let path = format!("persistent/{}/stats?subscriptionBacklogSize=false", topic_path(topic)?);
        self.request(Method::GET, &path, String::new()).await
    }

    /// The topic's `internalStats`, parsed and as received.
    pub(super) async fn internals(&self, topic: &str) -> Result<(Internals, Value), PulsarError> {
        let stats = self.get(&format!("persistent/{}/internalStats", topic_path(topic)?)).await?;
        let invalid = || PulsarError::Unfit(format!("{topic} has incomplete internal stats"));
        Ok((Internals::parse(&stats).ok_or_else(invalid)?, stats))
    }

    /// False only if the broker responds that its transaction coordinator is disabled.
    pub(super) async fn may_have_transactions(&self, topic: &str) -> Result<bool, PulsarError> {
        let path = format!("{TRANSACTIONS}/transactionBufferStats/{}", topic_path(topic)?);
        Ok(!self.request(Method::GET, &path, String::new()).await?.lacks_transactions())
    }

    /// Whether an open transaction has acknowledged entries of a subscription. The broker withholds
    /// them, and no cursor shows that.
    pub(super) async fn has_pending_acks(
        &self,
        topic: &str,
        subscription: &str,
    ) -> Result<bool, PulsarError> {
        if self.config.no_transactions.lock().is_some_and(|it| it.elapsed() < SHARED_TIME) {
            return Ok(false);
        }
        let name = escaped(subscription);
        let path = format!("{TRANSACTIONS}/pendingAckStats/{}/{name}", topic_path(topic)?);
        let reply = self.request(Method::GET, &path, String::new()).await?;
        if reply.lacks_transactions() {
            *self.config.no_transactions.lock() = Some(Instant::now());
            return Ok(false);
        }
        let stats = permitted(reply.ok())?.unwrap_or_default();
        if stats["state"] == "Initializing" {
            let message = format!("the broker is loading the transactions of {subscription}");
            return Err(PulsarError::Server { code: ServerError::ServiceNotReady, message });
        }
        Ok(stats["ongoingTxnSize"].as_u64() > Some(0))
    }

    /// The policy that applies to a topic. If the topic is missing, or topic policies are disabled, it is
    /// the namespace's or the brokers'. Null if the role may not read the brokers' default.
    pub(super) async fn policy(&self, topic: &str, name: &str) -> Result<Value, PulsarError> {
        let Some((root, _)) = partition_of(topic) else {
            return self.read_policy(topic, name).await;
        };
        let since = Instant::now().checked_sub(SHARED_TIME).unwrap_or_else(Instant::now);
        let read = |_| Box::pin(self.read_policy(root, name));
        self.config.topic_policies.get((root.into(), name.into()), since, read).await
    }

    async fn read_policy(&self, topic: &str, name: &str) -> Result<Value, PulsarError> {
        let [tenant, namespace, _] = topic_parts(topic)?;
        match self.applied_policy((topic, name), |path| async move { self.get(&path).await }).await
        {
            Err(_) => match self.get(&format!("namespaces/{tenant}/{namespace}/{name}")).await? {
                Value::Null => self.default_policy(name).await,
                Value::Object(mut quotas) if name == QUOTAS => {
                    let defaults = self.default_policy(name).await?;
                    for (kind, quota) in defaults.as_object().into_iter().flatten() {
                        quotas.entry(kind).or_insert_with(|| quota.clone());
                    }
                    Ok(quotas.into())
                }
                policy => Ok(policy),
            },
            policy => policy,
        }
    }

    /// Only a superuser may read it. Null for other roles, and for a policy that is not listed here.
    pub(super) async fn default_policy(&self, name: &str) -> Result<Value, PulsarError> {
        let mut cached = self.config.defaults.lock().await;
        if let Some((_, defaults)) = cached.as_ref().filter(|it| it.0.elapsed() < DEFAULTS_TIME) {
            return Ok(defaults[name].clone());
        }
        let all = permitted(self.get(BROKER_SETTINGS).await)?.unwrap_or_default();
        let number = |key: &str| all[key].as_i64().or_else(|| all[key].as_str()?.parse().ok());
        let retention = number("defaultRetentionTimeInMinutes").map(|minutes| {
            json!({"retentionTimeInMinutes": minutes, "retentionSizeInMB": number("defaultRetentionSizeInMB")})
        });
        let quotas = all["backlogQuotaDefaultRetentionPolicy"].as_str().map(|policy| {
            let gib = all["backlogQuotaDefaultLimitGB"].as_str().and_then(|it| it.parse().ok());
            let bytes = gib.filter(|it: &f64| *it > 0.0).map(|it| (it * f64::from(1 << 30)) as i64);
            let bytes = bytes.or_else(|| number("backlogQuotaDefaultLimitBytes"));
            json!({
                "destination_storage": {"policy": policy, "limitSize": bytes},
                "message_age": {"policy": policy, "limitTime": number("backlogQuotaDefaultLimitSecond")},
            })
        });
        let defaults = json!({
            QUOTAS: quotas,
            "delayedDelivery": {"maxDeliveryDelayInMillis": number("delayedDeliveryMaxDelayInMillis")},
            "messageTTL": number("ttlDurationDefaultInSeconds"),
            "subscriptionExpirationTime": number("subscriptionExpirationTimeMinutes"),
            "retention": retention,
            "isAllowAutoUpdateSchema": all["isAllowAutoUpdateSchemaEnabled"].as_str().map(|it| it == "true"),
        });
        Ok(cached.insert((Instant::now(), defaults)).1[name].clone())
    }

    /// Whether the topic's owner has payload processors. `None` if the role may not ask. Brokers differ
    /// during a rolling restart, so neither another broker's setting nor an old response will do.
    pub(super) async fn has_payload_processors(
        &self,
        topic: &str,
    ) -> Result<Option<bool>, PulsarError> {
        let since = Instant::now().checked_sub(SHARED_TIME).unwrap_or_else(Instant::now);
        let mut stats = self.stats(topic).await?;
        let redirected = stats.redirected_to.take();
        let owner = stats.ok()?["ownerBroker"].to_string();
        let redirected =
            redirected.map(|it| Self { config: self.config, hosts: vec![it], prefix: "" });
        let read = async |_| {
            let all = permitted(redirected.as_ref().unwrap_or(self).get(BROKER_SETTINGS).await)?;
            Ok(all.and_then(|all| Some(!matches!(all[PAYLOAD_PROCESSORS].as_str()?, "" | "[]"))))
        };
        self.config.payload_processors.get(owner, since, |it| Box::pin(read(it))).await
    }

    /// What is at `path`, below `/admin/v2/`; null where nothing is set.
    pub(super) async fn get(&self, path: &str) -> Result<Value, PulsarError> {
        self.call(Method::GET, path, String::new()).await
    }

    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Value, PulsarError> {
        self.request(method, path, body).await?.ok()
    }

    /// Returns the response of the first host that can be reached, whatever its status. It retries
    /// while the broker limits the request rate, and a read also while it unloads the topic.
    ///
    /// Its type is erased, because the callers' futures would exceed the compiler's recursion limit.
    pub(super) fn request<'b>(
        &'b self,
        method: Method,
        path: &'b str,
        body: String,
    ) -> BoxFuture<'b, Result<Reply, PulsarError>> {
        Box::pin(async move {
            let (start, mut delays) = (Instant::now(), RETRY.delays());
            loop {
                let reply = self.try_hosts(&method, path, &body).await?;
                let retry_timeout = match reply.status {
                    StatusCode::TOO_MANY_REQUESTS => self.config.request_timeout,
                    // A late write could follow that of an anchor's next owner.
                    _ if method != Method::GET || reply.lacks_transactions() => Duration::ZERO,
                    status if status.is_server_error() || reply.is_transient() => UNLOAD_TIME,
                    _ => Duration::ZERO,
                };
                let Some(delay) = delays.next().filter(|_| start.elapsed() < retry_timeout) else {
                    return Ok(reply);
                };
                tokio::time::sleep(delay.mul_f64(0.5 + fastrand::f64())).await;
            }
        })
    }

    async fn try_hosts(
        &self,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<Reply, PulsarError> {
        let (first, start) = (self.config.admin_turn.load(Ordering::Relaxed), Instant::now());
        let rounds = match &*self.config.admin_contact.lock() {
            Contact::Failed(error, until) if start < *until => return Err(error.clone()),
            // A broker that has just started is slow to answer its first request.
            Contact::Untried => 2,
            _ => 1,
        };
        let mut turn = first;
        loop {
            let host = &self.hosts[turn % self.hosts.len()];
            let reply = self.follow(host, method, path, body).await;
            turn += 1;
            if !matches!(reply, Err(PulsarError::Link { .. }))
                || turn == first + rounds * self.hosts.len()
            {
                let mut contact = self.config.admin_contact.lock();
                match (&reply, &*contact) {
                    (Ok(_), _) => *contact = Contact::Responded,
                    (
                        Err(error @ PulsarError::Link { .. }),
                        Contact::Untried | Contact::Failed(..),
                    ) => {
                        *contact = Contact::Failed(error.clone(), start + start.elapsed() * 2);
                    }
                    _ => {}
                }
                return reply;
            }
            self.config.admin_turn.store(turn, Ordering::Relaxed);
        }
    }

    /// Follows redirects.
    async fn follow(
        &self,
        host: &Address,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<Reply, PulsarError> {
        let version = match path {
            _ if path.starts_with('/') => "",
            _ if path.starts_with(TRANSACTIONS) => "/v3/",
            _ => "/v2/",
        };
        let mut target = format!("{}/admin{version}{path}", self.prefix);
        let mut address = host.clone();
        for redirects in 0..REDIRECTS_MAX {
            let exchange = self.exchange(&address, method.clone(), &target, body.to_owned());
            let response = exchange.await?;
            match (response.status(), self.redirect(&response)) {
                (StatusCode::TEMPORARY_REDIRECT, Some(next)) => (address, target) = next,
                (status, _) => {
                    let (head, body) = response.into_parts();
                    let (bytes, body) =
                        (body.len(), serde_json::from_slice(&body).unwrap_or(Value::Null));
                    let redirected_to = (redirects > 0).then_some(address);
                    return Ok(Reply { status, headers: head.headers, body, bytes, redirected_to });
                }
            }
        }
        Err(PulsarError::link(host, format!("too many redirects (more than {REDIRECTS_MAX})")))
    }

    /// Where a broker sends the request on to; never out of TLS, since the token goes with it.
    fn redirect(&self, response: &Response<Bytes>) -> Option<(Address, String)> {
        let (address, target) = http::split_url(response.headers().get(LOCATION)?.as_bytes())?;
        (address.tls || !self.hosts[0].tls).then_some((address, target))
    }

    async fn exchange(
        &self,
        address: &Address,
        method: Method,
        target: &str,
        body: String,
    ) -> Result<Response<Bytes>, PulsarError> {
        tracing::trace!(%address, %method, target, "admin request");
        let token = self.config.token().await?;
        let send = async |mut connection: http::Connection| {
            let mut request = Request::builder()
                .method(&method)
                .uri(target)
                .header(CONTENT_TYPE, "application/json");
            if let Some(token) = &token {
                request = request.header(AUTHORIZATION, format!("Bearer {token}"));
            }
            let response = connection.exchange(request, body.clone(), BODY_BYTES_MAX).await?;
            self.config.admin_connections.put(connection);
            Ok(response)
        };
        let exchange = async {
            // The server may have closed an idle connection, and only a read can be repeated.
            if method == Method::GET
                && let Some(idle) = self.config.admin_connections.take(address)
                && let Ok(response) = send(idle).await
            {
                return Ok(response);
            }
            send(http::Connection::open(self.config.dial(address).await?, address).await?).await
        };
        let response = self.config.in_time(address, exchange).await?;
        // A broker also returns 401 for a missing permission, but then gives a reason in JSON.
        let is_login = || {
            serde_json::from_slice::<Value>(response.body())
                .map_or(true, |body| body["reason"].is_null())
        };
        if let Some(token) =
            token.filter(|_| response.status() == StatusCode::UNAUTHORIZED && is_login())
        {
            self.config.discard_token(token.as_bytes());
        }
        Ok(response)
    }
}

impl Admin<'_> {
    /// The policy that is in force for a topic: the local one, the global one, the namespace's or the
    /// brokers'. With `applied=true`, a broker considers only one of the first two.
    pub(super) async fn applied_policy<
        E: From<PulsarError>,
        F: Future<Output = Result<Value, E>>,
    >(
        &self,
        (topic, name): (&str, &str),
        get: impl Fn(String) -> F,
    ) -> Result<Value, E> {
        let path = format!("persistent/{}/{name}", topic_path(root(topic))?);
        let (applied, local) =
            (format!("{path}?applied=true&isGlobal=true"), get(path.clone()).await?);
        let Value::Object(local) = local else {
            return if local.is_null() || local == "UNDEFINED" {
                get(applied).await
            } else {
                Ok(local)
            };
        };
        if name != QUOTAS {
            return Ok(local.into());
        }
        // Asking for the applied quotas makes a broker add its defaults to the namespace's policies.
        let levels = match self.default_policy(name).await? {
            Value::Null => vec![get(applied).await?],
            defaults => {
                let [tenant, namespace, _] = topic_parts(topic)?;
                let wider = get(format!("namespaces/{tenant}/{namespace}/{name}")).await?;
                vec![defaults, wider, get(format!("{path}?isGlobal=true")).await?]
            }
        };
        Ok(levels.iter().filter_map(Value::as_object).flat_map(Clone::clone).chain(local).collect())
    }
}

/// `tenant/namespace/topic`, as paths have it.
pub(super) fn topic_path(topic: &str) -> Result<String, PulsarError> {
    let [tenant, namespace, own] = topic_parts(topic)?;
    Ok(format!("{tenant}/{namespace}/{}", escaped(own)))
}

/// A name as one segment of a path, or as the value of a query parameter.
pub(super) fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
/// What a 401 without a reason means. A broker gives one for a missing permission.
#[doc(hidden)]
pub const NOT_LOGGED_IN: &str =
    "the token is missing, invalid or expired, or a client certificate needs an https URL";
/// The only resource that is below `/admin/v3/`.
const TRANSACTIONS: &str = "transactions";
pub(super) const QUOTAS: &str = "backlogQuotaMap";
const DEFAULTS_TIME: Duration = Duration::from_secs(60);
const BROKER_SETTINGS: &str = "brokers/configuration/runtime";
const PAYLOAD_PROCESSORS: &str = "brokerEntryPayloadProcessors";
/// The partitions of a topic share a response for so long. A broker takes longer to restart.
const SHARED_TIME: Duration = Duration::from_secs(2);
const RETURNED: &str = "the admin API returned";
const UNLOAD_TIME: Duration = Duration::from_secs(2);
const RETRY: Backoff =
    Backoff { first: Duration::from_millis(50), longest: Duration::from_millis(500) };
const REDIRECTS_MAX: usize = 8;
/// Topic lists, internal stats and messages can be large.
const BODY_BYTES_MAX: usize = 64 << 20;
