//! Finds out whether a cluster keeps the acknowledgements of a part of a batch.

use std::sync::Arc;

use georepl_cursor::Place;

use super::topic::Topic;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::BATCH_INDEX_ACKS;
use crate::pulsar::client::ledgers::id_before;
use crate::pulsar::client::recent::Cached;
use crate::pulsar::read::subscription::Subscriber;
use crate::pulsar::wire::AckSet;

#[derive(Default)]
struct Observed(Cached<bool>);

impl Topic {
    /// `None` if the role cannot read the setting, and this topic allows no test.
    pub(super) async fn keeps_partial_acks(&self) -> Result<Option<bool>, PulsarError> {
        if let Some(is_set) = self.admin().broker_settings().await?.flag(BATCH_INDEX_ACKS) {
            return Ok(Some(is_set));
        }
        match self
            .cluster
            .config
            .cache::<Observed>()
            .0
            .get(Box::pin(self.test_partial_acks()))
            .await
        {
            Err(error) if error.is_transient() => Err(error),
            observed => Ok(observed.ok()),
        }
    }

    /// A reader acknowledges an entry in two halves. Only a broker that has kept the first half then
    /// counts the entry as acknowledged. The entry need not be a batch.
    async fn test_partial_acks(&self) -> Result<bool, PulsarError> {
        let no_entry = || PulsarError::Unfit("the topic has no entry for the test".into());
        let last = self.internal_stats().await?.ledgers.last().ok_or_else(no_entry)?;
        let entry = id_before(Place::after(last));
        let broker = self.cluster.broker(&self.cluster.service, &self.name).await?;
        let mut subscriber = Subscriber::new(&self.cluster, &broker, &self.name).await?;
        let seat = subscriber.subscribe(&Arc::default(), entry).await?;
        let is_acked = async || Ok::<_, PulsarError>(seat.positions().await?.1 >= Some(entry));

        seat.ack_part(entry, &AckSet(vec![0b01]));
        let was_open = !is_acked().await?;
        seat.ack_part(entry, &AckSet(vec![0b10]));
        let has_kept = is_acked().await?;
        // This shows that an acknowledgement would have been visible by now.
        seat.ack_each(&[entry]);
        let is_conclusive = was_open && is_acked().await?;
        seat.leave().await?;
        is_conclusive.then_some(has_kept).ok_or_else(no_entry)
    }
}
