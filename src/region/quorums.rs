//! The ensemble size and quorums that are stored with a region.

use georepl_storage::{Expected, MetadataError, MetadataStore, QuorumSizes};

use super::handle::Region;

/// The metadata key. Its value is a JSON array: ensemble size, write quorum, ack quorum.
const KEY: &str = "quorums";

/// Why a region's quorums were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SetQuorumsError {
    /// The region could not create a ledger with them.
    #[error(
        "an ensemble of {ensemble} needs more than the region's {bookies} bookies; choose a smaller one"
    )]
    TooFewBookies {
        /// The requested ensemble size.
        ensemble: usize,
        /// The bookies that are available.
        bookies: usize,
    },
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// The stored quorums, or `default`.
pub(super) async fn stored(
    store: &dyn MetadataStore,
    default: QuorumSizes,
) -> Result<QuorumSizes, MetadataError> {
    let Some(stored) = store.get(KEY).await? else { return Ok(default) };
    let sizes = serde_json::from_slice(&stored.value).ok();
    let sizes =
        sizes.and_then(|(ensemble, write, ack)| QuorumSizes::new(ensemble, write, ack).ok());
    Ok(sizes.unwrap_or_else(|| {
        tracing::warn!("the stored quorums are invalid, so the default applies; set them again");
        default
    }))
}

impl Region {
    /// The ensemble size and quorums of new ledgers.
    pub fn quorums(&self) -> QuorumSizes {
        *self.quorums.lock()
    }

    /// Stores the quorums of new ledgers. They override [`RegionBuilder::ledgers`](super::RegionBuilder::ledgers), also
    /// when the region is opened again. Existing ledgers keep theirs. Other processes on the same cluster read them
    /// when they next open the region.
    ///
    /// # Errors
    /// [`SetQuorumsError`]; the call may be repeated.
    pub async fn set_quorums(&self, sizes: QuorumSizes) -> Result<(), SetQuorumsError> {
        let (ensemble, bookies) = (sizes.ensemble(), self.registered().len());
        if ensemble > bookies {
            return Err(SetQuorumsError::TooFewBookies { ensemble, bookies });
        }
        let found = self.store.get(KEY).await?;
        let expected = found.map_or(Expected::Absent, |found| Expected::Version(found.version));
        let value = format!("[{ensemble},{},{}]", sizes.write(), sizes.ack());
        self.store.put(KEY, value.into(), expected).await?;
        *self.quorums.lock() = sizes;
        for place in self.topics.places() {
            if let Some(topic) = &*place.lock().await {
                topic.ledger().set_quorums(self.quorums());
            }
        }
        Ok(())
    }
}
