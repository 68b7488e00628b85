use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, stream};

use super::*;
use crate::message::{Frame, MessageMetadata, compose};

/// Each letter is the payload of the entry at its index. `.` is an entry without a copy, and `-` a trimmed copy.
struct Remote(&'static str);

fn at(index: usize) -> Position {
    format!("7:{index}").parse().unwrap()
}

fn entry(letter: u8) -> Bytes {
    compose(&MessageMetadata::default(), &[letter])
}

#[async_trait]
impl CopyReader for Remote {
    async fn copies(&self, _: &Source) -> Result<Scan<Copied>, VerifyError> {
        let item = |(index, letter)| {
            let digest = Digest::of(&Frame::parse(entry(letter)).unwrap().facts().unwrap());
            let (source, position) = (at(index), at(index));
            match letter {
                b'.' => None,
                b'-' => Some(Item::Trimmed),
                _ => Some(Item::Entry(Copied {
                    source,
                    position,
                    digest,
                    stored_ms: Some(5),
                    incarnation: Some(1),
                })),
            }
        };
        Ok(stream::iter([Ok(self.0.bytes().enumerate().filter_map(item).collect())]).boxed())
    }
}

/// In the source's log, `-` is a trimmed entry.
///
/// The index at which the source continues, and the entries that are lost, may repeat, and are only at the remote.
async fn search(
    (log, acknowledged): (&'static str, usize),
    remote: &'static str,
    is_region: bool,
) -> [u64; 4] {
    let confirmed = acknowledged.checked_sub(1).map(at);
    let last_published = confirmed.map(|position| Published { incarnation: 1, position });
    let cursor = CursorState {
        progress: Progress { incarnation: 1, last_published, ..Progress::default() },
        acknowledged: confirmed.filter(|_| is_region),
        next: (acknowledged < log.len() || !is_region).then(|| at(acknowledged)),
        ..CursorState::default()
    };
    let originals = || {
        let batch = |(index, letter)| match letter {
            b'-' => Ok(vec![Item::Trimmed]),
            _ => Ok(vec![Item::Entry((at(index), entry(letter)))]),
        };
        async move { Ok(stream::iter(log.bytes().enumerate().map(batch)).boxed()) }.boxed()
    };
    let watermark = Some(Published { incarnation: 1, position: at(remote.len() - 1) });
    let search = ContinuationSearch {
        cursor: &cursor,
        is_region,
        originals: &originals,
        received: &Received { watermark, ..Received::absent() },
        reader: &Remote(remote),
        source: Source { cluster: "west".into(), topic: "orders".into() },
    };
    let found = search.run().await.unwrap();
    for window in 1..4 {
        assert_eq!(search.run_with(window).await.unwrap(), found, "{log} in windows of {window}");
    }
    let next = found.after.map_or(0, |after| after.entry.get() + 1);
    [next, found.lost, found.may_repeat, found.only_at_remote]
}

#[tokio::test]
async fn region_continues_after_its_last_entry_that_the_remote_has() {
    for (case, source, remote, expected) in [
        ("no backlog", ("ab", 2), "abcd", [2, 0, 0, 2]),
        ("a backlog that was sent later", ("abcd", 2), "abcdef", [4, 0, 0, 2]),
        ("new entries at reused positions", ("abcXYZW", 1), "abcde", [3, 0, 0, 2]),
        ("a recreated topic", ("XY", 0), "abc", [0, 0, 0, 3]),
        ("an entry that was skipped later", ("abcde", 1), "ab..ef", [5, 2, 0, 1]),
        ("an entry that was skipped earlier", ("abcd", 3), "a.cde", [4, 0, 0, 1]),
        ("trimmed copies before a match", ("abcdX", 1), "---de", [4, 0, 0, 1]),
        ("no copy of the backup is left", ("abcdX", 2), "----ef", [2, 0, 2, 2]),
        ("no copy is left", ("abcdXY", 2), "-----", [2, 0, 3, 0]),
        ("a source that has trimmed all its entries", ("---", 3), "abcde", [0, 0, 0, 2]),
        ("a source that has only new entries left", ("---XY", 3), "abcde", [0, 0, 0, 2]),
        ("the remote lacks confirmed entries", ("abcd", 4), "abXYZ", [2, 0, 0, 3]),
    ] {
        assert_eq!(search(source, remote, true).await, expected, "{case}");
    }
}

#[tokio::test]
async fn own_log_is_not_trusted_to_match_its_cursor() {
    for (case, source, remote, expected) in [
        ("a cursor past the end", ("ab", 5), "abcde", [2, 0, 0, 3]),
        ("new messages before the cursor", ("abXYZW", 5), "abcde", [2, 0, 0, 3]),
        ("no copy of the log is left", ("abX", 5), "---de", [0, 0, 3, 2]),
    ] {
        assert_eq!(search(source, remote, false).await, expected, "{case}");
    }
}
