//! Processes that hold a region and end or are killed, and commands that go on without them.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Stdio};

use georepl::Region;
use georepl::replicator::EmbeddedTopics;
use serde_json::{Value, json};

use super::site::{CONTROL_VERSION, Server, Site, assert_ok, eventually, inside, terminate};
use super::{report, run, spawn, words};

/// A word of the protocol, as it goes over the socket.
fn word(word: &Value) -> Vec<u8> {
    let text = word.to_string();
    let bytes = u32::try_from(1 + text.len()).expect("it is short");
    [&bytes.to_be_bytes()[..], b"W", text.as_bytes()].concat()
}

fn next_word(stream: &mut impl Read) -> Value {
    let mut bytes = [0; 4];
    stream.read_exact(&mut bytes).expect("it answers");
    let mut frame = vec![0; u32::from_be_bytes(bytes) as usize];
    stream.read_exact(&mut frame).expect("it answers");
    assert_eq!(frame[0], b'W');
    serde_json::from_slice(&frame[1..]).expect("JSON")
}

#[test]
fn consumer_without_a_message_yet_goes_on_where_it_began_when_the_holder_ends_or_is_killed() {
    let ended = json!({ "failed": { "exit": "ended", "message": "it ends" } });
    for last_word in [Some(ended), None] {
        let site = Site::new();
        site.publish(&["one", "two", "three"]);
        let holder = UnixListener::bind(site.file("socket")).expect("nobody holds it");
        let args = ["consume", "--region", &site.west, "orders", "--from", "latest", "--follow"];
        let consuming = spawn(&[&args[..], &["--count", "2"]].concat(), Stdio::null());
        let (stream, _) = holder.accept().expect("it looks for a holder");
        let mut asked = String::new();
        BufReader::new(&stream).read_line(&mut asked).expect("it asks");
        assert!(asked.contains(r#""from":"latest""#), "{asked}");
        let from = json!({ "after": { "ledger": 0, "entry": 0 } });
        let told = [json!("accepted"), json!({ "progress": { "from": from, "wanted": null } })];
        for told in told.iter().chain(&last_word) {
            (&stream).write_all(&word(told)).expect("it listens");
        }
        drop((holder, stream));
        let output = consuming.wait_with_output().expect("it ends with its count");
        assert_ok(&output);
        assert_eq!(words(&output).0, "two\nthree\n", "{last_word:?}");
    }
}

#[test]
fn holder_tells_a_consumer_where_it_began() {
    let site = Site::new();
    let _server = Server::start(&site.west);
    let publish = |topic: &str, lines: &[u8]| {
        let args = ["publish", "--region", &site.west, topic];
        assert_ok(&super::run_with_input(&args, lines));
    };
    publish("orders", b"one\ntwo\n");
    let begun = |from: Value, until: &str| {
        let topic = "persistent://public/default/orders";
        let consume = json!({ "topic": topic, "from": from, "count": null, "until": until });
        let request = json!({ "georepl": CONTROL_VERSION, "command": { "consume": consume } });
        let mut stream = UnixStream::connect(site.file("socket")).expect("it serves");
        writeln!(stream, "{request}").expect("it reads");
        assert_eq!(next_word(&mut stream), json!("accepted"));
        next_word(&mut stream)["progress"].clone()
    };
    let after = json!({ "after": { "ledger": 0, "entry": 1 } });
    assert_eq!(begun(json!("latest"), "stopped"), json!({ "from": after, "wanted": null }));
    assert_eq!(begun(json!("latest"), "end"), json!({ "from": after, "wanted": 0 }));
    assert_eq!(begun(json!("earliest"), "end"), json!({ "from": "earliest", "wanted": 2 }));
}

#[test]
fn whoever_waits_for_a_long_look_is_told_how_far_it_has_come() {
    let site = Site::new();
    let input: String = (0..3_000).map(|n| format!("line {n}\n")).collect();
    let args = ["publish", "--region", &site.west, "orders"];
    assert_ok(&super::run_with_input(&args, input.as_bytes()));
    inside(&site.west, async |region: &Region| {
        for n in 1..TOPICS {
            region.topic(&format!("persistent://public/default/{n}")).await.expect("there is room");
        }
    });
    let first_word_of = |command: Value| {
        // None of its topics is open yet.
        let _server = Server::start(&site.west);
        let mut stream = UnixStream::connect(site.file("socket")).expect("it serves");
        writeln!(stream, "{}", json!({ "georepl": CONTROL_VERSION, "command": command }))
            .expect("it reads");
        assert_eq!(next_word(&mut stream), json!("accepted"));
        let word = next_word(&mut stream)["progress"].clone();
        move |name: &str| word[name].as_u64().unwrap_or_else(|| panic!("{name}: {word}"))
    };
    let check = first_word_of(json!({ "ledger": { "check": { "ledgers": [0] } } }));
    assert_eq!((check("checked"), check("of"), check("ledger")), (0, 1, 0));
    assert!((1..=3_000).contains(&check("entries")));
    let status = json!({ "status": { "topics": [], "standbys": [], "configured": [] } });
    let why = json!({ "why": { "topics": [], "configured": [] } });
    for look in [status, why, json!("all-stats-internal")] {
        let word = first_word_of(look);
        assert!((1..=TOPICS).contains(&word("looked_at")));
        assert_eq!(word("of"), TOPICS);
    }
}

const TOPICS: u64 = 100;

#[test]
fn owner_refuses_older_and_newer_clients_before_it_changes_anything() {
    let site = Site::new();
    site.publish(&["one"]);
    let _server = Server::start(&site.west);
    let topic = "persistent://public/default/orders";
    let delete = json!({ "delete-topic": { "topic": topic, "consent": "given" } });
    let first_reply = |version: u64| {
        let mut stream = UnixStream::connect(site.file("socket")).expect("the owner listens");
        let request = json!({ "georepl": version, "command": delete });
        writeln!(stream, "{request}").expect("the owner reads");
        next_word(&mut stream)
    };
    for version in [4, CONTROL_VERSION - 1, CONTROL_VERSION + 1] {
        let failure = &first_reply(version)["failed"];
        let message = failure["message"].as_str().expect("a refusal");
        assert_eq!(failure["exit"], "failed");
        assert!(message.contains(&format!("version {version},")), "{message}");
        assert!(message.contains("restart the daemon"), "{message}");
        assert_eq!(Site::consumed(&site.west), ["one"]);
    }
    assert_eq!(first_reply(CONTROL_VERSION), "accepted");
}

#[test]
fn client_reports_the_refusal_of_an_owner_of_another_version() {
    let site = Site::new();
    site.publish(&["one"]);
    let owner = UnixListener::bind(site.file("socket")).expect("the region has no owner");
    let client = spawn(&["status", "--region", &site.west], Stdio::null());
    let (mut stream, _) = owner.accept().expect("the client connects");
    let mut request = String::new();
    BufReader::new(&stream).read_line(&mut request).expect("the client sends its request");
    assert!(request.starts_with(&format!(r#"{{"georepl":{CONTROL_VERSION},"#)), "{request}");
    let refusal = json!({ "failed": { "exit": "failed", "message": "restart the daemon" } });
    stream.write_all(&word(&refusal)).expect("the client reads");
    let output = client.wait_with_output().expect("the client exits");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(words(&output).1, "georepl: restart the daemon\n");
}

fn follow(site: &Site) -> Child {
    let args = ["replicate", "--from", &site.west, "--to", &site.east, "orders", "--follow"];
    spawn(&args, Stdio::null())
}

#[test]
fn replication_counts_what_holders_that_have_ended_have_replicated_for_it() {
    let site = Site::new();
    site.publish(&["one", "two"]);
    let args = ["replicate", "--from", &site.west, "--to", &site.east, "orders", "--json"];
    let holder = UnixListener::bind(site.file("socket")).expect("nobody holds it");
    let replicating = spawn(&args, Stdio::null());
    let orders = |published: u64| {
        let lane = json!({
            "topic": "persistent://public/default/orders", "published": published, "duplicate": 10,
            "filtered": 20, "rewinds": 30, "backlog": 2, "why": "", "failed": null,
        });
        json!({ "progress": { "from": "west", "to": "east", "topics": [lane] } })
    };
    let ended = json!({ "failed": { "exit": "ended", "message": "it ends" } });
    for published in [100, 200] {
        let (mut stream, _) = holder.accept().expect("it looks for a holder");
        BufReader::new(&stream).read_line(&mut String::new()).expect("it asks");
        for told in [json!("accepted"), orders(1), orders(published), ended.clone()] {
            stream.write_all(&word(&told)).expect("it listens");
        }
    }
    drop(holder);
    let output = replicating.wait_with_output().expect("it comes to its end");
    assert_ok(&output);
    let lane = report(&output)["topics"][0].clone();
    let counted = ["published", "duplicate", "filtered", "backlog"].map(|name| lane[name].clone());
    assert_eq!(counted, [302, 20, 40, 0].map(Value::from), "{lane}");
    assert!(lane["rewinds"].as_u64() > Some(60), "{lane}");
    assert_eq!(Site::consumed(&site.east), ["one", "two"]);
}

fn arrives(region: &str, lines: &[&str]) -> bool {
    let consumed = || words(&run(&["consume", "--region", region, "orders"])).0;
    eventually(|| consumed().lines().eq(lines.iter().copied()))
}

#[test]
fn replication_that_follows_goes_on_when_the_holder_of_the_source_is_killed() {
    let site = Site::new();
    // So that looking into it does not hold it.
    let _east = Server::start(&site.east);
    let mut west = Server::start(&site.west);
    site.publish(&["one"]);
    let following = follow(&site);
    assert!(arrives(&site.east, &["one"]));
    west.child.kill().expect("it runs");
    west.child.wait().expect("it was killed");
    site.publish(&["two"]);
    assert!(arrives(&site.east, &["one", "two"]));
    terminate(&following);
    let output = following.wait_with_output().expect("it ends");
    assert_ok(&output);
    let said = words(&output).1;
    assert!(said.contains("resuming with the next owner, or in this process"), "{said}");
}

#[test]
fn replication_that_follows_ends_when_nobody_can_tell_whether_its_target_is_served() {
    for served in [false, true] {
        let site = Site::new();
        site.publish(&["one"]);
        let _west = served.then(|| Server::start(&site.west));
        std::fs::create_dir(&site.east).expect("there is room");
        // No address at all, whoever asks.
        std::os::unix::fs::symlink("socket", format!("{}/socket", site.east)).expect("a link");
        let mut following = follow(&site);
        let mut said = BufReader::new(following.stderr.take().expect("it was piped")).lines();
        let first = said.next().expect("it says why").expect("text");
        let second = said.next();
        // It says each time that it goes on, and would not end.
        following.kill().expect("it was not waited for");
        assert!(first.starts_with("georepl: cannot connect to "), "{first}");
        assert!(second.is_none(), "{second:?}");
        assert!(following.wait().is_ok());
    }
}

#[test]
fn replication_that_is_killed_while_it_tries_in_vain_has_left_a_note_of_it() {
    let site = Site::new();
    site.publish(&["one"]);
    site.replicate();
    // It holds west itself, and asks this one of east.
    let east = Server::start(&site.east);
    let mut following = follow(&site);
    assert!(eventually(|| site.file("socket").exists()));
    let why = || report(&site.on_west(&["why", "--json"]))[0].clone();
    assert!(eventually(|| why()["reason"] == "waiting-for-entries"), "{}", why());
    std::fs::rename(&site.east, format!("{}.away", site.east)).expect("it is a directory");
    drop(east);
    // The holder of west is the replication, so this waits for nobody.
    site.publish(&["two"]);
    let tries_long = || {
        let why = why();
        why["reason"] == "remote-not-writable"
            && why["since_seconds"].as_f64().is_some_and(|s| s > 6.0)
    };
    let begun = std::time::Instant::now();
    while !tries_long() {
        assert!(begun.elapsed() < std::time::Duration::from_secs(60), "{}", why());
    }
    following.kill().expect("it runs");
    following.wait().expect("it was killed");
    let told = site.on_west(&["why"]);
    assert_eq!(told.status.code(), Some(1), "{told:?}");
    let told = words(&told).0;
    assert!(
        told.contains("the last one stopped") && told.contains("there is no region in"),
        "{told}"
    );
    std::fs::rename(format!("{}.away", site.east), &site.east).expect("it is a directory");
    site.replicate();
    assert_ok(&site.on_west(&["why"]));
}

#[test]
fn remote_topic_with_damaged_replicas_ends_the_replication() {
    let site = Site::new();
    site.publish(&["one"]);
    site.replicate();
    let killed = Server::start(&site.east);
    site.publish(&["two"]);
    site.replicate();
    drop(killed);
    for file in std::fs::read_dir(&site.east).unwrap().map(|it| it.unwrap().path()) {
        if file.extension().is_some_and(|it| it == "entries") {
            let mut bytes = std::fs::read(&file).unwrap();
            bytes.iter_mut().take(200_000).skip(100).for_each(|byte| *byte ^= 0x55);
            std::fs::write(file, bytes).unwrap();
        }
    }
    site.publish(&["three"]);
    let refused = run(&["replicate", "--from", &site.west, "--to", &site.east, "orders"]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(words(&refused).1.contains("not accepting writes"), "{refused:?}");
}
