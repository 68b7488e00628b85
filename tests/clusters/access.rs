//! Clusters that require logins and certificates.

use std::time::{Duration, Instant};

use georepl_tests::rig::{BookieTls, Rig, text};
use serde_json::Value;

use super::{SESSION_ENDS_WITHIN, User, assert_refused, lines};

/// Writes a file and returns a secret reference to it.
fn secret(user: &User, name: &str, text: &str) -> String {
    let path = user.directory(name);
    std::fs::write(&path, text).expect("disk space");
    format!("file:{path}")
}

#[test]
fn login_and_certificates_in_the_address_are_what_a_cluster_asks_for() {
    let (user, mut tls, other) = (User::new(), BookieTls::new(), BookieTls::new());
    let [cert, version_1, key] = tls.admit_one_client();
    let mut options = vec!["--no-autorecovery", "--bookies", "3"];
    options.extend(tls.options());
    let rig = Rig::up(&options);
    let written = |name, text: &str| secret(&user, name, text);
    let (login, ca) = (written("login", "west:s3cret\n"), written("ca.pem", tls.ca()));
    let (cert, key) = (written("cert.pem", &cert), written("key.pem", &key));
    let identity = format!("bookie-cert={cert}&bookie-key={key}");
    let uri = rig.uri();
    let real = format!("{uri}?login={login}&bookie-ca={ca}&{identity}#real");
    user.publish(&real, "orders", &lines(0, 100));
    assert_eq!(user.consumed(&real, "orders"), lines(0, 100));
    let replicated = ["replicate", "--from", &real, "--to", &user.directory("east"), "orders"];
    assert_eq!(user.report(&replicated)["topics"][0]["published"], 100);

    let version_1 = real.replace(&cert, &written("v1.pem", &version_1));
    assert_eq!(user.consumed(&version_1, "orders"), lines(0, 100));
    let from_windows = real.replace(&login, &written("windows", "\u{feff}west:s3cret\r\n"));
    assert_eq!(user.consumed(&from_windows, "orders"), lines(0, 100));

    // What was made with the login is for nobody else.
    let stranger = format!("{uri}?bookie-ca={ca}");
    let refused = user.run(&["consume", "--region", &stranger, "orders"]);
    assert_refused(&refused, 1, "permission denied for");
    assert!(!String::from_utf8_lossy(&refused.stderr).contains("s3cret"));

    // Bookies that nobody vouches for are not spoken to.
    let unknown = written("other.pem", other.ca());
    let unknown = format!("{uri}?login={login}&bookie-ca={unknown}&{identity}");
    let ledgers = user.report(&["ledger", "list", "--metadata", &real]);
    let ledger = ledgers[0]["ledger"].to_string();
    let check = user.run(&["ledger", "check", &ledger, "--metadata", &unknown, "--json"]);
    assert_eq!(check.status.code(), Some(1), "{check:?}");
    let check: Value = serde_json::from_slice(&check.stdout).expect("it is JSON");
    assert!(check.to_string().contains("is unreachable"), "{check}");
}

/// Publishes first on a new cluster, so that georepl creates the shared znodes. Then checks that a
/// Java client and AutoRecovery still work.
fn assert_cluster_stays_usable(rig: &Rig, user: &User, region: &str) {
    user.publish(region, "orders", &lines(0, 20));
    let ledger = user.report(&["ledger", "list", "--metadata", region])[0]["ledger"].to_string();
    assert_eq!(rig.tool(&["write", "--entries", "1"])["closed"], true);
    assert_eq!(rig.tool(&["read", "--ledger", &ledger])["entries"], 20);

    let show = ["ledger", "show", &ledger, "--metadata", region];
    let first_bookie = || text(&user.report(&show)["ensembles"][0]["bookies"][0]);
    let lost = first_bookie();
    let index = rig.bookies().iter().position(|bookie| *bookie == lost).expect("a rig's bookie");
    rig.run(&["stop-bookie", &(index + 1).to_string()]);
    let started = Instant::now();
    while first_bookie() == lost {
        assert!(started.elapsed() < 3 * SESSION_ENDS_WITHIN, "AutoRecovery did not replace {lost}");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(user.consumed(region, "orders"), lines(0, 20));
    for log in rig.path("cluster/log").read_dir().expect("the rig has logs").flatten() {
        let text = std::fs::read_to_string(log.path()).expect("a text file");
        assert!(!text.contains("NoAuth"), "{log:?}: {text}");
    }
}

#[test]
fn digest_login_does_not_lock_out_java_clients_or_autorecovery() {
    let (user, rig) = (User::new(), Rig::up(&["--bookies", "4", "--set", "gcWaitTime=1000"]));
    // Version 0.1.0 took a file's `\r` as part of the password. Its regions must still open.
    let verbatim = format!("{}?login=env:LOGIN#west", rig.uri());
    let mut create = user.georepl(&["quorums", "--region", &verbatim, "--set", "3,3,2"]);
    assert!(create.env("LOGIN", "west:s3cret\r").output().unwrap().status.success());
    let login = secret(&user, "login", "west:s3cret\r\n");
    assert_cluster_stays_usable(&rig, &user, &format!("{}?login={login}#west", rig.uri()));
}

#[test]
fn sasl_login_shares_a_secured_cluster_with_java_clients_and_autorecovery() {
    let user = User::new();
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule required";
    let jaas = format!(
        r#"Server {{ {module} user_bk="s3cret"; }}; Client {{ {module} username="bk" password="s3cret"; }};"#
    );
    let java = format!(
        "-Djava.security.auth.login.config={} -Dzookeeper.fips-mode=false \
         -Dzookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        secret(&user, "jaas.conf", &jaas)
    );
    let secure = "zkEnableSecurity=true";
    let rig =
        Rig::up(&["--bookies", "4", "--java-opt", &java, "--set", secure, "--ar-set", secure]);
    rig.run(&["zk-cli", "setAcl", "-R", "/ledgers", "sasl:bk:cdrwa"]);
    let region = |login| format!("{}?sasl={}#west", rig.uri(), secret(&user, "login", login));
    assert_cluster_stays_usable(&rig, &user, &region("bk:s3cret\r\n"));
    for path in ["/ledgers/00/0000/L0000", "/georepl/region"] {
        let acl = rig.run(&["zk-cli", "getAcl", path]);
        assert!(acl.contains("'sasl,'bk") && !acl.contains("anyone"), "{path}: {acl}");
    }
    for refused in [rig.uri().to_string(), region("bk:wrong")] {
        assert_refused(&user.run(&["status", "--region", &refused]), 1, "permission denied for");
    }
}

#[cfg(not(feature = "zookeeper-tls"))]
#[test]
fn zookeeper_tls_names_the_missing_feature_instead_of_using_plain_text() {
    let user = User::new();
    let address = format!("{}?zk-ca={}", super::rig().uri(), secret(&user, "ca.pem", ""));
    assert_refused(&user.run(&["status", "--region", &address]), 2, "--features zookeeper-tls");
}

#[cfg(feature = "zookeeper-tls")]
#[test]
fn zookeeper_tls_verifies_both_sides() {
    let user = User::new();
    let [server, client] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    secret(&user, "server.pem", &(server.signing_key.serialize_pem() + &server.cert.pem()));
    let ca = secret(&user, "ca.pem", &server.cert.pem());
    let cert = secret(&user, "client.pem", &client.cert.pem());
    let key = secret(&user, "client.key", &client.signing_key.serialize_pem());
    // The port also accepts plain text, which the bookies use.
    let java = format!(
        "-Dzookeeper.serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory \
         -Dzookeeper.authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider \
         -Dzookeeper.client.portUnification=true \
         -Dzookeeper.ssl.keyStore.location={} -Dzookeeper.ssl.trustStore.location={}",
        user.directory("server.pem"),
        user.directory("client.pem"),
    );
    let rig = Rig::up(&["--no-autorecovery", "--java-opt", &java]);
    let region = format!("{}?zk-ca={ca}&zk-cert={cert}&zk-key={key}#west", rig.uri());
    user.publish(&region, "orders", &lines(0, 20));
    assert_eq!(user.consumed(&region, "orders"), lines(0, 20));

    let status = |region: String| user.run(&["status", "--region", &region]);
    assert_refused(&status(region.replace(&ca, &cert)), 1, "certificate");
    assert_refused(&status(format!("{}?zk-ca={ca}", rig.uri())), 1, "certificate");
    let old = georepl_tests::certificates::version_1(&client.cert, &client.signing_key);
    assert_refused(&status(region.replace(&cert, &secret(&user, "v1.pem", &old))), 2, "version 3");
}
