//! TLS with real bookies.

use georepl_storage::wire::{TcpConfig, TlsClient, TlsIdentity};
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

#[tokio::test(flavor = "multi_thread")]
async fn a_real_bookie_that_asks_for_a_certificate_serves_only_the_client_that_it_trusts() {
    let mut tls = BookieTls::new();
    let (trusted, stranger) = (tls.admit_one_client(), BookieTls::new().admit_one_client());
    let mut options = vec!["--no-autorecovery", "--bookies", "1"];
    options.extend(tls.options());
    let rig = Rig::up(&options);
    const REFUSED: Answer = Err(BookieError::Unreachable);
    for protocol in BOTH {
        for (client, expected) in
            [(Some(&trusted), ADDED), (Some(&stranger), REFUSED), (None, REFUSED)]
        {
            let identity = client.map(|[chain, _, key]| TlsIdentity {
                chain_pem: chain.as_bytes(),
                key_pem: key.as_bytes(),
            });
            let tls = Some(TlsClient::new(tls.ca().as_bytes(), identity).expect("all is PEM"));
            let bookie = asker(&rig, TcpConfig { tls, ..patient_bookies(protocol) });
            assert_eq!(bookie.ask(bookie.add(0, AddKind::Normal)).await, expected, "{protocol:?}");
        }
    }
}
