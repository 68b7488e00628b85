//! What lies in ZooKeeper: records of ledgers, topics and cursors, and what a cluster says of itself.

use georepl_cursor::{CursorRecord, Progress, Snapshot, TopicRecord};
use georepl_storage::{
    BookieId, EntryId, LedgerLayout, LedgerMetadata, MetadataServiceUri, decode_metadata,
    encode_metadata, registered_address,
};

/// Takes the bytes for the record of a ledger, in whichever of its formats they say.
///
/// # Panics
/// If a record that was taken is another one after it was written, or has no answer to what is asked of every record.
pub fn ledger_metadata(bytes: &[u8]) {
    let Ok(record) = decode_metadata(bytes) else { return };
    stays(&record);
    let (last, _) = record.last_ensemble();
    for entry in [EntryId(0), last, EntryId(u64::MAX)] {
        assert_eq!(record.ensemble_of(entry).len(), record.sizes().ensemble());
    }
    for member in record.ensembles().values().flatten() {
        // None, or a number.
        let _ = record.instance_of(member);
    }
    let ends = [record.in_recovery(), record.closed(Some(last), 9), record.closed(None, 0)];
    ends.iter().flatten().for_each(stays);
}

fn stays(record: &LedgerMetadata) {
    let bytes = encode_metadata(record);
    let again = decode_metadata(&bytes);
    assert_eq!(again.as_ref(), Ok(record));
    assert_eq!(again.map(|again| encode_metadata(&again)), Ok(bytes));
}

/// Takes the bytes for the content of a `LAYOUT` node, for the registration of a bookie behind the length of its id and
/// the id, and for the address of a cluster. The content of cookies is not read by anything.
///
/// # Panics
/// If an address has no host or port, or a root is no path.
pub fn znodes(bytes: &[u8]) {
    let _ = LedgerLayout::read(bytes);
    if let Some((length, rest)) = bytes.split_first() {
        let (id, info) = rest.split_at(rest.len().min((*length).into()));
        let id = BookieId::from(&*String::from_utf8_lossy(id));
        if let Some(address) = registered_address(&id, info) {
            let (host, port) = address.rsplit_once(':').expect("an address has a port");
            assert!(!host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0));
        }
    }
    if let Some(uri) = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok()) {
        let uri: MetadataServiceUri = uri;
        assert!(uri.root().starts_with('/') && !uri.root().ends_with('/'), "{uri:?}");
        assert!(uri.servers().iter().all(|server| !server.is_empty()), "{uri:?}");
        assert_eq!(uri.to_string().parse().as_ref(), Ok(&uri));
    }
}

/// Takes the bytes for the record of a topic, that of a cursor, and a snapshot of a cursor with what a replicator keeps
/// there.
///
/// # Panics
/// If one that was taken is another one after it was written.
pub fn topic_records(bytes: &[u8]) {
    if let Ok(topic) = TopicRecord::decode(bytes) {
        assert_eq!(TopicRecord::decode(&topic.encode()), Ok(topic));
    }
    if let Ok(cursor) = CursorRecord::decode(bytes) {
        assert_eq!(CursorRecord::decode(&cursor.encode()), Ok(cursor));
    }
    if let Ok(snapshot) = Snapshot::decode(bytes) {
        assert_eq!(Snapshot::decode(&snapshot.encode()).as_ref(), Ok(&snapshot));
        if let Ok(progress) = Progress::from_properties(snapshot.properties) {
            assert_eq!(Progress::from_properties(progress.to_properties()), Ok(progress));
        }
    }
}
