//! The binary with an address of Pulsar.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::Arc;

use georepl::replicator::pulsar::wire;
use georepl::storage::net::pem;
use georepl_tests::broker::{Broker, say};
use georepl_tests::certificates::Authority;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::hostile::unearned;
use crate::protocol::refuse;
use crate::shell::Shell;
use crate::west::stored;

#[tokio::test(flavor = "multi_thread")]
async fn replicate_says_what_holds_it_up_and_what_came_late() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    shell.publish("orders");
    refuse(&broker, 2..3);
    let mut command = shell.command(&format!("replicate --from west --to {} orders", broker.url()));
    let mut running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(running.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
    assert!(
        said.any(|line| line.contains("the remote rejected") && line.contains("NotAllowedError"))
    );

    broker.behave();
    let output = running.wait_with_output().unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && report.contains("from west to east"), "{report}");
    assert!(report.contains("out of order: 1"), "{report}");
    assert_eq!(stored(&broker), [0, 1, 3, 4, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn demo_audits_what_the_broker_holds() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    let demo = format!("demo --east {} --messages 500", broker.url());
    assert_eq!(shell.json(&demo, 0)["topics"][0]["audit"]["entries"], 500);

    let mut sends = 0..;
    broker.misbehave(move |command, message, honest| match command {
        wire::Command::Send(send) if sends.next() == Some(7) => {
            vec![say(unearned(send, message))]
        }
        _ => honest(),
    });
    assert_eq!(shell.json(&format!("{demo} --no-faults"), 1)["topics"][0]["audit"]["missing"], 1);
}

#[test]
fn cluster_that_is_not_there_or_not_meant_is_one_error() {
    let shell = Shell::new();
    shell.publish("orders");
    assert_eq!(shell.check("--to pulsar://127.0.0.1:1", 3, "failed"), ["connection"]);
    for (line, status, words) in [
        ("replicate --from west --to pulsar://127.0.0.1:1 orders", 3, "Connection refused"),
        ("replicate --from west --to pulsar://127.0.0.1:1 orders --follow", 3, "#east"),
        ("replicate --from west --to pulsar://a:b orders", 2, "invalid address"),
        ("replicate --from west --to pulsar://a?token=file:none orders", 2, "the token from"),
        ("replicate --from west --to pulsar://a?token=s3cret orders", 2, "file:PATH"),
        ("replicate --from west --to east orders --create-topics", 2, "?admin="),
        ("replicate --from pulsar://a --to east orders", 2, "is not a region"),
        (
            "check --to pulsar+ssl://a?ca=file:lines&token=file:lines&admin=http://a",
            2,
            "without TLS",
        ),
        ("check --to east", 2, "use pulsar://"),
    ] {
        let [_, said] = shell.run(line, status);
        assert!(said.contains(words) && said.lines().count() == 1, "{line}: {said}");
        assert!(!said.contains("s3cret"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_compares_a_region_with_the_broker() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    let route = format!("--from west --to {}?timeout=60#east orders", broker.url());
    let verify = |status| shell.json(&format!("verify {route}"), status)["topics"][0].clone();
    shell.publish("orders");
    assert_eq!(verify(1)["backlog"], 5);
    shell.run(&format!("replicate {route}"), 0);
    assert_eq!(verify(0)["matched"], 5);
    broker.state().topics.get_mut("persistent://public/default/orders").unwrap().swap(1, 2);
    assert_eq!(verify(1)["reordered"], 1);
}

#[test]
fn policies_are_refused_where_they_cannot_be_carried() {
    let (shell, url) = (Shell::new(), "pulsar://127.0.0.1:1?admin=http://127.0.0.1:1");
    for (line, cause) in [
        (format!("replicate --from west --to {url}#east t --policies"), "need a Pulsar source"),
        (format!("replicate --from {url}#west --to {url} t --policies"), "its cluster name"),
        (
            format!("replicate --from {url}#west --to georepl://127.0.0.1:1#east t --policies"),
            "a peer",
        ),
        (format!("replicate --from {url}#west --to {url}#east t --permissions"), "--policies"),
        (format!("check --from {url}#west t --policies"), "--from and --to"),
    ] {
        let [_, error] = shell.run(&line, 2);
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn subscriptions_are_refused_where_they_cannot_be_carried() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    let (url, host) = (broker.url(), broker.url().trim_start_matches("pulsar://"));
    let west = format!("{url}?admin=http://{host}#west");
    for (from, to, cause) in [
        ("west", "east".into(), "need a Pulsar source"),
        (&*west, format!("{url}#east"), "?admin="),
        (&*west, format!("georepl://{host}#east"), "a peer takes no subscriptions"),
    ] {
        let [_, error] =
            shell.run(&format!("replicate --from {from} --to {to} t --subscriptions"), 2);
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn first_admin_request_is_tried_twice() {
    use georepl::replicator::pulsar::{PulsarConfig, PulsarOptions, PulsarSource};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admin = listener.local_addr().unwrap();
    let mut config = PulsarConfig::new("pulsar://127.0.0.1:1");
    config.cluster = Some("west".into());
    config.admin_url = Some(format!("http://{admin}"));
    let source = PulsarSource::new(config, PulsarOptions::default()).unwrap();
    tokio::spawn(async move {
        drop(listener.accept().await);
        let (mut client, _) = listener.accept().await.unwrap();
        assert!(client.read(&mut [0; 1024]).await.unwrap() > 0);
        client.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\n[\"shop\"]").await.unwrap();
    });
    assert_eq!(source.tenants().await.unwrap(), ["shop"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_out_of_tls_names_the_load_balancer() {
    let (shell, broker, authority) = (Shell::new(), Broker::start().await, Authority::new());
    std::fs::write(shell.0.path().join("ca"), authority.pem()).unwrap();
    let (certificate, key) = authority.issue(&["127.0.0.1"]);
    let chain = pem::certificates("the certificate", certificate.as_bytes()).unwrap();
    #[expect(deprecated, reason = "the tests compile only one provider")]
    let config = ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(chain, pem::private_key(key.as_bytes()).unwrap());
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let (mut stream, mut head) = (tokio::io::BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap_or(0) > 2 {}
            let response = format!(
                "HTTP/1.1 307 -\r\nlocation: http://{address}/\r\ncontent-length: 0\r\n\r\n"
            );
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
    });
    let line = format!(
        "check --to {}?admin=https://{address}&ca=file:ca#east public/default/t",
        broker.url()
    );
    let report = shell.report(&line).to_string();
    assert!(report.contains("a load balancer that ends TLS"), "{report}");
}
