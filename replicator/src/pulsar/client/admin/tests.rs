use std::net::SocketAddr;

use futures::FutureExt;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::Reading;
use super::{Admin, Policy, offered, samples};
use crate::pulsar::client::settings::Settings;
use crate::pulsar::{PulsarConfig, PulsarError};

const TOPIC: &str = "persistent://shop/eu/orders";

/// The status and the body for a topic's requests and for a namespace's. The role is no superuser.
/// Status 0 closes the connection.
async fn admin_api(topic: (u16, Value), namespace: (u16, Value)) -> Settings {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let (status, body) = match head.split('/').nth(3) {
                Some("persistent") => topic.clone(),
                Some("namespaces") => namespace.clone(),
                _ => (403, Value::Null),
            };
            if status != 0 {
                let response = format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        }
    });
    settings(address)
}

fn settings(address: SocketAddr) -> Settings {
    let mut config = PulsarConfig::new(format!("pulsar://{address}"));
    config.admin_url = Some(format!("http://{address}"));
    Settings::new(config, &<_>::default()).unwrap()
}

#[tokio::test]
async fn failed_request_for_a_topics_ttl_does_not_return_the_namespaces() {
    for status in [0, 412, 502] {
        let config = admin_api((status, Value::Null), (200, json!(0))).await;
        let admin = Admin::of(&config);
        // The client gives up on an admin API that has never responded.
        admin.get("namespaces/shop/eu").await.unwrap();
        let ttl = admin.policies(TOPIC).ttl_seconds().await;
        assert!(ttl.is_err(), "{status}: {ttl:?}");
    }
}

#[tokio::test]
async fn namespace_counts_only_where_the_topic_can_have_no_policy() {
    for (topic, namespace, expected) in [
        ((200, json!(5)), json!(9), Policy::Set(5)),
        ((200, json!(0)), json!(9), Policy::Unset),
        ((404, Value::Null), json!(9), Policy::Set(9)),
        ((405, Value::Null), json!(9), Policy::Set(9)),
        ((405, Value::Null), Value::Null, Policy::HiddenDefault),
    ] {
        let config = admin_api(topic, (200, namespace)).await;
        assert_eq!(Admin::of(&config).policies(TOPIC).ttl_seconds().await, Ok(expected));
    }
    let config = admin_api((403, Value::Null), (200, json!(0))).await;
    let ttl = Admin::of(&config).policies(TOPIC).ttl_seconds().await;
    assert!(matches!(ttl, Ok(Policy::Denied(_))), "{ttl:?}");
}

#[tokio::test]
async fn proxy_that_cannot_reach_the_broker_is_an_outage() {
    for (status, is_transient) in
        [(502, true), (503, true), (504, true), (500, false), (403, false)]
    {
        let config = admin_api((status, Value::Null), (200, Value::Null)).await;
        let error = Admin::of(&config).terminate(TOPIC).await.unwrap_err();
        assert_eq!(PulsarError::from(error).is_transient(), is_transient, "{status}");
    }
}

#[tokio::test]
async fn empty_response_is_no_topic_without_clients() {
    for (body, is_valid) in [
        (Value::Null, false),
        (json!({}), false),
        (json!({"subscriptions": {}}), false),
        (samples::stats(), true),
    ] {
        let config = admin_api((200, body), (200, Value::Null)).await;
        assert_eq!(Admin::of(&config).stats(TOPIC).await.is_ok(), is_valid);
    }
}

#[tokio::test]
async fn outage_is_no_request_that_the_broker_does_not_offer() {
    for (status, is_ruled_out) in [(403, true), (404, true), (405, true), (500, false), (0, false)]
    {
        let config = admin_api((status, Value::Null), (200, Value::Null)).await;
        let response = offered(Admin::of(&config).terminate(TOPIC).await);
        assert_eq!(response == Ok(None), is_ruled_out, "{status}");
    }
}

#[tokio::test]
async fn only_a_step_that_is_given_a_reading_gets_its_stats() {
    let stats = samples::stats();
    let config = admin_api((200, stats), (0, Value::Null)).await;
    let admin = Admin::of(&config);
    let (reading, no_requests) = (Reading::default(), Semaphore::new(0));
    let is_reused = |reading: Option<&Reading>| {
        admin.limited_by(&no_requests).using(reading).stats(TOPIC).now_or_never().is_some()
    };
    assert!(!is_reused(Some(&reading)));
    admin.using(&reading.renewing()).stats(TOPIC).await.unwrap();
    assert_eq!(
        [Some(&reading), Some(&reading.renewing()), None].map(is_reused),
        [true, false, false]
    );
}

#[tokio::test]
async fn slow_read_is_repeated_and_either_response_counts() {
    let is_read = async |responding: usize| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = settings(listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut streams = Vec::new();
            for _ in 0..2 {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
                streams.push(stream);
            }
            let response = b"HTTP/1.1 200 -\r\ncontent-length: 1\r\n\r\n7";
            streams[responding].write_all(response).await.unwrap();
            std::future::pending::<()>().await;
        });
        Admin::of(&config).get("namespaces/shop/eu/messageTTL").await == Ok(json!(7))
    };
    assert_eq!(tokio::join!(is_read(0), is_read(1)), (true, true));
}

#[tokio::test]
async fn write_uses_a_connection_that_has_just_succeeded_and_is_never_repeated() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = settings(listener.local_addr().unwrap());
    // By connection. Status 0 closes it.
    let statuses: [&[u16]; 3] = [&[403], &[200, 200, 0], &[200]];
    tokio::spawn(async move {
        let mut open = Vec::new();
        for statuses in statuses {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            for status in statuses {
                while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
                let response = format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n");
                match status {
                    0 => stream.shutdown().await.unwrap(),
                    _ => stream.write_all(response.as_bytes()).await.unwrap(),
                }
            }
            open.push(stream);
        }
    });
    for succeeds in [false, true, true, false, true] {
        assert_eq!(Admin::of(&config).terminate(TOPIC).await.is_ok(), succeeds);
    }
}

#[tokio::test]
async fn unreadable_cursor_is_no_missing_subscription() {
    for (mark_delete, acks, is_valid) in
        [("3:1", "[(3:2..3:4]]", true), ("?", "[]", false), ("3:1", "[3:2-3:4]", false)]
    {
        let config =
            admin_api((200, samples::internal_stats(mark_delete, acks)), (0, Value::Null)).await;
        assert_eq!(Admin::of(&config).internal_stats(TOPIC).await.is_ok(), is_valid, "{acks}");
    }
}

#[tokio::test]
async fn fact_that_neither_the_stats_nor_another_route_has_is_not_zero() {
    let config = admin_api((403, Value::Null), (403, Value::Null)).await;
    let (admin, stats) = (Admin::of(&config), samples::stats_with_backlog("app"));
    assert!(admin.created_ms(TOPIC, stats.creation).await.is_err());
    assert!(admin.open_transactions(TOPIC, &stats).await.is_err());
    assert!(admin.has_pending_acks(TOPIC, "app").await.is_err());
    assert!(admin.filtered(&stats.subscriptions["app"]).await.unwrap().is_none());
}

#[tokio::test]
async fn topic_without_an_owner_is_an_outage() {
    let reason = json!({ "reason": format!("Failed to find ownership for topic:{TOPIC}") });
    let config = admin_api((412, reason), (200, Value::Null)).await;
    let error = Admin::of(&config).terminate(TOPIC).await.unwrap_err();
    assert!(PulsarError::from(error).is_transient());
}

#[test]
fn own_consumer_is_known_by_its_name_if_a_proxy_hides_the_version() {
    for (name, is_georepl) in
        [("georepl-0a1b2c3d", true), ("georepl-billing1", false), ("0a1b2c3d", false)]
    {
        let client: super::stats::Client =
            serde_json::from_value(json!({ "consumerName": name })).unwrap();
        assert_eq!(client.is_georepl, is_georepl, "{name}");
    }
}

#[tokio::test]
async fn cursor_without_a_position_is_read_again_also_within_one_reading() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = settings(listener.local_addr().unwrap());
    tokio::spawn(async move {
        for mark_delete in ["null", "3:1"] {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
            let body = samples::internal_stats(mark_delete, "[]");
            let response = format!("HTTP/1.1 200 -\r\nconnection: close\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let reading = Reading::default();
    let stats = Admin::of(&config).using(&reading).internal_stats(TOPIC).await.unwrap();
    assert_eq!(stats.cursors.values().next().unwrap().acked.mark_delete.entries, 2);
}

#[tokio::test]
async fn token_follows_a_redirect_beyond_loopback_only_if_plaintext_is_allowed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    // The same listener, by an address that is not a loopback address.
    let other = format!("0.0.0.0:{}", address.port());
    let redirect = format!("307 -\r\nlocation: http://{other}/owner");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let status = if head.starts_with("GET /owner") { "200 -" } else { &redirect };
            let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n7");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let read = async |token: Option<&str>, allow_plaintext| {
        let token = token.map(|token| crate::pulsar::Secret::Text(token.into()));
        let config = PulsarConfig { token, allow_plaintext, ..(*settings(address)).clone() };
        let settings = Settings::new(config, &<_>::default()).unwrap();
        Admin::of(&settings).get("namespaces/shop/eu/messageTTL").await
    };
    let refusal = format!("{:?}", read(Some("s3cret"), false).await.unwrap_err());
    assert!(refusal.contains(&format!("without TLS to {other}")), "{refusal}");
    assert_eq!(read(Some("s3cret"), true).await, Ok(json!(7)));
    assert_eq!(read(None, false).await, Ok(json!(7)));
}
