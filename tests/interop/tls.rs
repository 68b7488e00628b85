//! TLS with real bookies.

use georepl_storage::wire::{TcpConfig, TlsClient};
use georepl_storage::{AddKind, BookieError};
use georepl_tests::conformance::bookies::{ADDED, Answer};
use georepl_tests::rig::{BookieTls, Rig};

use crate::answers::asker;
use crate::{BOTH, patient_bookies};

#[tokio::test(flavor = "multi_thread")]
async fn a_real_bookie_is_spoken_to_in_tls_if_its_certificate_is_trusted() {
    let (tls, other) = (BookieTls::new(), BookieTls::new());
    let mut options = vec!["--no-autorecovery", "--bookies", "1"];
    options.extend(tls.options());
    let rig = Rig::up(&options);
    let unreachable: Answer = Err(BookieError::Unreachable);
    for protocol in BOTH {
        for (roots, expected) in [(tls.ca(), ADDED), (other.ca(), unreachable.clone())] {
            let tls = Some(TlsClient::new(roots.as_bytes(), None).expect("keytool writes PEM"));
            let bookie = asker(&rig, TcpConfig { tls, ..patient_bookies(protocol) });
            assert_eq!(bookie.ask(bookie.add(0, AddKind::Normal)).await, expected, "{protocol:?}");
        }
    }
}
