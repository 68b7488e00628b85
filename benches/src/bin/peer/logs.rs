//! From a broker's own logs in memory to another broker's, with a manager on each side.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use georepl::Manager;
use georepl::manager::{Remote, Rule, Rules};
use georepl::replicator::source::Logs;
use georepl_benches::{Failed, MemoryLogs, Sample, log_message, log_name, measure};

use crate::PAYLOAD_BYTES;
use crate::own_log::store::Store;
use crate::receiver::{Load, Receiver, Task, connect};

/// A typical mark of a copy, which the direct appends store too.
const MARK: (&str, &str) = ("georepl.source", "1:0:250000:89abcdef");
/// As many as the example's limit of 800,000 bytes lets one append have.
const BATCH_MESSAGES: u64 = (800_000 / (PAYLOAD_BYTES + MARK.0.len() + MARK.1.len() + 4)) as u64;

/// The time includes the handshakes. With a directory, the receiver is the example's broker.
pub(crate) async fn transfer(
    load: Load<'_>,
    tls: Option<&Path>,
    payloads: &[Bytes],
) -> Result<Sample, Failed> {
    let directory = load.directory.map(tempfile::tempdir_in).transpose()?;
    let directory = directory.as_ref().map(tempfile::TempDir::path);
    let receiver = Receiver::spawn(Task::StoreInLogs, Load { directory, ..load }, tls)?;
    let logs = MemoryLogs::filled(load.topics, load.entries, payloads);
    let manager = Manager::for_logs("west", Arc::new(logs));
    let east = connect(receiver.address, tls).await?;
    let east = Remote::new("east", Arc::new(east.clone())).limits(east.limits());
    let work = async {
        manager.apply(Rules::new().remote(east).rule(Rule::new("*").to("east"))).await?;
        manager.drained().await
    };
    let (drained, sample) = measure(load.topics * load.entries, work).await;
    drained?;
    let sample = receiver.add_cpu(sample)?;
    manager.shutdown().await;
    receiver.finish()?;
    Ok(sample)
}

/// RAW for the example's files: one task for each topic appends and syncs the same batches.
pub(crate) async fn append_directly(load: Load<'_>, payloads: &[Bytes]) -> Result<Sample, Failed> {
    let directory = tempfile::tempdir_in(load.directory.ok_or("the files need a directory")?)?;
    let store = Arc::new(Store::open(directory.path())?);
    let copy = |index| {
        let mut message = log_message(payloads, index).with_property(MARK.0, MARK.1);
        message.origin = Some("west".into());
        message
    };
    let batches_of_topic = || {
        let starts = (0..load.entries).step_by(BATCH_MESSAGES as usize);
        let indexes = starts.map(|start| start..load.entries.min(start + BATCH_MESSAGES));
        Vec::from_iter(indexes.map(|indexes| Vec::from_iter(indexes.map(copy))))
    };
    let topics = Vec::from_iter((0..load.topics).map(|number| (number, batches_of_topic())));
    let append = |(number, batches): (u64, Vec<_>)| {
        let store = store.clone();
        tokio::spawn(async move {
            let log = store.open_for_append(&log_name(number)).await?;
            for batch in batches {
                log.append(batch).await?;
            }
            std::io::Result::Ok(())
        })
    };
    let work = async { try_join_all(topics.into_iter().map(append)).await };
    let (appended, sample) = measure(load.topics * load.entries, work).await;
    appended?.into_iter().collect::<Result<(), _>>()?;
    Ok(sample)
}
