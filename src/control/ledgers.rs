//! The `ledger` commands.

mod write;

use georepl::admin::{Admin, LedgerCheck, Ledgers};
use georepl::cursor::{ManagedLedgerConfig, Position};
use georepl::storage::{
    BookieId, ClientConfig, EntryId, LedgerId, LedgerOptions, LedgerReader, Password, QuorumSizes,
    recover,
};
use georepl::{Error, ErrorKind};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::autorecovery;
use super::consume::encode_at;
use super::failure::{Exit, Failure};
use super::framing::{Duplex, Frame, Inbox, Outbox};
use super::protocol::{Command, LedgerEnd, LedgerRequest};
use super::request::{self, Accepted, ProgressSender, cancellable, report, with_progress};
use crate::config::{Cluster, Secret};

/// Entries per read. Each can have 5 MiB, and their sizes are unknown in advance.
const READ_ENTRIES: u64 = 8;

/// Serves the `ledger` commands, with or without a region.
pub(crate) struct LedgerServer {
    ledgers: Ledgers,
    default_password: Password,
    default_sizes: QuorumSizes,
}

impl LedgerServer {
    pub(super) fn of(admin: &Admin) -> Result<Self, Failure> {
        let region = admin.try_region()?;
        Ok(Self {
            ledgers: admin.ledgers()?,
            default_password: region.ledgers().password.clone(),
            default_sizes: region.quorums(),
        })
    }

    pub(crate) async fn on(cluster: &Cluster) -> Result<Self, Failure> {
        let storage = cluster.connect().await?;
        let ledgers =
            Ledgers::new(storage.client(ClientConfig::default()), storage.store().clone());
        let ManagedLedgerConfig { password, sizes, .. } = ManagedLedgerConfig::default();
        Ok(Self { ledgers, default_password: password, default_sizes: sizes })
    }

    /// Serves one connection without a region.
    pub(crate) async fn serve(self, stream: Box<dyn Duplex>) {
        let accepted = request::accept(stream, || Ok(())).await;
        let Some(Accepted { command, mut inbox, mut outbox }) = accepted else { return };
        let outcome = match command {
            Command::Ledger(command) => self.execute(command, &mut inbox, &mut outbox).await,
            Command::AutoRecovery(request) => {
                let (client, never) = (self.ledgers.client(), std::future::pending());
                Box::pin(autorecovery::run(client, request, &mut inbox, &mut outbox, never)).await
            }
            _ => Err(Failure::new(Exit::Usage, "only ledger commands work without a region")),
        };
        request::respond(&mut outbox, outcome).await;
    }

    pub(super) async fn execute(
        &self,
        command: LedgerRequest,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Value, Failure> {
        let ledgers = &self.ledgers;
        Ok(match command {
            LedgerRequest::List => {
                cancellable(inbox, outbox, &ProgressSender::default(), ledgers.list()).await?
            }
            LedgerRequest::Metadata { ledger } => report(ledgers.info(LedgerId(ledger)).await?),
            LedgerRequest::Entries { ledger, first, last, password } => {
                let password = self.password_of(LedgerId(ledger), password).await?;
                let reader = ledgers.client().open(LedgerId(ledger), &password).await;
                report(read(&reader.map_err(Failure::failed)?, first, last, inbox, outbox).await?)
            }
            LedgerRequest::Write { quorums, digest, password } => {
                let sizes = quorums.map(|it| QuorumSizes::new(it.ensemble, it.write, it.ack));
                let options = LedgerOptions {
                    sizes: sizes.transpose().map_err(Error::invalid)?.unwrap_or(self.default_sizes),
                    password: self.password(password),
                    digest: digest.into(),
                    custom: Default::default(),
                };
                report(write::run(ledgers.client(), options, inbox, outbox).await?)
            }
            LedgerRequest::Check { ledgers } => report(self.check(ledgers, inbox, outbox).await?),
            LedgerRequest::Recover { ledger, password, intact, consent } => {
                let password = self.password_of(LedgerId(ledger), password).await?;
                let intact: Vec<BookieId> = intact.into_iter().map(Into::into).collect();
                let (sender, progress) = watch::channel(recover::Progress::default());
                let to_json = |progress: &recover::Progress| {
                    let found = EntryId::following(progress.last_entry).get();
                    json!({ "found": found, "written_back": progress.entries_written_back })
                };
                let recovery =
                    ledgers.recover(LedgerId(ledger), &password, &intact, &sender, consent.mode());
                let entries = with_progress(outbox, progress, to_json, recovery).await?;
                report(LedgerEnd { ledger, entries })
            }
            LedgerRequest::Delete { ledger, consent } => {
                report(ledgers.delete(LedgerId(ledger), consent.mode()).await?)
            }
        })
    }

    /// Checks the named ledgers in detail, or all without details, until the client cancels.
    async fn check(
        &self,
        named: Vec<u64>,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Vec<LedgerCheck>, Failure> {
        let all = named.is_empty();
        let chosen = match all {
            true => self.ledgers.ids().await?,
            false => named.into_iter().map(LedgerId).collect(),
        };
        let (of, progress, mut reports) = (chosen.len(), ProgressSender::default(), Vec::new());
        let check = async {
            for ledger in chosen {
                let deleted = |error: Error| error.kind() == ErrorKind::NotFound;
                if all && self.ledgers.metadata(ledger).await.is_err_and(deleted) {
                    continue;
                }
                let checked = reports.len();
                let on_progress = |entries| {
                    let ledger = ledger.get();
                    progress.send_replace(
                        json!({ "checked": checked, "of": of, "ledger": ledger, "entries": entries }),
                    );
                };
                let mut report = self.ledgers.check(ledger, on_progress).await;
                if all {
                    report.fragments = Vec::new();
                }
                reports.push(report);
                progress.send_replace(json!({ "checked": reports.len(), "of": of }));
            }
        };
        tokio::select! {
            biased;
            () = inbox.end() => {}
            () = with_progress(outbox, progress.subscribe(), Value::clone, check) => {}
        }
        Ok(reports)
    }

    /// Keeps a password file's byte order mark and `\r` only if the ledger was created with them.
    async fn password_of(
        &self,
        ledger: LedgerId,
        given: Option<Secret>,
    ) -> Result<Password, Error> {
        let metadata = self.ledgers.metadata(ledger).await?;
        Ok(match given {
            Some(secret) if !metadata.admits(&secret.expose().into()) => {
                secret.without_bom_and_cr().expose().into()
            }
            given => self.password(given),
        })
    }

    fn password(&self, given: Option<Secret>) -> Password {
        given.map_or_else(|| self.default_password.clone(), |secret| secret.expose().into())
    }
}

/// Streams confirmed entries to the client.
async fn read(
    reader: &LedgerReader,
    first: u64,
    last: Option<u64>,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<LedgerEnd, Failure> {
    let (mut next, end) = (first, range_end(reader, first, last)?);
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
            outbox.feed(Frame::Data(data)).await?;
        }
    }
    Ok(LedgerEnd { ledger: reader.id().get(), entries: next.saturating_sub(first) })
}

/// The exclusive end of the range to read. An entry that the user named must exist.
fn range_end(reader: &LedgerReader, first: u64, last: Option<u64>) -> Result<u64, Failure> {
    let (ledger, end) = (reader.id(), EntryId::following(reader.last_add_confirmed()).get());
    if last.is_some_and(|last| last < first) {
        return Err(Failure::new(Exit::Usage, "--last must not be less than --first"));
    }
    let named = last.or_else(|| (first > 0).then_some(first));
    if let Some(named) = named.filter(|named| *named >= end) {
        let missing = if first < end { named } else { first };
        let confirmed = match end.checked_sub(1) {
            None => "it has no confirmed entries".to_owned(),
            Some(last) => format!("its confirmed entries are 0 to {last}"),
        };
        return Err(Failure::failed(format!(
            "ledger {ledger} has no entry {missing}: {confirmed}"
        )));
    }
    Ok(last.map_or(end, |last| last + 1))
}
