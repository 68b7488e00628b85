//! Clients that are idle, slow or send unusual bodies.

use std::io::Write;
use std::net::TcpStream;

use axum::http::HeaderMap;
use serde_json::json;

use super::*;

fn hold(fixture: &Fixture, count: usize, sent: &str) -> Vec<TcpStream> {
    let connect = |_| {
        let mut stream = TcpStream::connect(fixture.server.address()).unwrap();
        stream.write_all(sent.as_bytes()).unwrap();
        stream
    };
    (0..count).map(connect).collect()
}

/// Whether any of the connections is still open and without a response.
fn any_waits(streams: &[TcpStream]) -> bool {
    streams.iter().any(|it| {
        it.set_nonblocking(true).is_ok()
            && it.peek(&mut [0]).is_err_and(|it| it.kind() == std::io::ErrorKind::WouldBlock)
    })
}

fn upload(bytes: usize) -> String {
    format!(
        "POST {ORDERS}/messages HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer token\r\n\
         Transfer-Encoding: chunked\r\n\r\n{bytes:x}\r\n{}\r\n",
        " ".repeat(bytes)
    )
}

#[test]
fn stalled_uploads_keep_neither_a_small_nor_a_large_message_out() {
    let fixture = Fixture::new();
    let (small, large) = (hold(&fixture, 40, &upload(1)), hold(&fixture, 40, &upload(70_000)));
    for size in [1, 200_000] {
        let body = json!({ "payload": "x".repeat(size) });
        fixture.admin.send_body(&format!("POST {ORDERS}/messages"), body).json();
    }
    assert!(any_waits(&small), "the publisher has waited for their timeout");
    assert!(large.chunks(1).all(any_waits), "the publisher has waited for their memory");
}

#[test]
fn uploads_that_fill_the_buffer_and_stall_are_ended_for_another() {
    let fixture = Fixture::new();
    let stalled = hold(&fixture, 24, &upload(6 << 20));
    let body = json!({ "payload": "x".repeat(3 << 20) });
    fixture.admin.send_body(&format!("POST {ORDERS}/messages"), body).json();
    georepl_tests::daemon::until("a 503", || (!stalled.chunks(1).all(any_waits)).then_some(()));
}

#[test]
fn idle_connections_make_room_for_a_health_check() {
    let fixture = Fixture::new();
    let idle = hold(&fixture, super::super::server::CONNECTIONS_MAX + 2, "");
    assert_eq!(fixture.anonymous.send("GET /healthz").status, 200);
    assert!(!any_waits(&idle[..1]) && any_waits(&idle[400..500]));
}

#[test]
fn bodies_of_common_clients_are_read_or_refused_with_their_cause() {
    let fixture = Fixture::new();
    let post = |body: &str| fixture.admin.send_body(&format!("POST {ORDERS}/messages"), body);
    for text in ["+/8=", "+/8", "-_8", "+/\r\n8=\n"] {
        post(
            &json!({ "payload_base64": text, "properties": null, "event_time": null }).to_string(),
        )
        .json();
    }
    let page = fixture.admin.send(&format!("GET {ORDERS}/messages")).json();
    let payloads = page["messages"].as_array().unwrap().iter().map(|it| &it["payload_base64"]);
    assert_eq!(Vec::from_iter(payloads), ["+/8="; 4]);
    // It is no complete array, so only a check while reading finds the length.
    let endless = format!("[{}", "{},".repeat(10_002));
    for (body, cause) in [(&*endless, "1 to 10000 messages"), ("{\0}\0", "not UTF-8")] {
        assert!(post(body).error(400, "invalid").contains(cause), "{cause}");
    }
}

#[test]
fn commented_token_is_revoked_and_its_scope_stays_closed() {
    let accepts = |file: &str, token: &str| {
        let (mut tokens, mut headers) = (Tokens::default(), HeaderMap::new());
        tokens.add(Scope::Monitor, &serde_json::from_value(file.into()).unwrap(), true).unwrap();
        headers.insert("host", "localhost".parse().unwrap());
        headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
        tokens.check(Scope::Monitor, &headers).is_ok()
            || tokens.is_open_to_own_user(Scope::Monitor, &headers)
    };
    for line in ["#old", "# old", " ;old", "//old", "\u{feff}#old"] {
        for file in [line.to_owned(), format!("{line}\r\nnew # since May")] {
            assert!(
                !accepts(&file, "old") && !accepts(&file, line.trim_matches([' ', '\u{feff}'])),
                "{file}"
            );
            assert_eq!(accepts(&file, "new"), file.contains("new"), "{file}");
        }
    }
}

#[test]
fn stalled_readers_use_up_only_the_budget_for_large_responses() {
    let fixture = Fixture::new();
    let [_, small] = [4 << 20, 1].map(|size| {
        // JSON takes six bytes for each zero, so no socket buffer holds the response.
        let body = json!({ "payload_base64": "A".repeat(size * 4 / 3 + 1) });
        fixture.admin.send_body(&format!("POST {ORDERS}/messages"), body).json()["positions"][0]
            .take()
    });
    let read = format!("GET {ORDERS}/messages");
    let stalled = hold(
        &fixture,
        6,
        &format!("{read} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer token\r\n\r\n"),
    );
    georepl_tests::daemon::until("their responses", || (!any_waits(&stalled)).then_some(()));
    assert!(fixture.admin.send(&read).error(503, "unavailable").contains("other readers"));
    let page = fixture.admin.send(&format!("{read}?from={}", small.as_str().unwrap())).json();
    assert_eq!(page["messages"][0]["position"], small);
    drop(stalled);
    georepl_tests::daemon::until("the memory", || {
        (fixture.admin.send(&read).status == 200).then_some(())
    });
}
