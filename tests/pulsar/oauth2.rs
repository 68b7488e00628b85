//! OAuth2 client credentials, against a mock issuer and a mock broker.

use std::time::Duration;

use georepl::replicator::pulsar::wire::{self, Command, LookupKind, ServerError};
use georepl::replicator::pulsar::{
    OAuth2, PulsarConfig, PulsarError, PulsarOptions, PulsarRemote, Remedy, Secret,
};
use georepl_tests::broker::{Broker, Deed, say};
use georepl_tests::issuer::Issuer;

use crate::protocol::refer;
use crate::shell::Shell;
use crate::west::{PATIENCE, TOPIC, West, drained, names, stored, until};

async fn start() -> (West, Broker, Issuer) {
    let ((mut west, broker), issuer) = (West::with_broker().await, Issuer::start());
    west.options.oauth2 = Some(OAuth2::new(issuer.url(), Secret::Text(Issuer::CREDENTIALS.into())));
    (west, broker, issuer)
}

/// The tokens that the broker has received, without consecutive repeats.
fn tokens(broker: &Broker) -> Vec<String> {
    let token = |command: &Command| match command {
        Command::Connect(connect) => connect.auth_data.clone(),
        Command::AuthResponse(renewal) => renewal.response.clone()?.auth_data,
        _ => None,
    };
    let mut tokens: Vec<_> = broker.state().heard.iter().filter_map(token).collect();
    tokens.dedup();
    tokens.iter().map(|token| String::from_utf8_lossy(token).into()).collect()
}

#[tokio::test]
async fn token_outlasts_a_failed_rotation_of_its_file() {
    let ((mut west, broker), directory) = (West::with_broker().await, tempfile::tempdir().unwrap());
    let path = directory.path().join("token");
    west.east.token = Some(Secret::File(path.clone()));
    broker.misbehave(|_, _, _| vec![Deed::HangUp]);
    let remote = west.remote();
    for content in [Some("first"), Some("\n"), None, Some("second")] {
        content
            .map_or_else(|| std::fs::remove_file(&path), |it| std::fs::write(&path, it))
            .unwrap();
        let logins = broker.state().heard.len();
        remote.log_in().await.unwrap_err();
        assert!(broker.state().heard.len() > logins, "{content:?}");
    }
    assert_eq!(tokens(&broker), ["first", "second"]);
}

async fn advance(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn token_is_replaced_before_it_expires_and_outlasts_an_outage_of_the_issuer() {
    let (west, broker, issuer) = start().await;
    broker.misbehave(|_, _, _| vec![Deed::HangUp]);
    let remote = west.remote();
    let log_in_after = async |seconds| {
        advance(seconds).await;
        remote.log_in().await.unwrap_err()
    };
    log_in_after(0).await;
    log_in_after(2_000).await;
    assert_eq!(tokens(&broker), ["token-1"]);
    let log_in_until = async |condition: &dyn Fn(&PulsarError) -> bool| {
        let start = std::time::Instant::now();
        while !condition(&remote.log_in().await.unwrap_err()) {
            assert!(start.elapsed() < PATIENCE, "{:?}", tokens(&broker));
        }
    };
    // A login does not wait for the issuer while the token is valid.
    log_in_after(800).await;
    assert_eq!(tokens(&broker), ["token-1"]);
    log_in_until(&|_| tokens(&broker) == ["token-1", "token-2"]).await;

    issuer.state().is_down = true;
    advance(2_800).await;
    log_in_until(&|error| {
        assert!(error.to_string().contains("the broker closed"), "{error}");
        issuer.state().requests.len() > 2
    })
    .await;
    advance(1_000).await;
    let logins = broker.state().heard.len();
    log_in_until(&|error| {
        error.to_string().contains("OAuth2 request failed: 503")
            && error.remedy() == Remedy::Reconnect
    })
    .await;
    assert_eq!(broker.state().heard.len(), logins, "an expired token is not used");
    issuer.state().is_down = false;
    log_in_after(2).await;
    assert_eq!(tokens(&broker).len(), 3);
}

#[tokio::test]
async fn challenges_on_all_connections_share_one_new_token() {
    let (west, broker, issuer) = start().await;
    let remote = west.remote();
    remote.look_up(TOPIC).await.unwrap();
    advance(2).await;
    broker.misbehave(|command, _, usual| match command {
        Command::Lookup(_) | Command::Subscribe(_) => {
            [vec![say(wire::AuthChallenge::default())], usual()].concat()
        }
        _ => usual(),
    });
    remote.look_up(TOPIC).await.unwrap();
    broker.misbehave(|command, _, usual| match command {
        Command::Subscribe(_) => [vec![say(wire::AuthChallenge::default())], usual()].concat(),
        _ => usual(),
    });
    advance(2).await;
    remote.reader(TOPIC).await.unwrap();
    let is_renewal = |command: &&Command| matches!(command, Command::AuthResponse(_));
    assert_eq!(broker.state().heard.iter().filter(is_renewal).count(), 2);
    assert_eq!(tokens(&broker), ["token-1", "token-2"]);
    assert_eq!(issuer.state().requests.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_is_replaced() {
    let (west, broker, issuer) = start().await;
    issuer.state().token = Some("revoked".into());
    broker.misbehave(|command, _, usual| match command {
        Command::Connect(connect) if connect.auth_data == Some("revoked".into()) => {
            let error = ServerError::AuthenticationError as i32;
            vec![say(wire::Error { request_id: u64::MAX, error, message: "no".into() })]
        }
        _ => usual(),
    });
    west.publish(3, 50).await;
    let remote = west.remote();
    let replicator = west.start_to(remote.clone()).await;
    names(&replicator, "AuthenticationError").await;
    issuer.state().token = None;
    until(&replicator, || stored(&broker).len() == 3).await;
    drained(&replicator).await;
    let shown = format!("{remote:?} {:?}", west.options);
    assert!(!shown.contains("s3cret") && !shown.contains("token-"), "{shown}");
    replicator.shutdown(PATIENCE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn address_options_reach_the_issuer_and_errors_show_no_secret() {
    let (shell, broker, issuer) = (Shell::new(), Broker::start().await, Issuer::start());
    shell.publish("orders");
    let replicate = |key: &str, path: &str, status| {
        std::fs::write(shell.0.path().join("key.json"), key).unwrap();
        let options = "oauth2-credentials=file:key.json&oauth2-audience=urn:east&oauth2-scope=a+b";
        let to =
            format!("{}?timeout=60&{options}&oauth2-issuer={}{path}", broker.url(), issuer.url());
        shell.run(&format!("replicate --from west --to {to} orders"), status).concat()
    };
    for (key, path, status, cause) in [
        (
            &*Issuer::CREDENTIALS.replace("georepl", "other"),
            "",
            1,
            "401 Unauthorized (invalid_client)",
        ),
        ("s3cret", "", 2, "must be JSON with client_id and client_secret"),
        (Issuer::CREDENTIALS, "/other", 1, "check the issuer's URL"),
        (Issuer::CREDENTIALS, "&token=file:lines", 2, "both a token and OAuth2"),
    ] {
        let output = replicate(key, path, status);
        assert!(output.contains(cause) && !output.contains("s3cret"), "{output}");
    }
    replicate(Issuer::CREDENTIALS, "/", 0);
    assert_eq!(stored(&broker).len(), 5);
    assert!(issuer.state().requests[1].ends_with("&audience=urn%3Aeast&scope=a%20b"));
}

#[test]
fn address_that_would_expose_a_secret_is_refused_unless_it_allows_plaintext() {
    let secret = Secret::Text("s3cret".into());
    let (tls, https, local) = ("pulsar+ssl://a.example", "https://a.example", "http://localhost");
    for (service, admin, issuer, exposed) in [
        (tls, https, None, None),
        (tls, local, Some(local), None),
        ("pulsar://[::1]", https, Some(https), None),
        ("pulsar://localhost,b.example", https, None, Some("b.example:6650")),
        ("pulsar://b.example", https, Some(https), Some("b.example:6650")),
        (tls, "http://localhost,b.example/pulsar", None, Some("b.example:80")),
        (tls, "http://b.example", Some(https), Some("b.example:80")),
        ("pulsar://localhost", local, Some("http://b.example/realm"), Some("b.example:80")),
    ] {
        let (mut config, mut options) = (PulsarConfig::new(service), PulsarOptions::default());
        config.admin_url = Some(admin.into());
        assert!(PulsarRemote::new(config.clone()).is_ok(), "{service} has no secret yet");
        match issuer {
            Some(issuer) => options.oauth2 = Some(OAuth2::new(issuer, secret.clone())),
            None => config.token = Some(secret.clone()),
        }
        let refusal = PulsarRemote::with_options(config.clone(), options.clone()).err();
        let refusal = refusal.map(|error| error.to_string());
        assert_eq!(refusal.is_some(), exposed.is_some(), "{service} {admin}: {refusal:?}");
        if let Some((refusal, host)) = refusal.zip(exposed) {
            assert!(refusal.contains(&format!("without TLS to {host}")), "{refusal}");
            assert!(refusal.contains("allow-plaintext=true"), "{refusal}");
        }
        config.allow_plaintext = true;
        assert!(PulsarRemote::with_options(config, options).is_ok(), "{service} {admin}");
    }
}

/// Reaches the same mock server, by an address that is not a loopback address.
fn beyond_loopback(url: &str) -> String {
    url.replace("127.0.0.1", "0.0.0.0")
}

#[tokio::test(flavor = "multi_thread")]
async fn token_follows_a_lookup_beyond_loopback_only_if_plaintext_is_allowed() {
    let ((mut west, door), owner) = (West::with_broker().await, Broker::start().await);
    west.east.token = Some(Secret::Text("s3cret".into()));
    refer(&door, &beyond_loopback(owner.url()), LookupKind::Connect, false);
    west.publish(1, 50).await;
    let replicator = west.start().await;
    names(&replicator, "the token would be sent without TLS to 0.0.0.0").await;
    assert!(owner.state().heard.is_empty());
    replicator.shutdown(PATIENCE).await;

    let mut west = West::new(TOPIC, door.url()).await;
    (west.east.token, west.east.allow_plaintext) = (Some(Secret::Text("s3cret".into())), true);
    west.publish(1, 50).await;
    drained(&west.start().await).await;
    assert_eq!((tokens(&owner), stored(&owner)), (vec!["s3cret".to_owned()], vec![0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_reach_a_token_endpoint_beyond_loopback_only_if_plaintext_is_allowed() {
    for allow_plaintext in [false, true] {
        let (mut west, _broker, issuer) = start().await;
        issuer.state().endpoint_base = Some(beyond_loopback(issuer.url()));
        west.east.allow_plaintext = allow_plaintext;
        west.publish(1, 50).await;
        let replicator = west.start().await;
        match allow_plaintext {
            true => drained(&replicator).await,
            false => names(&replicator, "credentials would be sent without TLS to 0.0.0.0").await,
        }
        assert_eq!(issuer.state().requests.len(), usize::from(allow_plaintext));
    }
}
