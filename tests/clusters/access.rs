//! A cluster whose bookies speak mutual TLS, with records for one user alone.

use georepl_tests::rig::{BookieTls, Rig};
use serde_json::Value;

use super::{User, assert_refused, lines};

#[test]
fn login_and_certificates_in_the_address_are_what_a_cluster_asks_for() {
    let (user, mut tls, other) = (User::new(), BookieTls::new(), BookieTls::new());
    let [cert, key] = tls.admit_one_client();
    let mut options = vec!["--no-autorecovery", "--bookies", "3"];
    options.extend(tls.options());
    let rig = Rig::up(&options);
    let written = |name: &str, text: &str| {
        let path = user.directory(name);
        std::fs::write(&path, text).expect("there is room");
        format!("file:{path}")
    };
    let (login, ca) = (written("login", "west:s3cret\n"), written("ca.pem", tls.ca()));
    let (cert, key) = (written("cert.pem", &cert), written("key.pem", &key));
    let identity = format!("bookie-cert={cert}&bookie-key={key}");
    let uri = rig.uri();
    let real = format!("{uri}?login={login}&bookie-ca={ca}&{identity}#real");
    user.publish(&real, "orders", &lines(0, 100));
    assert_eq!(user.consumed(&real, "orders"), lines(0, 100));
    let replicated = ["replicate", "--from", &real, "--to", &user.directory("east"), "orders"];
    assert_eq!(user.report(&replicated)["topics"][0]["published"], 100);

    // What was made with the login is for nobody else.
    let stranger = format!("{uri}?bookie-ca={ca}");
    let refused = user.run(&["consume", "--region", &stranger, "orders"]);
    assert_refused(&refused, 1, "to this user; log in");
    assert!(!String::from_utf8_lossy(&refused.stderr).contains("s3cret"));

    // Bookies that nobody vouches for are not spoken to.
    let unknown = written("other.pem", other.ca());
    let unknown = format!("{uri}?login={login}&bookie-ca={unknown}&{identity}");
    let ledgers = user.report(&["ledger", "list", "--metadata", &real]);
    let ledger = ledgers[0]["ledger"].to_string();
    let check = user.run(&["ledger", "check", &ledger, "--metadata", &unknown, "--json"]);
    assert_eq!(check.status.code(), Some(1), "{check:?}");
    let check: Value = serde_json::from_slice(&check.stdout).expect("it is JSON");
    assert!(check.to_string().contains("cannot be reached"), "{check}");
}
