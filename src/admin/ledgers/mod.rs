//! Ledgers, below topics: their records, their entries, their copies.

mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, future, stream};
use georepl::Region;
use georepl::cursor::{Claim, ManagedLedgerConfig, Owner, Position, claim};
use georepl::storage::{
    CheckError, CheckReport, ClientConfig, CopyState, EntryId, FragmentReport, LedgerClient,
    LedgerId, LedgerMetadata, LedgerReader, LedgerState, MetadataStore, Password, QuorumSizes,
    decode_metadata, ledger_key, recover,
};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::consume::encode_at;
use super::framing::{Broken, Duplex, Frame, Inbox, Outbox};
use super::protocol::{
    Command, Consent, Copies, Ensemble, FragmentCheck, LedgerCheck, LedgerEnd, LedgerRecord,
    OnLedgers, Quorums, Secret,
};
use super::request::{self, HowFar, Taken, looked, telling, told};
use super::topics::guard;
use crate::config::{Cluster, strip_bom_and_cr};
use crate::control::failure::{Exit, Failure};

/// Ledgers, whether or not there is a region above them.
pub(crate) struct Ledgers {
    client: LedgerClient,
    store: Arc<dyn MetadataStore>,
    /// Of ledgers for which no other is given.
    password: Password,
    /// Of new ones, likewise.
    sizes: QuorumSizes,
}

impl Ledgers {
    /// Those of a region.
    pub(super) fn of(region: &Region) -> Self {
        let (client, config) = (region.client().clone(), region.ledgers());
        let (password, sizes) = (config.password.clone(), region.quorums());
        Self { client, store: region.store(), password, sizes }
    }

    /// Those of a cluster, whoever made them.
    pub(crate) async fn on(cluster: &Cluster) -> Result<Self, Failure> {
        let storage = cluster.connect().await?;
        let client = storage.client(ClientConfig::default());
        let ManagedLedgerConfig { password, sizes, .. } = ManagedLedgerConfig::default();
        Ok(Self { client, store: storage.store().clone(), password, sizes })
    }

    /// Carries out one command, which has to be one on ledgers.
    pub(crate) async fn serve(self, stream: Box<dyn Duplex>) {
        let Some(Taken { command, mut inbox, mut outbox }) =
            request::take(stream, |_| Ok(())).await
        else {
            return;
        };
        let outcome = match command {
            Command::Ledger(command) => self.carry_out(command, &mut inbox, &mut outbox).await,
            _ => Err(Failure::new(Exit::Usage, "only ledgers can be asked for without a region")),
        };
        request::tell(&mut outbox, outcome).await;
    }

    pub(super) async fn carry_out(
        &self,
        command: OnLedgers,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Value, Failure> {
        match command {
            OnLedgers::List => {
                let how_far = HowFar::default();
                told(looked(inbox, outbox, &how_far, self.list()).await?)
            }
            OnLedgers::Record { ledger } => told(self.record(LedgerId(ledger)).await?),
            OnLedgers::Entries { ledger, first, last, password } => {
                let reader = self.open(LedgerId(ledger), password).await?;
                told(read(&reader, first, last, inbox, outbox).await?)
            }
            OnLedgers::Write { quorums, digest, password } => {
                let password = self.password(password);
                told(self.write(quorums, digest.into(), password, inbox, outbox).await?)
            }
            OnLedgers::Check { ledgers } => told(self.check(ledgers, inbox, outbox).await?),
            OnLedgers::Recover { ledger, password, intact, consent } => {
                told(self.recover(LedgerId(ledger), password, intact, consent, outbox).await?)
            }
            OnLedgers::Delete { ledger, consent } => {
                told(self.delete(LedgerId(ledger), consent).await?)
            }
        }
    }

    /// The records of all, in the order of their ids.
    async fn list(&self) -> Result<Vec<LedgerRecord>, Failure> {
        let asked = self.ids().await?.into_iter().map(|ledger| self.listed(ledger));
        let records = stream::iter(asked).buffered(AT_ONCE);
        Ok(records.filter_map(future::ready).collect().await)
    }

    /// The record of a ledger; none if it was deleted meanwhile.
    async fn listed(&self, ledger: LedgerId) -> Option<LedgerRecord> {
        match self.metadata(ledger).await {
            Ok(found) => found.map(|metadata| record(ledger, &metadata)),
            Err(failure) => Some(unreadable(ledger, failure)),
        }
    }

    async fn record(&self, ledger: LedgerId) -> Result<LedgerRecord, Failure> {
        Ok(record(ledger, &self.existing(ledger).await?))
    }

    /// Looks at every copy of these ledgers, or of all, until told to stop.
    async fn check(
        &self,
        ledgers: Vec<u64>,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Vec<LedgerCheck>, Failure> {
        let detail = if ledgers.is_empty() { Detail::Findings } else { Detail::All };
        let chosen = match detail {
            Detail::Findings => self.ids().await?,
            Detail::All => ledgers.into_iter().map(LedgerId).collect(),
        };
        let of = chosen.len();
        let how_far = HowFar::default();
        let mut reports = Vec::new();
        let check = async {
            for ledger in chosen {
                // One that was deleted since all were listed is none to check.
                if detail == Detail::Findings && matches!(self.metadata(ledger).await, Ok(None)) {
                    continue;
                }
                let before = reports.len();
                let looked_at = |last| {
                    let entries = EntryId::following(Some(last)).get();
                    let ledger = ledger.get();
                    how_far.send_replace(
                        json!({ "checked": before, "of": of, "ledger": ledger, "entries": entries }),
                    );
                };
                let report = self.client.check(ledger, looked_at).await;
                let report = report.map(|report| checked(&report, detail));
                reports.push(report.unwrap_or_else(|error| unchecked(ledger, &error)));
                how_far.send_replace(json!({ "checked": reports.len(), "of": of }));
            }
        };
        tokio::select! {
            biased;
            () = inbox.end() => {}
            () = telling(outbox, how_far.subscribe(), Value::clone, check) => {}
        }
        Ok(reports)
    }

    /// Finds out where a ledger ends, and closes it there.
    async fn recover(
        &self,
        ledger: LedgerId,
        password: Option<Secret>,
        intact: Vec<String>,
        consent: Consent,
        outbox: &mut Outbox,
    ) -> Result<LedgerEnd, Failure> {
        let metadata = self.existing(ledger).await?;
        if !intact.is_empty() {
            guard(consent, || {
                format!(
                    "ledger {ledger} would be fenced, and can lose acknowledged entries if {} lost data",
                    intact.join(" or ")
                )
            })?;
        }
        if metadata.state() == LedgerState::Open {
            guard(consent, || {
                format!("ledger {ledger} is open, and whoever writes it would be fenced")
            })?;
        }
        let password = self.password_for(&metadata, password);
        let intact = intact.into_iter().map(Into::into).collect();
        let (sender, progress) = watch::channel(recover::Progress::default());
        let how_far = |progress: &recover::Progress| {
            let found = EntryId::following(progress.last_entry).get();
            json!({ "found": found, "written_back": progress.entries_written_back })
        };
        let recovery = self.client.recover_assuming_intact(ledger, &password, intact, &sender);
        let reader = telling(outbox, progress, how_far, recovery).await.map_err(Failure::failed)?;
        Ok(LedgerEnd {
            ledger: ledger.get(),
            entries: EntryId::following(reader.last_add_confirmed()).get(),
        })
    }

    /// Deletes a ledger, whoever needs it.
    async fn delete(&self, ledger: LedgerId, consent: Consent) -> Result<LedgerRecord, Failure> {
        let metadata = self.existing(ledger).await?;
        let deleted = record(ledger, &metadata);
        if consent == Consent::Missing {
            let claim = claim(&*self.store, ledger, &metadata).await.map_err(Failure::failed)?;
            let lost = lost_with(&deleted, Owner::of(&metadata), claim);
            guard(consent, || lost)?;
        }
        self.client.delete(ledger).await.map_err(Failure::failed)?;
        Ok(deleted)
    }

    async fn ids(&self) -> Result<Vec<LedgerId>, Failure> {
        let names = self.store.children("ledgers").await.map_err(Failure::failed)?;
        Ok(names.iter().filter_map(|name| LedgerId::of_name(name)).collect())
    }

    async fn metadata(&self, ledger: LedgerId) -> Result<Option<LedgerMetadata>, Failure> {
        let stored = self.store.get(&ledger_key(ledger)).await.map_err(Failure::failed)?;
        let decoded = stored.map(|stored| decode_metadata(&stored.value)).transpose();
        decoded.map_err(|error| Failure::failed(format!("the record of ledger {ledger}: {error}")))
    }

    async fn existing(&self, ledger: LedgerId) -> Result<LedgerMetadata, Failure> {
        let missing =
            || Failure::failed(format!("there is no ledger {ledger}; see georepl ledger list"));
        self.metadata(ledger).await?.ok_or_else(missing)
    }

    async fn open(
        &self,
        ledger: LedgerId,
        password: Option<Secret>,
    ) -> Result<LedgerReader, Failure> {
        let password = self.password_for(&self.existing(ledger).await?, password);
        self.client.open(ledger, &password).await.map_err(Failure::failed)
    }

    /// Keeps a password file's byte order mark and `\r` only if the ledger was created with them.
    fn password_for(&self, metadata: &LedgerMetadata, given: Option<Secret>) -> Password {
        match given {
            Some(Secret(text)) if !metadata.admits(&text.as_str().into()) => {
                strip_bom_and_cr(&text).into()
            }
            given => self.password(given),
        }
    }

    fn password(&self, given: Option<Secret>) -> Password {
        given.map_or_else(|| self.password.clone(), |Secret(text)| text.as_str().into())
    }
}

/// How much is told of a ledger that is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// What is wrong.
    Findings,
    /// Every fragment and every copy.
    All,
}

/// A record that says nothing. The others are told all the same.
fn unreadable(ledger: LedgerId, failure: Failure) -> LedgerRecord {
    LedgerRecord {
        ledger: ledger.get(),
        state: "unreadable".to_owned(),
        reason: Some(failure.message),
        format: None,
        digest: None,
        created: None,
        quorums: None,
        entries: None,
        bytes: None,
        ensembles: Vec::new(),
        custom: BTreeMap::new(),
    }
}

/// Sends confirmed entries of a ledger.
async fn read(
    reader: &LedgerReader,
    first: u64,
    last: Option<u64>,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<LedgerEnd, Failure> {
    let gone = |error: Broken| Failure::new(Exit::Unreachable, error);
    let end = asked_for(reader, first, last)?;
    let mut next = first;
    while next < end {
        let through = end.min(next + READ_ENTRIES) - 1;
        let entries = tokio::select! {
            biased;
            () = inbox.end() => break,
            entries = reader.read_readable(EntryId(next), EntryId(through)) => entries,
        };
        for entry in entries.map_err(Failure::failed)? {
            next = entry.id.get() + 1;
            let data = encode_at(Position::new(reader.id(), entry.id), &entry.payload);
            outbox.feed(Frame::Data(data)).await.map_err(gone)?;
        }
    }
    Ok(LedgerEnd { ledger: reader.id().get(), entries: next.saturating_sub(first) })
}

/// Behind the last entry to read. What was named must be there; of an empty ledger, nothing was.
fn asked_for(reader: &LedgerReader, first: u64, last: Option<u64>) -> Result<u64, Failure> {
    let (ledger, end) = (reader.id(), EntryId::following(reader.last_add_confirmed()).get());
    if last.is_some_and(|last| last < first) {
        let message =
            "the last entry comes before the first; give --first and --last in their order";
        return Err(Failure::new(Exit::Usage, message));
    }
    let named = last.or_else(|| (first > 0).then_some(first));
    if let Some(named) = named.filter(|named| *named >= end) {
        let missing = if first < end { named } else { first };
        return Err(Failure::failed(match end.checked_sub(1) {
            None => {
                format!("ledger {ledger} has no entry {missing}: it has none that is confirmed")
            }
            Some(last) => {
                format!(
                    "ledger {ledger} has no entry {missing}: it has 0 to {last}, as far as they are confirmed"
                )
            }
        }));
    }
    Ok(last.map_or(end, |last| last + 1))
}

/// Who needs a ledger, and what is lost if it is deleted.
fn lost_with(record: &LedgerRecord, owner: Option<Owner>, claim: Claim) -> String {
    let ledger = record.ledger;
    let entries = match record.entries {
        None => "all its entries".to_owned(),
        Some(1) => "its 1 entry".to_owned(),
        Some(entries) => format!("its {entries} entries"),
    };
    let Some(Owner { topic, cursor }) = owner else {
        return format!("ledger {ledger} was made for no topic; {entries} would be lost");
    };
    match (claim, cursor) {
        (Claim::Kept, None) => {
            let then = match record.entries {
                None => ", and the topic would not open any more",
                Some(_) => "",
            };
            format!(
                "topic {topic} lists ledger {ledger}; {entries} would be lost to every cursor that has not acknowledged \
                 them{then}"
            )
        }
        (Claim::Kept, Some(cursor)) => format!(
            "cursor {cursor} of topic {topic} names ledger {ledger}, which has what it has acknowledged; entries would be \
             delivered to it again"
        ),
        (Claim::Abandoned | Claim::AbandonedEmpty, None) => format!(
            "topic {topic}, for which ledger {ledger} was made, does not list it; {entries} would be lost to nobody else"
        ),
        (Claim::Abandoned | Claim::AbandonedEmpty, Some(cursor)) => format!(
            "cursor {cursor} of topic {topic}, for which ledger {ledger} was made, does not name it; {entries} would be \
             lost to nobody else"
        ),
    }
}

fn checked(report: &CheckReport, detail: Detail) -> LedgerCheck {
    let fragments = &report.fragments;
    let under_replicated = fragments.iter().map(|fragment| fragment.entries_under_replicated).sum();
    let runs = fragments.iter().flat_map(|fragment| &fragment.copies);
    let bad = runs.filter(|run| run.state != CopyState::Present).map(|run| {
        format!("entries {} to {} on {}: {}", run.first, run.last, run.bookie, run.state)
    });
    LedgerCheck {
        ledger: report.ledger.get(),
        state: state(report.state).to_owned(),
        reason: None,
        entries: EntryId::following(report.last_add_confirmed).get(),
        under_replicated,
        findings: bad.collect(),
        fragments: match detail {
            Detail::Findings => Vec::new(),
            Detail::All => fragments.iter().map(fragment).collect(),
        },
    }
}

fn fragment(report: &FragmentReport) -> FragmentCheck {
    let copies = report.copies.iter().map(|run| Copies {
        bookie: run.bookie.to_string(),
        first_entry: run.first.get(),
        last_entry: run.last.get(),
        entries: run.entries,
        state: run.state.to_string(),
    });
    FragmentCheck {
        first_entry: report.first.get(),
        last_entry: report.last.map(EntryId::get),
        closed: report.closed,
        bookies: report.members.iter().map(ToString::to_string).collect(),
        under_replicated: report.entries_under_replicated,
        copies: copies.collect(),
    }
}

/// A ledger that cannot be checked. The others are told all the same.
fn unchecked(ledger: LedgerId, error: &CheckError) -> LedgerCheck {
    LedgerCheck {
        ledger: ledger.get(),
        state: "unknown".to_owned(),
        reason: Some(error.to_string()),
        entries: 0,
        under_replicated: 0,
        findings: Vec::new(),
        fragments: Vec::new(),
    }
}

fn record(ledger: LedgerId, metadata: &LedgerMetadata) -> LedgerRecord {
    let sizes = metadata.sizes();
    let end = match metadata.state() {
        LedgerState::Closed(end) => Some(end),
        LedgerState::Open | LedgerState::InRecovery => None,
    };
    let ensembles = metadata.ensembles().iter().map(|(first, bookies)| Ensemble {
        first_entry: first.get(),
        bookies: bookies.iter().map(ToString::to_string).collect(),
    });
    let custom = metadata.custom().iter();
    LedgerRecord {
        ledger: ledger.get(),
        state: state(metadata.state()).to_owned(),
        reason: None,
        format: Some(format!("{:?}", metadata.format())),
        digest: metadata.digest().map(|digest| digest.name().to_owned()),
        created: metadata.ctime(),
        quorums: Some(Quorums {
            ensemble: sizes.ensemble(),
            write: sizes.write(),
            ack: sizes.ack(),
        }),
        entries: end.map(|end| EntryId::following(end.last_entry).get()),
        bytes: end.map(|end| end.length),
        ensembles: ensembles.collect(),
        custom: custom
            .map(|(key, value)| (key.clone(), String::from_utf8_lossy(value).into_owned()))
            .collect(),
    }
}

fn state(state: LedgerState) -> &'static str {
    match state {
        LedgerState::Open => "open",
        LedgerState::InRecovery => "in-recovery",
        LedgerState::Closed(_) => "closed",
    }
}

/// Records that are asked for at once: a store that is elsewhere takes its time for each.
const AT_ONCE: usize = 64;
/// Entries read at once. Each has up to 5 MiB, and how large they are is not known before they are read.
const READ_ENTRIES: u64 = 8;

#[cfg(test)]
mod tests {
    use georepl::cursor::{ManagedCursor, StartAt};
    use georepl::replicator::EmbeddedTopics;

    use super::*;

    const TOPIC: &str = "persistent://public/default/orders";

    async fn refusal(ledgers: &Ledgers, ledger: LedgerId) -> String {
        let refused = ledgers.delete(ledger, Consent::Missing).await.unwrap_err();
        assert_eq!(refused.exit, Exit::Refused);
        assert!(refused.message.ends_with("; give --yes if that is meant"), "{refused}");
        refused.message
    }

    #[tokio::test]
    async fn ledger_is_deleted_only_when_who_needs_it_and_what_is_lost_was_said() {
        let region = Region::builder().in_memory();
        let ledgers = Ledgers::of(&region);
        let topic = region.topic(TOPIC).await.unwrap();
        let log = topic.ledger();
        let first = log.append("one".into()).await.unwrap();
        let cursor = ManagedCursor::open(log, "reader", StartAt::Earliest).await.unwrap();
        cursor.mark_delete(first).await.unwrap();
        let records = ledgers.list().await.unwrap();
        let of_cursor = records.iter().find(|record| record.custom.contains_key("pulsar/cursor"));
        let of_cursor = LedgerId(of_cursor.expect("a snapshot is stored").ledger);
        let said = refusal(&ledgers, first.ledger).await;
        let lists = format!("topic {TOPIC} lists ledger {}; all its entries", first.ledger);
        assert!(said.starts_with(&lists) && said.contains("would not open any more"), "{said}");
        let said = refusal(&ledgers, of_cursor).await;
        let names = format!("cursor reader of topic {TOPIC} names ledger {of_cursor}, which has");
        assert!(said.starts_with(&names) && said.contains("delivered to it again"), "{said}");
        log.close().await.unwrap();
        let said = refusal(&ledgers, first.ledger).await;
        assert!(said.contains("; its 1 entry would be lost to every cursor"), "{said}");
        assert!(!said.contains("would not open"), "{said}");
        ledgers.delete(first.ledger, Consent::Given).await.unwrap();
        assert!(ledgers.existing(first.ledger).await.is_err());
    }
}
