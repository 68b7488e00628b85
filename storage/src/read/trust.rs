//! Collects the evidence for a ledger's [`Trust`] from the metadata store and the bookies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::record::Core;
use crate::entry::Digester;
use crate::id::{BookieId, Instance, LedgerId};
use crate::mailbox::Mailbox;
use crate::metadata::underreplication::{Marker, marker_key};
use crate::metadata::{LedgerMetadata, LedgerState, MetadataError, ledger_key};
use crate::registry::RegisteredBookie;
use crate::replica::verified;
use crate::transport::{CompletionSink, Request, RequestBody, RequestId, Response};
use crate::trust::{REFILLED, Trust};

/// The record of an open ledger's refills. One that cannot be read proves nothing.
async fn refills(core: &Core, ledger: LedgerId) -> Result<String, MetadataError> {
    let key = format!("{REFILLED}/{}", ledger.name());
    match core.metadata(&key, core.store.get(&key)).await {
        Err(MetadataError::NotAuthorized { .. }) | Ok(None) => Ok(String::new()),
        Ok(Some(found)) => Ok(String::from_utf8_lossy(&found.value).into_owned()),
        Err(error) => Err(error),
    }
}

fn parse(line: &str) -> Option<(BookieId, Instance)> {
    let (instance, bookie) = line.split_once(' ')?;
    Some((bookie.into(), Instance(instance.parse().ok()?)))
}

impl Trust {
    /// Reads what the store knows. A ledger that records all its instances needs no request.
    pub(crate) async fn load(
        core: &Core,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
    ) -> Result<Self, MetadataError> {
        if metadata.records_instances() {
            return Ok(Self::default());
        }
        let key = ledger_key(ledger);
        let created = core.metadata(&key, core.store.newest_instance_at_creation(&key)).await?;
        let (mut proven, mut changed) = (metadata.witnesses(), None);
        if created.is_some() {
            let mut doubted_before = BTreeSet::new();
            if !matches!(metadata.state(), LedgerState::Closed(_)) {
                changed = core.metadata(&key, core.store.newest_instance_at_change(&key)).await?;
                let record = refills(core, ledger).await?;
                doubted_before
                    .extend(record.lines().filter_map(|it| parse(it.strip_prefix("doubted ")?)));
                for (bookie, instance) in record.lines().filter_map(parse) {
                    let newest = proven.entry(bookie).or_default();
                    *newest = Some(instance).max(*newest);
                }
            }
            return Ok(Self { created, changed, doubted_before, proven, ..Self::default() });
        }
        let key = marker_key(ledger);
        let marker = core.metadata(&key, core.store.get(&key)).await?;
        Ok(match marker.map(|found| Marker::decode(&found.value)) {
            None => Self::default(),
            Some(Ok(marker)) => {
                Self { reported: marker.replicas.into_iter().collect(), proven, ..Self::default() }
            }
            Some(Err(_)) => Self::of_nobody(metadata),
        })
    }

    /// Doubts every member that has no recorded instance.
    pub(crate) fn of_nobody(metadata: &LedgerMetadata) -> Self {
        let reported = metadata.ensembles().values().flatten().cloned().collect();
        Self { reported, ..Self::default() }
    }

    /// Like [`load`](Self::load), and asks the newer ones of `registered` for their witness entry.
    pub(crate) async fn establish(
        core: &Core,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        digester: Digester,
        registered: &[RegisteredBookie],
    ) -> Result<Self, MetadataError> {
        let mut trust = Self::load(core, ledger, metadata).await?;
        let newer =
            registered.iter().filter(|it| trust.is_newer(metadata, &it.id, Some(it.instance)));
        let newer: Vec<_> = newer.map(|bookie| bookie.id.clone()).collect();
        trust.prove(core, ledger, metadata, digester, &newer).await;
        Ok(trust)
    }

    /// Asks `bookies` for their witness entry. Returns whether one of them has it.
    pub(crate) async fn prove(
        &mut self,
        core: &Core,
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        digester: Digester,
        bookies: &[BookieId],
    ) -> bool {
        if metadata.state() != LedgerState::Open {
            return false;
        }
        let (sizes, (key, members)) = (metadata.sizes(), metadata.last_ensemble());
        let mailbox = Arc::new(Mailbox::<Response>::new());
        let sink: Arc<dyn CompletionSink> = mailbox.clone();
        let mut waiting = BTreeMap::new();
        for (slot, bookie) in sizes.slots().zip(members).filter(|(_, it)| bookies.contains(it)) {
            let (id, entry) = (RequestId(slot.index() as u64), sizes.first_stored(slot, key));
            let body = RequestBody::Read { entry, fence: None };
            waiting.insert(id, entry);
            core.transport.submit(bookie, &mut vec![Request { id, ledger, body }], &sink);
        }
        let deadline = core.clock.instant(core.clock.now() + core.config.request_timeout);
        let (mut responses, known) = (Vec::new(), self.proven.len());
        while !waiting.is_empty()
            && tokio::time::timeout_at(deadline, mailbox.recv_into(&mut responses)).await.is_ok()
        {
            for mut response in responses.drain(..) {
                if let Some(entry) = waiting.remove(&response.id)
                    && verified(ledger, entry, &digester, &mut response.result).is_ok()
                    && self.changed.zip(response.instance).is_none_or(|(then, it)| it <= then)
                    && response.instance.is_none_or(|it| {
                        !self.doubted_before.contains(&(response.bookie.clone(), it))
                    })
                {
                    self.proven.insert(response.bookie, response.instance);
                }
            }
        }
        self.proven.len() > known
    }
}
