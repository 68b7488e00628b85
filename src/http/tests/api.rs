//! Messages and the admin API.

use georepl::manager::{Options, Remote};
use georepl::replicator::EmbeddedTopics;
use georepl_tests::daemon::until;
use serde_json::{Value, json};

use super::*;

fn publish(client: &Client, body: impl ToString) -> georepl_tests::http::Response {
    client.send_body(&format!("POST {ORDERS}/messages"), body)
}

fn read(client: &Client, query: &str) -> Value {
    client.send(&format!("GET {ORDERS}/messages?{query}")).json()
}

fn payloads(page: &Value) -> Vec<&str> {
    page["messages"].as_array().unwrap().iter().map(|it| it["payload"].as_str().unwrap()).collect()
}

#[test]
fn messages_come_back_with_key_and_properties() {
    let Fixture { admin, .. } = &Fixture::new();
    let sent = json!([
        { "payload": "Zürich\n", "key": "k", "properties": { "a": "1", "b": "" }, "event_time": 7 },
        { "payload_base64": "/wA=", "key_base64": "/g==", "properties": {} },
        { "payload": "", "properties": {} },
    ]);
    let published = publish(admin, &sent).json();
    let mut page = read(admin, "");
    for (index, message) in page["messages"].as_array_mut().unwrap().iter_mut().enumerate() {
        let message = message.as_object_mut().unwrap();
        assert_eq!(message.remove("position").unwrap(), published["positions"][index]);
        assert!(message.remove("publish_time").unwrap().as_u64() > Some(1_700_000_000_000));
    }
    assert_eq!((&page["messages"], &published["topic"]), (&sent, &json!(FULL_NAME)));
}

#[test]
fn reader_pages_waits_and_sees_the_end() {
    let Fixture { admin, .. } = &Fixture::new();
    admin.send(&format!("GET {ORDERS}/messages")).error(404, "not-found");
    publish(admin, json!([{ "payload": "a" }, { "payload": "b" }, { "payload": "c" }])).json();
    let from = |page: &Value| format!("from={}", page["next"].as_str().unwrap());
    let first = read(admin, "limit=2");
    let second = read(admin, &from(&first));
    assert_eq!((payloads(&first), payloads(&second)), (vec!["a", "b"], vec!["c"]));
    for query in [from(&second), "from=latest&wait=10ms".to_owned()] {
        let empty = read(admin, &query);
        assert_eq!((payloads(&empty), &empty["next"]), (vec![], &second["next"]));
    }
    let third = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| read(admin, &format!("{}&wait=30s", from(&second))));
        read(admin, "from=latest&wait=200ms");
        publish(admin, json!({ "payload": "d" })).json();
        waiting.join().unwrap()
    });
    assert_eq!(payloads(&third), ["d"]);
    admin.send(&format!("POST {ORDERS}/terminate?force=true")).json();
    assert_eq!(read(admin, &from(&third))["terminated"], true);
    publish(admin, json!({ "payload": "e" })).error(409, "terminated");
    for query in ["from=99:0", "from=x", "limit=0", "limit=x", "wait=1", "form=latest"] {
        admin.send(&format!("GET {ORDERS}/messages?{query}")).error(400, "invalid");
    }
}

#[test]
fn reader_learns_that_retention_deleted_its_position() {
    let Fixture { admin, host, runtime, .. } = &Fixture::new();
    let first = publish(admin, json!([{ "payload": "a" }, { "payload": "b" }])).json();
    // The reopened topic writes to a new ledger.
    runtime.block_on(host.admin.try_region().unwrap().release(FULL_NAME)).unwrap();
    assert_eq!(payloads(&read(admin, "")), ["a", "b"]);
    assert_eq!(payloads(&read(admin, "from=latest&wait=10ms")), [""; 0]);
    publish(admin, json!({ "payload": "c" })).json();
    admin.send(&format!("PUT {ORDERS}/retention?bytes=0")).error(409, "unconfirmed");
    let retained = admin.send(&format!("PUT {ORDERS}/retention?bytes=0&force=true")).json();
    assert_eq!(retained["deleted_entries"], 2);
    let page = read(admin, &format!("from={}", first["positions"][1].as_str().unwrap()));
    assert_eq!((payloads(&page), &page["trimmed"]), (vec!["c"], &json!(true)));
}

#[test]
fn entry_that_is_no_message_is_returned_as_stored() {
    let Fixture { admin, host, runtime, .. } = &Fixture::new();
    runtime.block_on(async {
        let topic = host.admin.try_region().unwrap().topic(FULL_NAME).await.unwrap();
        topic.ledger().append("raw".into()).await.unwrap();
    });
    let message = &read(admin, "")["messages"][0];
    assert!(message["entry_base64"] == "cmF3" && message["error"].is_string(), "{message}");
}

#[test]
fn invalid_batch_publishes_nothing() {
    let Fixture { admin, .. } = &Fixture::new();
    for (body, cause) in [
        ("hello", "send a message such as"),
        ("[]", "send 1 to 10000 messages"),
        (r#"[{"payload": "a"}, {"key": "k"}]"#, "message 1: give payload"),
        (r#"{"payload": "a", "payload_base64": ""}"#, "not both"),
        (r#"{"payload_base64": "!"}"#, "not base64"),
        (r#"{"payload": "a", "propertys": {}}"#, "unknown field `propertys`"),
    ] {
        let error = publish(admin, body).error(400, "invalid");
        assert!(error.contains(cause), "{error}");
    }
    admin.send("POST /v1/topics/a/b/c%0Ad/messages").error(400, "invalid");
    admin.send("GET /v1/topics/orders").error(404, "not-found");
    admin.send("DELETE /v1/status").error(405, "invalid");
    assert_eq!(admin.send("GET /v1/topics").json(), json!([]));
    publish(admin, json!([{ "payload": "a" }, { "payload": "x".repeat(5 << 20) }]))
        .error(413, "too-large");
    assert_eq!(payloads(&read(admin, "")), [""; 0]);
}

#[test]
fn replication_is_paused_moved_and_resumed() {
    let Fixture { admin, host, runtime, .. } = &Fixture::new();
    let _runtime = runtime.enter();
    let post = |rest: &str| admin.send(&format!("POST {ORDERS}/remotes/east/{rest}"));
    let why = || admin.send(&format!("GET {ORDERS}/why")).json()[0].clone();
    publish(admin, json!({ "payload": "first" })).json();
    let east = Arc::new(Region::builder().name("east").in_memory());
    let replication =
        host.admin.manager().start(FULL_NAME, &Remote::region(east), Options::new()).unwrap();
    runtime.block_on(replication.drained()).unwrap();
    assert_eq!(post("pause").json()["changed"], true);
    let positions =
        publish(admin, json!(vec![json!({ "payload": "x" }); 5])).json()["positions"].clone();
    assert_eq!((&why()["reason"], &why()["backlog"]), (&json!("paused"), &json!(5)));

    assert!(post("skip?entries=1").error(409, "unconfirmed").contains("force=true"));
    assert_eq!(post("clear?dry_run=true&force=true").json()["done"], false);
    assert!(post("clear?dryrun=true&force=true").error(400, "invalid").contains("dryrun"));
    let in_body = format!("POST {ORDERS}/remotes/east/clear?force=true");
    admin.send_body(&in_body, json!({ "dry_run": true })).error(400, "invalid");
    assert_eq!(why()["backlog"], 5);
    assert_eq!(post("skip?entries=1&force=true").json()["backlog"], 4);
    assert_eq!(post("seek?to=2001-01-01T00:00:00Z&dry_run=true").json()["backlog"], 6);
    let seek = format!("seek?to={}&force=true", positions[3].as_str().unwrap());
    assert_eq!(post(&seek).json()["backlog"], 2);
    post("seek?to=soon").error(400, "invalid");
    post("quarantine/0:0/release").error(404, "not-found");
    assert_eq!(admin.send(&format!("GET {ORDERS}/remotes/east/quarantine")).json(), json!([]));

    assert_eq!(post("resume").json()["changed"], true);
    until("the backlog to drain", || (why()["backlog"] == 0).then_some(()));
    assert_eq!(replication.progress().published, 3);
    let delete = || admin.send(&format!("DELETE {ORDERS}?force=true"));
    delete().error(409, "busy");
    runtime.block_on(host.admin.manager().shutdown());
    assert_eq!(admin.send(&format!("GET {ORDERS}/stats-internal")).json()["numberOfEntries"], 6);
    assert_eq!(delete().json()["entries"], 6);
    admin.send(&format!("GET {ORDERS}/status")).error(404, "not-found");
}
