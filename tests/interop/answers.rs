//! What a single real bookie answers, request by request.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use georepl_storage::wire::{
    Durability, IdsAreAddresses, Outgoing, Priority, Protocol, Request, RequestFrame, ResponseBody,
    TcpBookies, TcpConfig,
};
use georepl_storage::{
    AddKind, BookieId, Digester, Entry, EntryId, LedgerId, MasterKey, MemoryBookieRegistry,
};
use georepl_tests::conformance::bookies::{ADDED, Asker, lac, read_lac, wait};
use georepl_tests::rig::Rig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{ANSWERED_WITHIN, BOTH, password, patient_bookies};

mod v2 {
    use super::*;

    georepl_tests::bookie_conformance!(((), asker(rig(), patient_bookies(Protocol::V2))));
}

mod v3 {
    use super::*;

    georepl_tests::bookie_conformance!(((), asker(rig(), patient_bookies(Protocol::V3))));
}

/// One bookie that no test stops. It ends with the process.
fn rig() -> &'static Rig {
    static RIG: OnceLock<Rig> = OnceLock::new();
    RIG.get_or_init(|| Rig::up(&["--no-autorecovery", "--bookies", "1"]))
}

/// Of the first bookie of a rig.
pub(crate) fn asker(rig: &Rig, config: TcpConfig) -> Asker {
    let bookie = BookieId::from(rig.bookies()[0].as_str());
    let registry = MemoryBookieRegistry::new([bookie.clone()]);
    let transport = TcpBookies::new(Arc::new(IdsAreAddresses::new(&registry)), config);
    Asker::new(Arc::new(transport), bookie)
}

#[tokio::test]
async fn a_real_bookie_takes_an_unknown_ledger_for_empty_and_gives_up_waiting() {
    for protocol in BOTH {
        let mut config = patient_bookies(protocol);
        config.limits.lac_wait = Duration::from_millis(300);
        let bookie = asker(rig(), config);
        assert_eq!(bookie.ask(read_lac(None)).await, lac(None));
        assert_eq!(bookie.ask(bookie.add(1, AddKind::Normal)).await, ADDED);
        assert!(bookie.ask(wait(7)).await.is_ok(), "it tells what it has");
    }
}

/// By the codec alone, since the client of ledgers asks for none of these.
#[tokio::test]
async fn a_real_bookie_takes_a_deferred_add_and_a_force_and_tells_its_space() {
    let mut stream = TcpStream::connect(&rig().bookies()[0]).await.expect("it listens");
    let mut ask = async |transaction, request| {
        let (frame, mut out) = (
            RequestFrame { transaction, priority: Priority::Normal, request },
            Outgoing::default(),
        );
        Protocol::V3.encode_request(&frame, &mut out);
        stream.write_all_buf(&mut out).await.expect("it reads");
        let length = tokio::time::timeout(ANSWERED_WITHIN, stream.read_u32()).await;
        let mut answer = vec![0; length.expect("it answers").expect("it stays") as usize];
        stream.read_exact(&mut answer).await.expect("it stays");
        let answer = Protocol::V3.decode_response(answer.into()).expect("an answer");
        assert_eq!((answer.transaction, answer.status), (transaction, Ok(())), "{frame:?}");
        answer.body
    };
    let (ledger, id, key) = (LedgerId(6_000), EntryId::FIRST, MasterKey::of(&password()));
    let entry = Entry::seal(&Digester::Crc32c, ledger, id, None, 8, "deferred".into());
    let add = Request::Add { entry, key, kind: AddKind::Normal, durability: Durability::Deferred };
    assert_eq!(ask(1, add).await, ResponseBody::Add { ledger, entry: id });
    assert_eq!(ask(2, Request::Force { ledger }).await, ResponseBody::Force { ledger });
    match ask(3, Request::Read { ledger, entry: id, fence: None }).await {
        ResponseBody::Read { bytes: Some(bytes), .. } if bytes.ends_with(b"deferred") => {}
        other => panic!("{other:?}"),
    }
    match ask(4, Request::BookieInfo).await {
        ResponseBody::BookieInfo { total_bytes: Some(total), free_bytes: Some(free) }
            if (1..=total).contains(&free) => {}
        other => panic!("{other:?}"),
    }
}
