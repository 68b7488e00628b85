//! HTTPS, with curl as the client.

use std::fs;
use std::process::Command;

use georepl_tests::certificates::Authority;
use georepl_tests::daemon::Daemon;

use super::config;
use crate::{BINARY, Site};

#[test]
#[ignore = "needs tools: .ci/run"]
fn certificate_rotates_once_its_key_fits_with_tools() {
    let (site, old, new) = (Site::new(), Authority::new(), Authority::new());
    let write = |name: &str, text: &str| fs::write(site.beside(name), text).unwrap();
    let [first, second] = [&old, &new].map(|it| it.issue(&["127.0.0.1"]));
    write("cert", &first.0);
    write("key", &first.1);
    let text = config("west", "") + "cert = 'file:cert'\nkey = 'file:key'\n";
    let daemon = Daemon::start(BINARY, &site.beside(""), &text);
    let curl = |scheme: &str, authority: &Authority| {
        write("ca", &authority.pem());
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "--cacert"]).arg(site.beside("ca"));
        let output = curl.arg(format!("{scheme}://{}/healthz", daemon.http().address)).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert_eq!([curl("https", &old), curl("https", &new)], ["ok\n", ""]);
    assert!(curl("http", &old).contains("use https://"));
    write("cert", &second.0);
    assert_eq!(curl("https", &old), "ok\n");
    write("key", &second.1);
    assert_eq!([curl("https", &old), curl("https", &new)], ["", "ok\n"]);
}
