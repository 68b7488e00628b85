//! Lets several processes divide the topics of a region on BookKeeper.

use georepl_cursor::CloseError;

use super::handle::Region;
use super::tenure::Tenure;
use crate::error::Error;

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
    pub async fn release(&self, topic: &str) -> Result<(), Error> {
        let mut place = self.topics.hold(topic).await.map_err(Error::other)?;
        let (tenure, name) = (self.tenure.clone(), topic.to_owned());
        let releasing = tokio::spawn(async move {
            let Some(open) = place.clone() else { return Ok(()) };
            let closed = open.ledger().close().await;
            // A topic that has lost entries stays, and refuses every request.
            if !matches!(closed, Err(CloseError::Lost { .. })) {
                *place = None;
            }
            tenure.release(&name).await;
            closed.map_err(Error::other)
        });
        releasing.await.map_err(Error::other)?
    }
}
