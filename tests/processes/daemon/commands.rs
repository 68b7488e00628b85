//! The commands that take their region and remotes from a daemon's configuration.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use georepl_tests::daemon::{LISTENER, TOKEN, topic_path, until};
use serde_json::{Value, json};

use super::{config, to_east};
use crate::{Site, georepl, lines};

impl Site {
    /// A command in another directory than the daemon's, with west's file in the environment.
    fn configured(&self, line: &str) -> Command {
        let mut command = georepl(&Vec::from_iter(line.split(' ')));
        command.current_dir(self.beside("")).env("XDG_RUNTIME_DIR", self.beside("west"));
        command.env("GEOREPL_CONFIG", self.beside("west").join("georepl.toml"));
        command
    }
}

/// Standard output and standard error.
#[track_caller]
fn output(command: &mut Command, code: i32) -> String {
    let output = command.output().expect("the binary runs");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into()
}

#[test]
fn remote_is_checked_and_verified_by_its_name() {
    let site = Site::new();
    let east = site.daemon(
        "east",
        "[listener]\nlisten = '127.0.0.1:0'\nallow_plaintext = true\n\
         allow.west = 'orders'\nhandshake_timeout = '1h'\n",
    );
    let _idle = Vec::from_iter((0..260).map(|_| TcpStream::connect(east.listener()).unwrap()));
    let west = site.daemon("west", &to_east(east.listener(), "orders"));
    let run = |line, code| output(&mut site.configured(line), code);
    west.publish("private", &lines(0..1));
    run("check --to east orders", 0);
    run("--config west/georepl.toml topic list", 0);
    assert!(run("check --to east --match *", 1).contains("west may not write"));
    assert_eq!(east.http().send("GET /v1/topics").json(), json!([]));

    let message = json!({"payload": "a", "key": "k", "properties": {"app": "shop"}});
    let path = format!("{}/messages", topic_path("orders"));
    let published = west.http().send_body(&format!("POST {path}"), message).json();
    east.read("orders", 1);
    run("verify --to east orders --ignore-backlog", 0);
    let consume = &mut site.configured("consume orders --json");
    let copy: Value =
        serde_json::from_str(&output(consume.env("GEOREPL_REGION", site.region_of("east")), 0))
            .unwrap();
    let fields = ["payload", "key", "properties", "origin", "source_position"].map(|it| &copy[it]);
    assert_eq!(
        json!(fields),
        json!(["a", "k", {"app": "shop"}, "west", published["positions"][0]])
    );
    assert_eq!(
        east.http().send(&format!("GET {path}")).json()["messages"][0]["source_position"],
        copy["source_position"]
    );

    assert!(run("replicate --to ./east orders", 2).contains("would take the cursors"));
    assert!(run("replicate --to eats orders", 2).contains("has no remote eats"));
    assert!(run("verify --to east orders", 0).contains("from west to east"));
    fs::create_dir(site.beside("north")).unwrap();
    output(site.configured("replicate --to north private --from").arg(site.region_of("west")), 0);
    assert_eq!(run("consume --region north private", 0).lines().count(), 1);
}

#[test]
fn reload_reports_the_daemons_result() {
    let source = "source = 'pulsar://127.0.0.1:1?admin=http://127.0.0.1:1#west'\n".to_owned();
    for text in [config("west", ""), source] {
        let site = Site::new();
        let mut west =
            georepl_tests::daemon::Daemon::start(crate::BINARY, &site.beside("west"), &text);
        let run = |code| output(&mut site.configured("reload"), code);
        assert!(run(0).contains(&format!("process {} has reloaded", west.id())));
        fs::write(site.beside("west").join("georepl.toml"), format!("log.format = 'json'\n{text}"))
            .unwrap();
        assert!(run(2).contains("a reload cannot change it"));
        fs::write(site.beside("west").join("georepl.toml"), format!("{text}[typo")).unwrap();
        run(2);
        until("both failures", || {
            west.log().into_iter().filter(|it| it.contains("reload failed")).nth(1)
        });
        fs::write(site.beside("west").join("other.toml"), &text).unwrap();
        assert!(
            !site.configured("reload --config west/other.toml").output().unwrap().status.success()
        );
        west.stop("TERM");
        assert!(run(3).contains("no daemon"));
    }
}

#[test]
fn watch_shows_new_topics_and_lets_the_daemon_restart() {
    let site = Site::new();
    let mut west = site.daemon("west", "");
    let mut watch =
        site.configured("status --watch --json").stdout(Stdio::piped()).spawn().unwrap();
    let mut rounds = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(!rounds.next().unwrap().contains("orders"));
    west.stop("TERM");
    assert!(rounds.any(|it| it.contains(r#""process":null"#)));
    let west = site.daemon("west", "");
    west.publish("orders", &lines(0..1));
    assert!(rounds.any(|it| it.contains("orders")));
    drop(rounds);
    assert!(watch.wait().unwrap().success());
}

#[test]
fn completions_and_man_pages_have_the_nested_commands() {
    let site = Site::new();
    assert!(output(&mut site.configured("completions bash"), 0).contains("--quarantine-after"));
    output(&mut site.configured("man pages"), 0);
    let page = fs::read_to_string(site.beside("pages/georepl-topic-retention.1")).unwrap();
    assert!(page.contains("config") && page.contains("Examples"), "{page}");
}

#[test]
fn daemon_starts_on_a_new_volume_and_reload_agrees_with_check() {
    let site = Site::new();
    let region = site.region_of("west");
    fs::create_dir_all(format!("{region}/lost+found")).unwrap();
    let _west = site.daemon("west", "");
    crate::assert_ok(&crate::publish(&site.region_of("north"), &lines(0..1)));
    let remote = |url: String| format!("[remote.east]\nurl = '{url}'\n");
    for (text, code) in [
        ("[limits]\nbookie_cache = '4MiB'\nentry_cache = '32MiB'\n".into(), 0),
        (remote(site.region_of("north")), 2),
        (remote(format!("{region}/east")), 2),
    ] {
        fs::write(site.beside("west").join("georepl.toml"), config("west", &text)).unwrap();
        for command in ["run --check --config west/georepl.toml", "reload"] {
            output(
                site.configured(command).env("GEOREPL_TEST_TOKEN", "a-token-for-the-check"),
                code,
            );
        }
    }
}

#[test]
fn commands_take_the_rules_topics_and_the_only_remote_in_spite_of_a_mistake_elsewhere() {
    let site = Site::new();
    let east = site.daemon("east", LISTENER);
    // Each rule has its own exceptions, and the last one has no topic yet.
    let rules = to_east(east.listener(), "o*")
        + "except = 'o*-eu'\n[[rule]]\nmatch = ['orders-*', 'later-*']\nto = 'east'\n";
    let mut west = site.daemon("west", &rules);
    let topics = ["orders", "orders-eu", "other-eu", "private"];
    topics.iter().for_each(|topic| west.publish(topic, &lines(0..1)));
    topics[..2].iter().for_each(|topic| drop(east.read(topic, 1)));
    let named = |line: &str| {
        let said = output(&mut site.configured(&format!("{line} --json")), 0);
        Vec::from_iter(
            topics.into_iter().filter(|topic| said.contains(&format!("default/{topic}\""))),
        )
    };
    let file = site.beside("west").join("georepl.toml");
    let valid = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{valid}[limits]\nmemroy = '1GiB'\n")).unwrap();
    until("the acknowledgements", || {
        site.configured("verify").output().unwrap().status.success().then_some(())
    });
    assert_eq!(named("verify"), ["orders", "orders-eu"]);
    assert_eq!(named("verify --except orders-eu"), ["orders"]);
    assert_eq!(named("status"), topics);
    assert!(output(&mut site.configured("check"), 0).contains("limits.memroy: unknown key"));

    west.stop("TERM");
    fs::write(&file, valid.replace("except", "exept")).unwrap();
    assert!(output(&mut site.configured("remote remove --yes"), 2).contains("rule[1].exept"));
    fs::write(&file, valid.replacen("to = 'east'", "to = 'eats'", 1)).unwrap();
    assert!(output(&mut site.configured("verify --to east"), 2).contains("unknown remote eats"));
    fs::write(&file, valid).unwrap();
    output(&mut site.configured("replicate --to east private"), 0);
    assert_eq!(named("remote remove --yes"), ["orders", "orders-eu"]);
}

#[test]
fn exception_that_cannot_apply_is_a_warning_of_the_check_the_daemon_and_the_command() {
    let site = Site::new();
    let rules =
        "[remote.east]\nurl = 'east'\n[[rule]]\nmatch = 'shop/*'\nexcept = '*-DLQ'\nto = 'east'\n";
    let west = site.daemon("west", rules);
    let warning = "is in public/default, so write";
    until("the warning", || west.log().concat().contains(warning).then_some(()));
    assert!(
        output(site.configured("run --check").env("GEOREPL_TEST_TOKEN", TOKEN), 0)
            .contains(warning)
    );
    fs::write(site.beside("input"), "one\n").unwrap();
    output(&mut site.configured("publish shop/eu/orders-DLQ --input input"), 0);
    let replicate = "replicate --to ./north --match shop/* --except *-DLQ";
    assert!(output(&mut site.configured(replicate), 0).contains(warning));
}
