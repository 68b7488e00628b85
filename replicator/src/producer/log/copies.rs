//! Lists the copies in an append-only log, for a comparison with their source.

use std::io;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};

use super::mark::Mark;
use crate::message::Message;
use crate::source::TopicLog;
use crate::verify::{Copied, Item, MessageDigest, Scan};

/// Joins the messages of each entry. Other messages may lie between them.
struct Entries {
    cluster: Arc<str>,
    /// The last message of an incomplete entry, and the digest up to it.
    incomplete: Option<(Mark, MessageDigest)>,
}

pub(super) fn scan(log: &TopicLog, cluster: Arc<str>) -> io::Result<Scan<Copied>> {
    let mut entries = Entries { cluster, incomplete: None };
    let mut copy = move |item| match item {
        Item::Entry((index, message)) | Item::Other(_, (index, message)) => {
            entries.add(index, message).map(Item::Entry)
        }
        Item::Trimmed => Some(Item::Trimmed),
        Item::Unreadable { first, last, reason } => Some(Item::Unreadable { first, last, reason }),
    };
    Ok(log.scan()?.map_ok(move |batch| batch.into_iter().filter_map(&mut copy).collect()).boxed())
}

impl Entries {
    /// Returns the entry that the message completes.
    fn add(&mut self, index: u64, message: Message) -> Option<Copied> {
        let mark = Mark::of(&message, &self.cluster)?;
        let mut digest = match self.incomplete.take() {
            _ if mark.number == 1 => MessageDigest::default(),
            Some((last, digest)) if (Mark { number: last.number + 1, ..last }) == mark => digest,
            _ => return None,
        };
        digest.add(message);
        if !mark.completes_entry() {
            self.incomplete = Some((mark, digest));
            return None;
        }
        let (source, position) = (mark.entry.position, TopicLog::position(index));
        let incarnation = Some(mark.entry.incarnation.0);
        Some(Copied { source, position, digest: digest.finish(), stored_ms: None, incarnation })
    }
}
