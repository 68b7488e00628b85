//! Finds a topic's open transactions.

use georepl_cursor::Place;
use hyper::StatusCode;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::paths::{TRANSACTIONS, escaped, topic_path, topic_resource};
use super::topics::SHARED_TIME;
use super::{Admin, AdminError};
use crate::pulsar::client::broker_text::Phrase;
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::client::ledgers::parse_place;
use crate::pulsar::wire::ServerError;

const LOADS_MAX: usize = 3;

/// When a broker last responded that its transaction coordinator is disabled.
#[derive(Default)]
struct Disabled(Mutex<Option<Instant>>);

/// Of a transaction buffer, or of a subscription's pending acknowledgements.
#[derive(Deserialize)]
struct Stats {
    state: String,
    /// Pulsar 2.10 lacks it.
    #[serde(rename = "ongoingTxnSize")]
    open: Option<u64>,
    /// Only a buffer has it.
    #[serde(rename = "maxReadPosition")]
    last_visible: Option<String>,
}

impl Admin<'_> {
    /// False only if the broker responds that its transaction coordinator is disabled.
    pub(crate) async fn may_have_transactions(self, topic: &str) -> Result<bool, AdminError> {
        match self.get(&buffer_path(topic)?).await {
            Err(AdminError::Rejected(rejection)) => {
                Ok(!rejection.says(Phrase::TransactionsDisabled))
            }
            response => response.map(|_| true),
        }
    }

    /// The open transactions that have published to the topic.
    pub(super) async fn buffered_transactions(self, topic: &str) -> Result<u64, AdminError> {
        self.count_open(topic, &buffer_path(topic)?).await
    }

    /// Whether an open transaction has acknowledged entries of a subscription. The broker withholds
    /// them, and no cursor shows that.
    pub(crate) async fn has_pending_acks(
        self,
        topic: &str,
        subscription: &str,
    ) -> Result<bool, AdminError> {
        let name = escaped(subscription);
        let path = format!("{TRANSACTIONS}/pendingAckStats/{}/{name}", topic_path(topic)?);
        Ok(self.count_open(topic, &path).await? > 0)
    }

    /// Where the entries begin that an open transaction hides from every reader. `None` if the broker reports none.
    pub(crate) async fn hidden_from(self, topic: &str) -> Result<Option<Place>, AdminError> {
        let stats = self.transaction_stats(topic, &buffer_path(topic)?).await?;
        Ok(stats.filter(|it| it.open > Some(0)).and_then(|it| parse_place(&it.last_visible?)))
    }

    /// `None` if transactions are disabled.
    async fn transaction_stats(self, topic: &str, path: &str) -> Result<Option<Stats>, AdminError> {
        let disabled = self.config.cache::<Disabled>();
        if disabled.0.lock().is_some_and(|time| time.elapsed() < SHARED_TIME) {
            return Ok(None);
        }
        let mut stats = self.read(path).await;
        // These routes know only the loaded topics. After a bundle has moved, `stats` loads the topic.
        for _ in 0..LOADS_MAX {
            if stats.as_ref().is_err_and(|error| error.has_status(StatusCode::NOT_FOUND)) {
                self.get(&topic_resource(topic, "stats")?).await?;
                stats = self.read(path).await;
            }
        }
        match stats {
            Err(error) if error.says(Phrase::TransactionsDisabled) => {
                *disabled.0.lock() = Some(Instant::now());
                Ok(None)
            }
            stats => stats.map(Some),
        }
    }

    async fn count_open(self, topic: &str, path: &str) -> Result<u64, AdminError> {
        let Some(stats) = self.transaction_stats(topic, path).await? else { return Ok(0) };
        match (&*stats.state, stats.open) {
            ("Initializing", _) => {
                let message = format!("the broker is loading the transactions of {topic}");
                Err(PulsarError::Server { code: ServerError::ServiceNotReady, message }.into())
            }
            (_, Some(count)) => Ok(count),
            // No transactional client has ever used it.
            ("None" | "NoSnapshot", None) => Ok(0),
            (_, None) => Err(self.lacks(
                "does not report open transactions, and a transactional client has used this topic; \
                 upgrade the source to 2.11 or later",
            ).await),
        }
    }
}

fn buffer_path(topic: &str) -> Result<String, PulsarError> {
    Ok(format!("{TRANSACTIONS}/transactionBufferStats/{}", topic_path(topic)?))
}
