//! What a Kubernetes pod needs: a shard from its ordinal, a cause for a failing probe, and a reload
//! when its volumes are swapped.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use georepl_tests::certificates::Authority;
use georepl_tests::daemon::{Daemon, HTTP, TOKEN, until};
use georepl_tests::link::Link;
use georepl_tests::outputs::metric;
use serde_json::Value;

use super::{config, to_east};
use crate::{BINARY, Site, assert_ok, georepl, lines, run, stderr};

#[test]
fn ordinal_that_names_no_shard_is_refused() {
    let site = Site::new();
    let file = site.beside("g.toml");
    let check = |config: &str, flags: &str| {
        fs::write(&file, config).unwrap();
        let command = ["run", "--check", "--config", file.to_str().unwrap()];
        run(&Vec::from_iter(command.into_iter().chain(flags.split(' '))))
    };
    let source = "source = 'pulsar://127.0.0.1:1?admin=http://127.0.0.1:1#west'\n";
    for ordinal in ["0", "2", "georepl-2", "west-7-east-0"] {
        assert_ok(&check(source, &format!("--shards 3 --ordinal {ordinal}")));
    }
    let both = "--shards 3 --ordinal 0";
    for (config, flags, cause) in [
        (source, "--shards 3 --ordinal georepl-3", "the ordinal 3 has no shard"),
        (source, "--shards 3 --ordinal 4294967295", "has no shard"),
        (source, "--shards 3 --ordinal georepl-5d7f-x2k", "a name such as georepl-0"),
        (source, "--shards 3 --ordinal=-1", "a number from 0"),
        (source, "--shards 3", "--ordinal"),
        (source, "--ordinal 0", "--shards"),
        (&format!("{source}shard = '1/3'"), both, "line 2: shard: --ordinal chooses"),
        (&format!("{source}[remote.backup]\nurl = 'backup'"), both, "cannot be sharded"),
        ("region = 'west'", both, "needs a Pulsar cluster"),
    ] {
        let output = check(config, flags);
        assert!(
            output.status.code() == Some(2) && stderr(&output).contains(cause),
            "{flags}: {output:?}"
        );
    }
}

#[test]
fn command_that_selects_no_topics_takes_those_of_the_environment() {
    let site = Site::new();
    let west = site.daemon("west", "");
    let topics = ["orders", "other", "payments", "payouts", "private"];
    topics.iter().for_each(|topic| west.publish(topic, &lines(0..1)));
    let region = site.region_of("west");
    let selected = |line: &str| {
        let mut command = georepl(&Vec::from_iter(line.split(' ')));
        command.current_dir(site.beside("")).env("GEOREPL_REGION", &region);
        command.env("GEOREPL_MATCH", "o*\r\n\npay*\n").env("GEOREPL_EXCEPT", "other");
        let output = command.output().unwrap();
        assert_ok(&output);
        let text = String::from_utf8(output.stdout).unwrap();
        Vec::from_iter(topics.into_iter().filter(|it| text.contains(&format!("default/{it}"))))
    };
    assert_eq!(selected("status"), ["orders", "payments", "payouts"]);
    assert_eq!(selected("topic list --except payouts"), ["orders", "payments"]);
    assert_eq!(selected("status --match o*"), ["orders", "other"]);
    assert_eq!(selected("status private"), ["private"]);
    assert_eq!(selected("replicate --to east"), ["orders", "payments", "payouts"]);
    assert_eq!(selected("replicate --to east --all"), topics);
    let mut list = georepl(&["remote", "list", "--region", &region, "--json"]);
    let listed = list.env("GEOREPL_MATCH", "pay*").output().unwrap().stdout;
    assert_eq!(serde_json::from_slice::<Value>(&listed).unwrap()["remotes"][0]["topics"], 2);
    assert_eq!(selected("remote remove east --yes"), ["orders", "payments", "payouts"]);
}

#[test]
fn watch_reports_an_unusable_secret_of_a_remote() {
    let site = Site::new();
    let remote = "[remote.east]\nurl = 'pulsar+ssl://127.0.0.1:1?token=file:token&ca=file:ca'";
    let (file, ca) = (config("west", remote), Authority::new().pem());
    let mut volume = Volume { directory: site.beside("west"), versions: 0 };
    volume.swap(&[("georepl.toml", &file), ("token", "first"), ("ca", &ca)]);
    let west = Daemon::start_with(BINARY, &volume.directory, &["--watch"]);
    for (token, ca, result) in [
        ("\n", &*ca, "remote.east.token: file:token is empty"),
        ("second", "junk", "remote.east.ca: file:ca contains no certificate"),
        ("second", &ca, "reloaded"),
    ] {
        volume.swap(&[("georepl.toml", &file), ("token", token), ("ca", ca)]);
        until(result, || west.log().into_iter().find(|it| it.contains(result)));
        let reloads = || Vec::from_iter(west.log().into_iter().filter(|it| it.contains("reload")));
        let before = reloads().len();
        west.signal("HUP");
        let repeated = until("another reload", || reloads().get(before).cloned());
        assert!(repeated.contains(result), "{repeated}");
        let mut check = georepl(&["run", "--check", "--config", "georepl.toml"]);
        check.current_dir(&volume.directory).env("GEOREPL_TEST_TOKEN", TOKEN);
        let checked = check.output().unwrap();
        assert_eq!(checked.status.success(), result == "reloaded");
        assert!(checked.status.success() || stderr(&checked).contains(result), "{checked:?}");
    }
}

#[test]
fn reload_stays_failed_while_a_secret_is_unusable_also_without_watch_and_after_a_restart() {
    let site = Site::new();
    let remote = "[remote.east]\nurl = 'pulsar+ssl://127.0.0.1:1?token=file:token&ca=file:ca'";
    let (file, ca) = (config("west", remote), Authority::new().pem());
    let mut volume = Volume { directory: site.beside("west"), versions: 0 };
    volume.swap(&[("georepl.toml", &file), ("token", ""), ("ca", &ca)]);
    let mut west = Daemon::start_with(BINARY, &volume.directory, &[]);
    let gauge = |daemon: &Daemon| {
        let metrics = daemon.http().send("GET /metrics").body;
        metric(&metrics, &["georepl_config_last_reload_successful"])
    };
    for (token, ca, result) in [
        ("", &*ca, "token is empty"),
        ("first", &ca, "reloaded"),
        ("\u{feff}\r\n", &ca, "token is empty"),
        ("two\nlines", &ca, "more than one line"),
        ("second", &Authority::new().issue_expired(&["east"]).0, "the certificate expired"),
        ("second", "junk", "contains no certificate"),
    ] {
        volume.swap(&[("georepl.toml", &file), ("token", token), ("ca", ca)]);
        for unrelated in ["", "[limits]\nmetric_topics = 7"] {
            let said = west.reload(&format!("{file}\n{unrelated}"));
            assert!(said.contains(result), "{token:?}: {said}");
            let expected = Some(f64::from(result == "reloaded"));
            until("the gauge", || (gauge(&west) == expected).then_some(()));
        }
    }
    assert!(west.stop("TERM").success());
    assert_eq!(gauge(&Daemon::start_with(BINARY, &volume.directory, &[])), Some(0.));
}

#[test]
fn daemon_without_rules_logs_why_it_is_not_ready() {
    let site = Site::new();
    let link = Link::open();
    let source = format!("source = 'pulsar://{0}?admin=http://{0}#west'\n{HTTP}", link.address);
    let daemon = Daemon::start(BINARY, &site.beside("west"), &source);
    let line = until("the cause", || daemon.log().into_iter().find(|it| it.contains("not ready")));
    assert!(line.contains(&link.address.to_string()), "{line}");
    assert_eq!(daemon.http().send("GET /readyz").status, 503);
}

/// A directory as the kubelet writes it: each file is a link through `..data`, which it swaps.
struct Volume {
    directory: PathBuf,
    versions: u32,
}

impl Volume {
    fn swap(&mut self, files: &[(&str, &str)]) {
        self.versions += 1;
        let version = format!("..{}", self.versions);
        fs::create_dir_all(self.directory.join(&version)).expect("the directory is writable");
        for (name, text) in files {
            fs::write(self.directory.join(&version).join(name), text).expect("it is writable");
            // An earlier version may have had it.
            let _ = symlink(format!("..data/{name}"), self.directory.join(name));
        }
        let [new, data] = ["..new", "..data"].map(|name| self.directory.join(name));
        symlink(version, &new).expect("the directory is writable");
        fs::rename(new, data).expect("the directory is writable");
    }
}

#[test]
fn watch_applies_swapped_files_and_keeps_the_old_ones_after_bad_ones() {
    let site = Site::new();
    let east = site.east();
    let file = |pattern| {
        config("west", &to_east(east.listener(), pattern)) + "monitor_token = 'file:monitor'\n"
    };
    let mut volume = Volume { directory: site.beside("west"), versions: 0 };
    volume.swap(&[("georepl.toml", &file("orders")), ("monitor", "first")]);
    let west = Daemon::start_with(BINARY, &volume.directory, &["--watch"]);
    let reloads = || Vec::from_iter(west.log().into_iter().filter(|it| it.contains("reload")));
    let mut swap = |files: &[(&str, &str)]| {
        let before = reloads().len();
        volume.swap(files);
        until("the reload", || reloads().get(before).cloned())
    };
    let accepted = || {
        let is_accepted =
            |token: &&str| west.http().token(token).send("GET /metrics").status == 200;
        ["first", "second"].into_iter().find(is_accepted)
    };
    let has_warning = |cause| {
        let overview = west.http().token(TOKEN).send("GET /v1/overview").json();
        overview["warnings"].to_string().contains(cause)
    };
    west.publish("payments", &lines(0..5));

    swap(&[("georepl.toml", &file("orders")), ("monitor", "second")]);
    assert_eq!(accepted(), Some("second"));

    let (all, typo) = (file("*"), file("*") + "typo = 1");
    for (files, cause) in [
        (&[("georepl.toml", &*typo), ("monitor", "first")][..], "http.typo: unknown key"),
        (&[("georepl.toml", &all), ("monitor", "")], "the token is empty"),
        (&[("monitor", "first")], "cannot read georepl.toml"),
        (&[("georepl.toml", &all)], "cannot read the token"),
    ] {
        let result = swap(files);
        assert!(result.contains("changed nothing") && result.contains(cause), "{result}");
        until("the warning", || has_warning(cause).then_some(()));
        assert_eq!((accepted(), east.read("payments", 0)), (Some("second"), vec![]));
    }

    // The secret arrives after the configuration that names it.
    swap(&[("georepl.toml", &all), ("monitor", "first")]);
    assert_eq!((accepted(), east.read("payments", 5)), (Some("first"), lines(0..5)));
    assert_eq!(reloads().len(), 6);
}
