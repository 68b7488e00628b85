//! What the local clients of a daemon's listeners can get, and what they cannot take.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use georepl_tests::daemon::{Daemon, LISTENER, TOKEN};

use super::{config, to_east};
use crate::{BINARY, Site, assert_ok, lines, run};

const NOBODY: u32 = 65534;

#[test]
#[ignore = "needs tools: .ci/run"]
fn monitoring_on_loopback_needs_a_token_from_other_users_with_tools() {
    let site = Site::new();
    let west = site.daemon("west", "");
    let status = |user: u32, path: &str, flags: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-qs", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}"]).args(flags);
        let output = curl.arg(format!("http://{}{path}", west.http().address)).uid(user).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let own = fs::metadata(site.beside("west")).unwrap().uid();
    assert_eq!(status(own, "/v1/topics", &[]), "200");
    // Only root can start a process as another user.
    if own == 0 {
        assert_eq!(status(NOBODY, "/v1/topics", &[]), "401");
        assert_eq!(status(NOBODY, "/v1/topics", &["--oauth2-bearer", TOKEN]), "200");
        assert_eq!(status(NOBODY, "/healthz", &[]), "200");
    }
}

#[test]
fn idle_clients_of_all_listeners_leave_descriptors_for_everything_else() {
    let site = Site::new();
    let (directory, region) = (site.beside("east"), site.region_of("east"));
    fs::create_dir(&directory).unwrap();
    let listener = format!("{LISTENER}handshake_timeout = '1h'\n");
    fs::write(directory.join("georepl.toml"), config("east", &listener)).unwrap();
    let mut limited = Command::new("prlimit");
    limited.args(["--nofile=128", BINARY]);
    let east = Daemon::start_through(limited, &directory, &[]);

    // The clients of each listener alone are more than the process can open.
    let _idle = Vec::from_iter((0..130).map(|_| {
        let tcp = [east.http().address, east.listener()].map(|to| TcpStream::connect(to).unwrap());
        (tcp, UnixStream::connect(format!("{region}/socket")).unwrap())
    }));
    assert_eq!(east.http().send("GET /healthz").status, 200);
    assert_ok(&run(&["topic", "list", "--region", &region]));
    let west = site.daemon("west", &to_east(east.listener(), "*"));
    west.publish("orders", &lines(0..3));
    assert_eq!(east.read("orders", 3), lines(0..3));
    let log = east.log().join("\n");
    assert!(!log.contains("open files"), "{log}");
}

#[test]
fn surplus_followers_are_refused_and_leave_descriptors_for_everything_else() {
    let site = Site::new();
    let (directory, region) = (site.beside("east"), site.region_of("east"));
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("georepl.toml"), config("east", "")).unwrap();
    let mut limited = Command::new("prlimit");
    limited.args(["--nofile=64", BINARY]);
    let east = Daemon::start_through(limited, &directory, &[]);
    east.publish("orders", &lines(0..1));

    let follow = ["consume", "--region", &region, "orders", "--follow"];
    let mut followers = Vec::from_iter((0..8).map(|_| {
        let mut follower = crate::georepl(&follow).stdout(Stdio::piped()).spawn().unwrap();
        follower.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        follower
    }));
    assert!(crate::refusal(&run(&follow[..4]), 1).contains("ulimit -n"));
    assert_eq!(east.http().send("GET /healthz").status, 200);
    assert_ok(&run(&["topic", "list", "--region", &region]));
    for follower in &mut followers {
        follower.kill().and_then(|()| follower.wait()).unwrap();
    }
}
