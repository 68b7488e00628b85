//! What a single real bookie answers, request by request.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use georepl_storage::wire::{IdsAreAddresses, Protocol, TcpBookies, TcpConfig};
use georepl_storage::{AddKind, BookieId, MemoryBookieRegistry};
use georepl_tests::conformance::bookies::{ADDED, Asker, lac, read_lac, wait};
use georepl_tests::rig::Rig;

use super::{BOTH, patient_bookies};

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
