//! Mutual TLS.

use std::fs;

use georepl::peer::{PeerError, PeerTls, Secret};
use georepl::storage::net::TlsClient;
use georepl_tests::certificates::Authority;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::*;

const HOST: &[&str] = &["127.0.0.1"];

fn tls(trusted: &Authority, (cert, key): (String, String)) -> PeerTls {
    let [ca, cert, key] = [trusted.pem(), cert, key].map(|pem| Secret::Text(pem.into()));
    PeerTls::new(ca, cert, key)
}

fn listening(tls: PeerTls) -> ListenerConfig {
    let mut config = loopback();
    config.tls = Some(tls);
    config
}

impl Pair {
    fn tls_client(&self, tls: PeerTls) -> PeerConfig {
        let mut config = client("georepl+tls", self.listener.local_addr());
        config.tls = Some(tls);
        config
    }
}

async fn connect(config: PeerConfig) -> Result<Arc<str>, PeerError> {
    PeerRemote::new(config)?.name("west").await
}

#[tokio::test]
async fn client_certificate_must_be_trusted_current_and_issued_to_the_cluster() {
    let (ca, other) = (Authority::new(), Authority::new());
    let pair = Pair::new(listening(tls(&ca, ca.issue(HOST)))).await;
    for (identity, because) in [
        (ca.issue(&["north", "West"]), "is for [north, West], not for cluster west"),
        (ca.issue(&["west.example.com"]), "not for cluster west"),
        (ca.issue_expired(&["west"]), "CertificateExpired"),
        (other.issue(&["west"]), "UnknownCA"),
    ] {
        let refused = connect(pair.tls_client(tls(&ca, identity))).await.unwrap_err();
        assert!(matches!(refused, PeerError::Refused(_)), "{refused}");
        assert_says(refused, because);
    }
    assert_says(connect(pair.client()).await.unwrap_err(), "use georepl+tls://");

    let stream = Box::new(TcpStream::connect(pair.listener.local_addr()).await.unwrap());
    let anonymous = TlsClient::new(ca.pem().as_bytes(), None).unwrap();
    let mut stream = anonymous.connect(HOST[0].into(), stream).await.unwrap();
    assert_says(stream.read_u8().await.unwrap_err(), "CertificateRequired");
    assert_eq!(pair.listener.peers(), []);

    for name in ["west", "urn:georepl:west"] {
        assert_eq!(&*connect(pair.tls_client(tls(&ca, ca.issue(&[name])))).await.unwrap(), "east");
    }
}

#[tokio::test]
async fn listener_certificate_must_be_trusted_current_and_issued_to_the_host() {
    let (ca, other) = (Authority::new(), Authority::new());
    let west = tls(&ca, ca.issue(&["west"]));
    for (identity, because) in [
        (ca.issue(&["east"]), "not valid for name"),
        (ca.issue_expired(HOST), "expired"),
        (other.issue(HOST), "UnknownIssuer"),
    ] {
        let pair = Pair::new(listening(tls(&ca, identity))).await;
        assert_says(connect(pair.tls_client(west.clone())).await.unwrap_err(), because);
    }
    let plain = Pair::new(loopback()).await;
    assert_says(connect(plain.tls_client(west.clone())).await.unwrap_err(), "TLS failed");
    let mut refusals = plain.listener.last_refusal();
    let refusal = refusals.wait_for(Option::is_some).await.unwrap().clone();
    assert_says(refusal.unwrap().1, "the peer uses TLS");

    let pair = Pair::new(listening(tls(&ca, ca.issue(&["east"])))).await;
    let mut config = pair.tls_client(west);
    config.server_name = Some("east".into());
    assert_eq!(&*connect(config).await.unwrap(), "east");
}

#[tokio::test]
async fn replaced_files_rotate_both_sides_and_a_reload_drops_the_old_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let install = |side: &str, ca: &Authority, names: &[&str]| {
        let (cert, key) = ca.issue(names);
        let [ca, cert, key] =
            [("ca", ca.pem()), ("cert", cert), ("key", key)].map(|(name, pem)| {
                let path = directory.path().join(format!("{side}.{name}"));
                fs::write(&path, pem).unwrap();
                Secret::File(path)
            });
        PeerTls::new(ca, cert, key)
    };
    let (old, new) = (Authority::new(), Authority::new());
    let config = listening(install("east", &old, HOST));
    let pair = Pair::new(config.clone()).await;
    let west = pair.tls_client(install("west", &old, &["west"]));
    pair.publish(ORDERS, 0..10).await;
    pair.start(ORDERS, west.clone());
    pair.expect(ORDERS, 10).await;
    let first = pair.listener.peers()[0].address;

    // Halfway through a rotation, the listener keeps its previous certificate.
    fs::write(directory.path().join("east.cert"), new.issue(HOST).0).unwrap();
    connect(west.clone()).await.unwrap();
    assert_says(
        pair.listener.reload(config.clone()).unwrap_err(),
        "invalid TLS certificate or key",
    );

    install("east", &new, HOST);
    assert_says(connect(west.clone()).await.unwrap_err(), "UnknownIssuer");
    install("west", &new, &["west"]);
    connect(west).await.unwrap();

    pair.listener.reload(config).unwrap();
    until(|| pair.listener.peers().iter().all(|peer| peer.tls && peer.address != first)).await;
    pair.publish(ORDERS, 10..20).await;
    pair.expect(ORDERS, 20).await;
}
