//! Tokens, browsers, limits and health checks.

use std::time::Duration;

use georepl_tests::daemon::until;

use super::*;

fn endpoints(scope: Scope) -> Vec<String> {
    let listed: &[&str] = match scope {
        Scope::Monitor => &[
            "GET /",
            "GET /page.js",
            "GET /page.css",
            "GET /metrics",
            "GET /v1/overview",
            "GET /v1/status",
            "GET /v1/why",
            "GET /v1/topics",
            "GET T/status",
            "GET T/why",
            "GET T/stats-internal",
            "GET R/quarantine",
        ],
        Scope::Messages => &["GET T/messages", "POST T/messages"],
        Scope::Admin => &[
            "POST /v1/reload",
            "DELETE T",
            "POST T/trim",
            "POST T/terminate",
            "PUT T/retention",
            "POST R/pause",
            "POST R/resume",
            "POST R/seek",
            "POST R/skip",
            "POST R/clear",
            "POST R/quarantine/0:0/release",
            "POST R/quarantine/0:0/discard",
        ],
    };
    let expand =
        |it: &&str| it.replace(" R", " T/remotes/east").replace(" T", &format!(" {ORDERS}"));
    listed.iter().map(expand).collect()
}

#[test]
fn each_endpoint_needs_its_token() {
    let scopes = [Scope::Monitor, Scope::Messages, Scope::Admin];
    let Fixture { server, anonymous, .. } = &Fixture::new();
    server.configure(settings(&scopes));
    for needed in scopes {
        for request in endpoints(needed) {
            anonymous.send(&request).error(401, "unauthorized");
            anonymous.token("wrong").send(&request).error(401, "unauthorized");
            anonymous.token("").send(&request).error(401, "unauthorized");
            for granted in scopes {
                let response = anonymous.token(granted.key()).send(&request);
                assert!(!response.body.contains("no such endpoint"), "{request}");
                let is_allowed = granted == needed || granted == Scope::Admin;
                assert_eq!(
                    ![401, 403].contains(&response.status),
                    is_allowed,
                    "{granted:?}: {request}"
                );
            }
        }
    }
    assert_eq!(["GET /healthz", "GET /readyz"].map(|it| anonymous.send(it).status), [200; 2]);
}

#[test]
fn monitoring_is_open_only_to_direct_loopback_clients() {
    let Fixture { anonymous, admin, .. } = &Fixture::new();
    let status = |name, value| anonymous.with(name, value).send("GET /v1/status").status;
    for host in ["localhost", "LOCALHOST:7680", "127.0.0.1:1", "[::1]:7680"] {
        assert_eq!(status("host", host), 200, "{host}");
    }
    for host in ["rebound.example", "localhost.example", "127.0.0.1.example:80", "10.0.0.1", ""] {
        assert_eq!(status("host", host), 401, "{host}");
        assert_eq!(admin.with("host", host).send("GET /v1/status").status, 200);
    }
    assert_eq!(status("x-forwarded-for", "10.0.0.1"), 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn monitoring_beyond_loopback_needs_a_token_whatever_host_the_client_claims() {
    let address = "0.0.0.0:0".parse().unwrap();
    let bind = Server::bind_as(Role::AutoRecovery, address, settings(&[Scope::Admin]));
    let server = bind.await.unwrap();
    let client = Client::new(([127, 0, 0, 1], server.address().port()).into());
    client.with("host", "localhost").send("GET /metrics").error(401, "unauthorized");
}

#[test]
fn browser_cannot_act_for_another_site() {
    let Fixture { anonymous, admin, .. } = &Fixture::new();
    let publish = format!("POST {ORDERS}/messages");
    for (name, value) in
        [("origin", "http://other.example"), ("origin", "null"), ("sec-fetch-site", "same-site")]
    {
        admin.with(name, value).send(&publish).error(403, "cross-site");
        anonymous.with(name, value).send("GET /v1/status").error(403, "cross-site");
        assert_eq!(anonymous.with(name, value).send("GET /").status, 200, "a link to the page");
    }
    let own =
        anonymous.with("origin", &format!("http://{}", anonymous.address)).send("GET /v1/why");
    assert!(own.status == 200 && !own.head.contains("access-control-allow"));

    let named = anonymous.with("host", "georepl.example");
    assert!(named.send("GET /").head.contains("www-authenticate: basic"));
    // The user `any` with the admin token.
    let basic = named.with("authorization", "Basic YW55OnRva2Vu");
    assert_eq!(basic.send("GET /").status, 200);
    basic.send(&publish).error(401, "unauthorized");
    basic.send("POST /v1/reload").error(401, "unauthorized");
}

#[test]
fn large_and_stalled_bodies_are_refused() {
    let Fixture { server, admin, .. } = &Fixture::new();
    let publish = format!("POST {ORDERS}/messages");
    let limited = Settings { body_bytes_max: 100, ..settings(&[Scope::Admin]) };
    server.configure(limited.clone());
    admin.with("content-length", "101").send(&publish).error(413, "too-large");
    let chunks = format!("65\r\n{}\r\n0\r\n\r\n", " ".repeat(101));
    admin.with("transfer-encoding", "chunked").send_body(&publish, chunks).error(413, "too-large");
    admin.send_body(&publish, format!("{:100}", r#"{"payload": ""}"#)).json();
    server.configure(Settings { request_timeout: Duration::from_millis(50), ..limited });
    admin.with("content-length", "50").send_body(&publish, "[").error(504, "timeout");
}

#[test]
fn readiness_follows_the_start_the_bookies_and_the_shutdown() {
    let fixture = Fixture::starting();
    let (client, publish) = (fixture.admin.clone(), format!("POST {ORDERS}/messages"));
    let expect = |status, body: &str| {
        let ready = client.send("GET /readyz");
        assert_eq!((ready.status, ready.body.trim()), (status, body));
        assert_eq!(client.send("GET /healthz").status, 200);
    };
    expect(503, "starting");
    client.send("GET /v1/status").error(503, "unavailable");
    let fixture = fixture.attached();
    expect(200, "ok");

    let region = fixture.host.admin.try_region().unwrap();
    let (registry, bookies) = (&region.memory().unwrap().registry, region.registered());
    bookies[..2].iter().for_each(|bookie| registry.unregister(&bookie.id));
    expect(503, "too few bookies are writable");
    bookies[..2].iter().for_each(|bookie| registry.register(bookie.clone()));
    until("the bookies", || (client.send("GET /readyz").status == 200).then_some(()));

    fixture.server.drain();
    expect(503, "shutting down");
    client.send(&publish).error(503, "unavailable");
    assert_eq!(client.send("GET /metrics").status, 200);
}
