//! `serve --listen`, `replicate` to a peer, and `verify`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Output, Stdio};

use georepl_tests::certificates::Authority;
use georepl_tests::link::Link;

use super::site::{Server, Site, assert_ok, eventually};
use super::{assert_refused, report, run, spawn, words};

const PLAINTEXT: [&str; 3] = ["--allow-plaintext", "--allow", "west=*"];

/// Starts a listener on a free port, and returns its address.
fn listen(region: &str, more: &[&str]) -> (Server, String) {
    let args = [&["serve", "--region", region, "--listen", "127.0.0.1:0"], more].concat();
    let mut child = spawn(&args, Stdio::null());
    let stderr = BufReader::new(child.stderr.take().expect("it was piped"));
    let (mut server, mut line) = (Server { child, stderr }, String::new());
    server.stderr.read_line(&mut line).expect("it prints its address");
    let address = line.trim().strip_prefix("georepl: listening for peers on ").expect(&line);
    (server, address.to_owned())
}

fn on(command: &str, site: &Site, to: &str, more: &[&str]) -> Output {
    run(&[&[command, "--from", &site.west, "--to", to], more].concat())
}

#[test]
fn peer_receives_topics_with_or_without_a_name_in_its_address() {
    let site = Site::new();
    let (server, address) = listen(&site.east, &PLAINTEXT);
    for (line, suffix) in [("one", "#east"), ("two", "&compression=lz4")] {
        site.publish(&[line]);
        let to = format!("georepl://{address}?timeout=60{suffix}");
        let output = on("replicate", &site, &to, &["orders", "--json"]);
        assert_ok(&output);
        assert_eq!(report(&output)["to"], "east");
        assert_ok(&on("verify", &site, &to, &[]));
    }
    assert_eq!(Site::consumed(&site.east), ["one", "two"]);
    let misnamed = format!("georepl://{address}?timeout=60#north");
    assert_refused(&on("replicate", &site, &misnamed, &["orders"]), 1, "is east, not north");
    let other = Site::new();
    let taken =
        run(&[&["serve", "--region", &other.east, "--listen", &address], &PLAINTEXT[..]].concat());
    assert_refused(&taken, 1, "cannot listen on");
    assert_eq!(server.terminate().0, Some(0));
}

#[test]
fn follower_waits_for_the_peer_and_outlasts_its_crash() {
    let (site, link) = (Site::new(), Link::open());
    let to = format!("georepl://{}#east", link.address);
    site.publish(&["0"]);
    for command in ["replicate", "verify"] {
        assert_refused(&on(command, &site, &to, &["orders"]), 3, &link.address.to_string());
    }
    let args = ["replicate", "--from", &site.west, "--to", &to, "orders", "--follow"];
    let _west = Server::start(&site.west);
    let mut child = spawn(&args, Stdio::null());
    let _follower = Server { stderr: BufReader::new(child.stderr.take().unwrap()), child };
    for (line, expected) in [("1", &["0", "1"][..]), ("2", &["0", "1", "2"])] {
        site.publish(&[line]);
        let (_killed_on_drop, address) = listen(&site.east, &PLAINTEXT);
        link.lead_to(address.parse().ok());
        let consumed = || words(&run(&["consume", "--region", &site.east, "orders"])).0;
        assert!(eventually(|| consumed().lines().eq(expected.iter().copied())));
        link.lead_to(None);
    }
}

#[test]
fn tls_flags_and_address_options_work_together() {
    let (site, ca, directory) = (Site::new(), Authority::new(), tempfile::tempdir().unwrap());
    let file = |name: &str, pem: String| {
        fs::write(directory.path().join(name), pem).unwrap();
        format!("file:{}", directory.path().join(name).display())
    };
    let issue = |name: &str| {
        let (cert, key) = ca.issue(&[name]);
        (file(&format!("{name}.pem"), cert), file(&format!("{name}.key"), key))
    };
    let (authority, (cert, key)) = (file("ca.pem", ca.pem()), issue("east"));
    let flags = ["--ca", &authority, "--cert", &cert, "--key", &key, "--allow", "west=ord*"];
    let (_server, address) = listen(&site.east, &flags);
    let to = |(cert, key)| {
        format!(
            "georepl+tls://{address}?ca={authority}&cert={cert}&key={key}&server-name=east&timeout=60"
        )
    };
    site.publish(&["one"]);
    let refused = on("replicate", &site, &to(issue("north")), &["orders"]);
    assert_refused(&refused, 1, "not for cluster west");
    assert_ok(&on("replicate", &site, &to(issue("west")), &["orders"]));
    assert_eq!(Site::consumed(&site.east), ["one"]);
}

#[test]
fn invalid_listener_flags_are_refused_before_a_region_is_created() {
    let site = Site::new();
    let pasted = ["--ca", "s3cret", "--cert", "file:x", "--key", "file:x"];
    for (flags, because) in [
        (&["--allow", "west"][..], "west=orders,payments"),
        (&["--cert", "file:x"], "--ca"),
        (&[], "--allow-plaintext"),
        (&["--allow", "west=*"], "--allow-plaintext"),
        (&["--allow-plaintext"], "needs an allow list"),
        (&pasted, "--ca: use file:PATH or env:NAME"),
    ] {
        let output =
            run(&[&["serve", "--region", &site.east, "--listen", "127.0.0.1:0"], flags].concat());
        assert_refused(&output, 2, because);
        assert!(!words(&output).1.contains("s3cret"));
    }
    assert!(!fs::exists(&site.east).unwrap());
}

#[test]
fn verify_names_missing_and_repeated_entries_of_a_directory() {
    let site = Site::new();
    let verify = |more: &[&str]| on("verify", &site, &site.east, more);
    site.publish(&["one", "two"]);
    assert_eq!(verify(&[]).status.code(), Some(1));
    assert!(!fs::exists(&site.east).unwrap(), "verify creates no region");
    site.replicate();
    assert_eq!(report(&verify(&["orders", "--json"]))["topics"][0]["matched"], 2);
    assert_refused(&on("verify", &site, &site.west, &[]), 2, "west");
    assert_refused(&verify(&["nothing"]), 1, "there is no topic");
    let partial = verify(&["nothing", "orders", "--json"]);
    assert_eq!(partial.status.code(), Some(1));
    assert!(report(&partial)["topics"][0]["error"].is_string());
    assert_eq!(report(&partial)["topics"][1]["matched"], 2);

    // From here on, the digests come over the remote's control socket.
    let _east = Server::start(&site.east);
    site.publish(&["three"]);
    let behind = verify(&[]);
    assert_eq!(behind.status.code(), Some(1));
    assert!(words(&behind).0.contains("is missing in east: not replicated yet"), "{behind:?}");
    assert!(words(&behind).0.contains("--ignore-backlog accepts"), "{behind:?}");
    assert_ok(&verify(&["--ignore-backlog"]));
    site.replicate();
    assert_ok(&verify(&[]));

    assert_ok(&site.on_west(&["seek", "orders", "--remote", "east", "--to", "earliest", "--yes"]));
    site.replicate();
    let repeated = verify(&["--json"]);
    let topic = &report(&repeated)["topics"][0];
    assert_eq!((repeated.status.code(), &topic["repeated"]), (Some(1), &3.into()));
    assert_eq!(topic["findings"][0]["kind"], "repeated");
    assert!(words(&verify(&[])).0.contains("(3 entries) are twice in east"));
}
