//! A file gives back the space of what was deleted.

use super::*;
use crate::bookie::conformance::{ADDED, OTHER, One, add, entry, found, key, read};
use crate::fault::Unsynced;
use crate::transport::AddKind;

#[tokio::test]
async fn file_shrinks_after_a_deletion_and_keeps_the_rest_wherever_power_is_lost() {
    let (payload, kind) = (&*"x".repeat(300_000).leak(), AddKind::Normal);
    for (cut, unsynced) in (1..).flat_map(|cut| [(cut, Unsynced::Lost), (cut, Unsynced::Torn(cut))])
    {
        let mut one = One::new(Durable::new().await);
        for id in 0..4 {
            let large = RequestBody::Add { entry: entry(OTHER, id, payload), key: key(""), kind };
            assert_eq!([one.ask_of(OTHER, large).await, one.ask(add(id, kind)).await], [ADDED; 2]);
        }
        let disk = one.kind.disk.clone();
        let bytes = || disk.content(FILE).expect("it is there").len();
        let (before, fatal) = (bytes(), disk.syncs() + cut);
        disk.cut_at(fatal);
        let deleted = one.kind.bookies().delete_ledgers([OTHER]).await;
        let (survived, after) = (disk.syncs() < fatal, bytes());

        one.kind.stop();
        disk.restart(unsynced);
        one.kind.start().await;
        for id in 0..4 {
            assert_eq!(one.ask(read(id)).await, found(id), "sync {cut}, {unsynced:?}");
        }
        if survived {
            assert!(deleted.is_ok() && after < before / 8, "{after} of {before} bytes");
            return;
        }
    }
}
