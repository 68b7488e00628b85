//! Lists, checks, recovers and deletes ledgers.

mod reports;

use std::fmt;
use std::sync::Arc;

use futures::{StreamExt, future, stream};
use georepl_cursor::{Claim, Owner, claim};
use georepl_storage::{
    BookieId, EntryId, LedgerClient, LedgerId, LedgerMetadata, LedgerState, MetadataStore,
    Password, decode_metadata, ledger_key, recover,
};
use tokio::sync::watch;

pub use self::reports::{Ensemble, FragmentCheck, LedgerCheck, LedgerInfo, Quorums, Replicas};
use super::Admin;
use super::status::BookieState;
use crate::error::{Error, ErrorKind};
use crate::source::Mode;

const CONCURRENT_METADATA_READS: usize = 64;

/// The administration of ledgers. On a BookKeeper cluster it covers those of all clients.
#[derive(Clone)]
pub struct Ledgers {
    client: LedgerClient,
    store: Arc<dyn MetadataStore>,
    /// Knows the embedded bookies that are missing or have failed.
    admin: Option<Admin>,
}

impl Admin {
    /// The ledgers of the region's storage.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if the source is no region.
    pub fn ledgers(&self) -> Result<Ledgers, Error> {
        let region = self.try_region()?;
        let ledgers = Ledgers::new(region.client().clone(), region.store());
        Ok(Ledgers { admin: Some(self.clone()), ..ledgers })
    }
}

impl Ledgers {
    /// The ledgers of any storage. It needs no region.
    #[doc(hidden)]
    pub fn new(client: LedgerClient, store: Arc<dyn MetadataStore>) -> Self {
        Self { client, store, admin: None }
    }

    /// The client, for reading and writing entries.
    #[doc(hidden)]
    pub fn client(&self) -> &LedgerClient {
        &self.client
    }

    /// The IDs of all ledgers, sorted.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn ids(&self) -> Result<Vec<LedgerId>, Error> {
        let names = self.store.children("ledgers").await.map_err(Error::other)?;
        Ok(names.iter().filter_map(|name| LedgerId::of_name(name)).collect())
    }

    /// All ledgers, sorted. One with damaged metadata has the state `unreadable`.
    ///
    /// # Errors
    /// The ledgers cannot be listed.
    pub async fn list(&self) -> Result<Vec<LedgerInfo>, Error> {
        let infos = self.ids().await?.into_iter().map(|ledger| self.listed(ledger));
        let infos = stream::iter(infos).buffered(CONCURRENT_METADATA_READS);
        Ok(infos.filter_map(future::ready).collect().await)
    }

    /// `None` if the ledger was deleted since it was listed.
    async fn listed(&self, ledger: LedgerId) -> Option<LedgerInfo> {
        match self.info(ledger).await {
            Err(error) if error.kind() != ErrorKind::NotFound => Some(LedgerInfo {
                ledger: ledger.get(),
                state: "unreadable".to_owned(),
                reason: Some(error.to_string()),
                ..LedgerInfo::default()
            }),
            info => info.ok(),
        }
    }

    /// A report on one ledger's metadata.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`], or the metadata cannot be read.
    pub async fn info(&self, ledger: LedgerId) -> Result<LedgerInfo, Error> {
        Ok(LedgerInfo::new(ledger, &self.metadata(ledger).await?))
    }

    /// One ledger's metadata.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`], or the metadata cannot be read.
    #[doc(hidden)]
    pub async fn metadata(&self, ledger: LedgerId) -> Result<LedgerMetadata, Error> {
        let Some(stored) = self.store.get(&ledger_key(ledger)).await.map_err(Error::other)? else {
            let message = format!("there is no ledger {ledger}; see georepl ledger list");
            return Err(Error::new(ErrorKind::NotFound, message));
        };
        decode_metadata(&stored.value)
            .map_err(|error| Error::other(format!("the metadata of ledger {ledger}: {error}")))
    }

    /// Reads every replica of every entry. `on_progress` gets the number of entries checked so far.
    /// A check that fails has the state `unknown`. Cancel-safe.
    pub async fn check(&self, ledger: LedgerId, on_progress: impl Fn(u64) + Send) -> LedgerCheck {
        let checked = move |last| on_progress(EntryId::following(Some(last)).get());
        match self.client.check(ledger, checked).await {
            Ok(report) => LedgerCheck::new(&report),
            Err(error) => LedgerCheck {
                ledger: ledger.get(),
                state: "unknown".to_owned(),
                reason: Some(error.to_string()),
                ..LedgerCheck::default()
            },
        }
    }

    /// Fences a ledger, closes it at its last entry, and returns the number of its entries. A dry
    /// run returns the number of confirmed entries, which recovery may exceed.
    ///
    /// `assume_intact` names bookies whose responses count although their cookie was recreated or they were renewed.
    /// The ledger then ends before the first entry above the LAC that no responding bookie has.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`] if the ledger is open or `assume_intact` is not empty,
    /// [`ErrorKind::NotFound`], or too few bookies respond.
    #[doc(hidden)]
    pub async fn recover(
        &self,
        ledger: LedgerId,
        password: &Password,
        assume_intact: &[BookieId],
        progress: &watch::Sender<recover::Progress>,
        mode: Mode,
    ) -> Result<u64, Error> {
        let metadata = self.metadata(ledger).await?;
        if !assume_intact.is_empty() {
            self.require_members(ledger, &metadata)?;
            let bookies: Vec<_> = assume_intact.iter().map(ToString::to_string).collect();
            mode.guard(format!(
                "ledger {ledger} would be fenced, and can lose acknowledged entries if {} lost data, \
                 even later ones that other bookies have; start all other bookies first",
                bookies.join(" or ")
            ))?;
        }
        if metadata.state() == LedgerState::Open {
            mode.guard(format!("ledger {ledger} is open, and its writer would be fenced"))?;
        }
        let reader = if mode.applies() {
            let intact = assume_intact.to_vec();
            let recovery = self.client.recover_assuming_intact(ledger, password, intact, progress);
            let reader = recovery.await.map_err(Error::other)?;
            tracing::warn!(%ledger, ?assume_intact, "an operator recovered the ledger");
            reader
        } else {
            self.client.open(ledger, password).await.map_err(Error::other)?
        };
        Ok(EntryId::following(reader.last_add_confirmed()).get())
    }

    /// Renewed bookies deny every entry. They must not close a ledger while a bookie that has its entries is away.
    fn require_members(&self, ledger: LedgerId, metadata: &LedgerMetadata) -> Result<(), Error> {
        let is_member = |id: &str| metadata.last_ensemble().1.iter().any(|it| it.as_str() == id);
        let mut bookies = self.admin.iter().flat_map(Admin::bookies);
        let away = bookies.find(|it| {
            matches!(it.state, BookieState::Missing | BookieState::Failed) && is_member(&it.bookie)
        });
        match away {
            Some(away) if !matches!(metadata.state(), LedgerState::Closed(_)) => {
                Err(Error::other(format!(
                    "bookie {} is unavailable, and may have the only replicas of ledger {ledger}; \
                     restore its files, or renew it if they are lost; see georepl status",
                    away.bookie
                )))
            }
            _ => Ok(()),
        }
    }

    /// Deletes a ledger, even if a topic or a cursor needs it. Returns its former metadata.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`], which names the ledger's user, or [`ErrorKind::NotFound`].
    pub async fn delete(&self, ledger: LedgerId, mode: Mode) -> Result<LedgerInfo, Error> {
        let metadata = self.metadata(ledger).await?;
        let info = LedgerInfo::new(ledger, &metadata);
        // A forced deletion must work even if the topic's metadata is unreadable.
        if mode == Mode::Guarded {
            let claim = claim(&*self.store, ledger, &metadata).await.map_err(Error::other)?;
            mode.guard(cost_of_deletion(&info, Owner::of(&metadata), claim))?;
        }
        if mode.applies() {
            self.client.delete(ledger).await.map_err(Error::other)?;
            tracing::warn!(%ledger, entries = info.entries, "an operator deleted the ledger");
        }
        Ok(info)
    }
}

impl fmt::Debug for Ledgers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ledgers").finish_non_exhaustive()
    }
}

fn cost_of_deletion(info: &LedgerInfo, owner: Option<Owner>, claim: Claim) -> String {
    let ledger = info.ledger;
    let entries = match info.entries {
        None => "all its entries".to_owned(),
        Some(1) => "its 1 entry".to_owned(),
        Some(entries) => format!("its {entries} entries"),
    };
    let Some(Owner { topic, cursor }) = owner else {
        return format!("ledger {ledger} belongs to no topic; {entries} would be lost");
    };
    match (claim, cursor) {
        (Claim::Kept, None) => {
            let also = if info.entries.is_none() { ", and the topic would not open" } else { "" };
            format!(
                "topic {topic} uses ledger {ledger}; {entries} would be lost to every cursor that \
                 has not acknowledged them{also}"
            )
        }
        (Claim::Kept, Some(cursor)) => format!(
            "cursor {cursor} of topic {topic} stores its acknowledgements in ledger {ledger}; \
             entries would be redelivered"
        ),
        (Claim::Abandoned | Claim::AbandonedEmpty, cursor) => {
            let cursor = cursor.map_or_else(String::new, |cursor| format!("cursor {cursor} of "));
            format!(
                "{cursor}topic {topic} created ledger {ledger} but does not use it; {entries} \
                 would be lost"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use georepl_cursor::{ManagedCursor, StartAt};
    use georepl_replicator::EmbeddedTopics;

    use super::*;
    use crate::region::Region;

    const TOPIC: &str = "persistent://public/default/orders";

    async fn refusal(ledgers: &Ledgers, ledger: LedgerId) -> String {
        let refused = ledgers.delete(ledger, Mode::Guarded).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Unconfirmed);
        refused.to_string()
    }

    #[tokio::test]
    async fn guarded_deletion_names_the_user_of_the_ledger_and_the_loss() {
        let region = Region::builder().in_memory();
        let ledgers = Ledgers::new(region.client().clone(), region.store());
        let topic = region.topic(TOPIC).await.unwrap();
        let log = topic.ledger();
        let first = log.append("one".into()).await.unwrap();
        let cursor = ManagedCursor::open(log, "reader", StartAt::Earliest).await.unwrap();
        cursor.mark_delete(first).await.unwrap();
        let infos = ledgers.list().await.unwrap();
        let of_cursor = infos.iter().find(|info| info.custom.contains_key("pulsar/cursor"));
        let of_cursor = LedgerId(of_cursor.expect("a snapshot is stored").ledger);
        let text = refusal(&ledgers, first.ledger).await;
        let uses = format!("topic {TOPIC} uses ledger {}; all its entries", first.ledger);
        assert!(text.starts_with(&uses) && text.contains("would not open"), "{text}");
        let text = refusal(&ledgers, of_cursor).await;
        assert!(text.starts_with(&format!("cursor reader of topic {TOPIC} stores")), "{text}");
        assert!(text.ends_with(&format!("ledger {of_cursor}; entries would be redelivered")));
        log.close().await.unwrap();
        let text = refusal(&ledgers, first.ledger).await;
        assert!(text.contains("; its 1 entry would be lost to every cursor"), "{text}");
        assert!(!text.contains("would not open"), "{text}");
        ledgers.delete(first.ledger, Mode::DryRun).await.unwrap();
        ledgers.delete(first.ledger, Mode::Force).await.unwrap();
        assert_eq!(ledgers.metadata(first.ledger).await.unwrap_err().kind(), ErrorKind::NotFound);
    }
}
