//! Lets several processes divide the topics of a region on BookKeeper.

use std::sync::Arc;

use georepl_cursor::CloseError;

use super::error::message;
use super::handle::Region;
use super::tenure::Tenure;

impl Region {
    /// The topics whose ownership lease this process holds. Empty unless the region is on BookKeeper.
    pub fn leased_topics(&self) -> Vec<String> {
        match &self.tenure {
            Tenure::Claims(owners) => owners.topics(),
            Tenure::Memory | Tenure::Directory(_) => Vec::new(),
        }
    }

    /// Closes a topic and gives up its ownership, so that another process can open it at once. Stop
    /// its replications first. It completes even if the future is dropped.
    ///
    /// # Errors
    /// The topic did not close cleanly. Its next owner recovers it.
    pub async fn release(&self, topic: &str) -> Result<(), crate::error::Error> {
        self.release_topic(topic).await.map_err(crate::error::Error::other)
    }

    /// [`release`](Self::release) with only the error's message.
    #[doc(hidden)]
    pub async fn release_topic(&self, topic: &str) -> Result<(), Arc<str>> {
        let mut place = self.topics.hold(topic).await.map_err(message)?;
        let (tenure, name) = (self.tenure.clone(), topic.to_owned());
        let releasing = tokio::spawn(async move {
            let Some(open) = place.clone() else { return Ok(()) };
            let closed = open.ledger().close().await;
            // A topic that has lost entries stays, and refuses every request.
            if !matches!(closed, Err(CloseError::Lost { .. })) {
                *place = None;
            }
            tenure.release(&name).await;
            closed.map_err(message)
        });
        releasing.await.unwrap_or_else(|error| Err(message(error)))
    }
}
