//! Tokens, certificates and permissions, and what becomes of a replication when they change.

use std::fs;
use std::path::Path;

use georepl::replicator::pulsar::{OAuth2, Secret, Tls};
use georepl_tests::certificates::version_1;
use georepl_tests::issuer::Issuer;
use georepl_tests::rig::text;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::Clusters;
use super::scenarios::Scene;
use crate::shell::Shell;
use crate::west::{West, drained, names, until};

/// A new authority, and its certificates for the broker and for the role `replicator`.
pub(super) fn issue(directory: &Path, authority: &str) {
    let named = |name: &str| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let mut params = named(authority);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join("ca.pem"), issuer.pem()).unwrap();
    for name in ["server", "replicator"] {
        let key = KeyPair::generate().unwrap();
        let certificate = named(name).signed_by(&key, &issuer).unwrap();
        fs::write(directory.join(format!("{name}.pem")), certificate.pem()).unwrap();
        // With a byte order mark, as a Windows editor saves it.
        let old = format!("\u{feff}{}", version_1(&certificate, issuer.key()));
        fs::write(directory.join(format!("{name}-v1.pem")), old).unwrap();
        fs::write(directory.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

struct Guarded {
    clusters: Clusters,
    shell: Shell,
    namespace: String,
}

/// One cluster for all of it, since it takes longer to start than to try.
#[tokio::test(flavor = "multi_thread")]
async fn logins_are_checked_and_tokens_and_certificates_are_rotated() {
    let shell = Shell::new();
    let broker = shell.0.path().join("broker");
    issue(&broker, "first");
    let settings = "--conf authenticationRefreshCheckSeconds=1 --conf tlsRequireTrustedClientCertOnConnect=true";
    let clusters =
        Clusters::up(&format!("--only east --token --tls {} {settings}", broker.display()));
    let namespace = clusters.namespace("east");
    clusters.java(format!("admin east grant {namespace} replicator produce"));
    let guarded = Guarded { clusters, shell, namespace };
    guarded.hand_out_certificates();
    guarded.check_names_what_is_wrong();
    guarded.oauth2_tokens_are_renewed().await;
    guarded.subscriptions_start_with_the_role().await;
    Box::pin(guarded.token_is_refreshed_expires_and_is_renewed()).await;
    Box::pin(guarded.certificates_are_rotated()).await;
}

impl Guarded {
    fn file(&self, name: &str) -> Secret {
        Secret::File(self.shell.0.path().join(name))
    }

    fn hand_out_certificates(&self) {
        let home = self.shell.0.path();
        for name in ["ca.pem", "replicator.pem", "replicator.key"] {
            fs::copy(home.join("broker").join(name), home.join(name)).unwrap();
        }
    }

    /// For a role, and so many seconds if they are given.
    fn hand_out_token(&self, terms: &str) {
        let home = self.shell.0.path();
        fs::write(home.join("new"), text(&self.clusters.java(format!("token {terms}"))) + "\n")
            .unwrap();
        fs::rename(home.join("new"), home.join("token")).unwrap();
    }

    fn check_names_what_is_wrong(&self) {
        let topic = self.clusters.topic(&self.namespace, "checked");
        let [plain, tls] =
            ["EAST_BROKER", "EAST_BROKER_TLS"].map(|name| self.clusters.servers.variable(name));
        let identity = "cert=file:replicator.pem&key=file:replicator.key";
        issue(&self.shell.0.path().join("other"), "other");
        self.hand_out_token("stranger");
        for (address, aspect) in [
            (format!("{plain}?order=strict"), "login"),
            (format!("{plain}?token=file:lines"), "login"),
            (format!("{plain}?token=file:token"), "produce"),
            (format!("{tls}?ca=file:other/ca.pem&{identity}"), "tls"),
            (format!("{tls}?ca=file:ca.pem&{identity}").replace("127.0.0.1", "localhost"), "tls"),
        ] {
            assert_eq!(
                self.shell.check(&format!("--to {address}&timeout=60 {topic}"), 1, "failed"),
                [aspect]
            );
        }
        let right = format!("--to {tls}?ca=file:ca.pem&{identity}&timeout=60 {topic}");
        for (system, status) in [("ca.pem", 0), ("other/ca.pem", 1)] {
            let mut check =
                self.shell.command(&format!("check {}", right.replace("ca=file:ca.pem&", "")));
            let output =
                check.env("SSL_CERT_FILE", system).env_remove("SSL_CERT_DIR").output().unwrap();
            assert_eq!(output.status.code(), Some(status), "{output:?}");
        }
        let version_1 = right.replace("replicator.pem", "broker/replicator-v1.pem");
        assert!(self.shell.check(&version_1, 0, "failed").is_empty());
        assert_eq!(self.shell.check(&right, 0, "warning"), ["read-back"]);
    }

    /// In which the role may read back as well.
    async fn scenes(&self) -> [Scene<'_>; 2] {
        let scenes = Scene::both(&self.clusters).await;
        scenes.iter().for_each(|scene| scene.admin("grant NAMESPACE replicator produce consume"));
        scenes
    }

    async fn subscriptions_start_with_the_role(&self) {
        let [_, mut scene] = self.scenes().await;
        scene.admin("role-prefix NAMESPACE");
        self.hand_out_token("replicator");
        scene.west.east.token = Some(self.file("token"));
        let replicator = scene.begin(50).await;
        scene.lose_receipts(&replicator).await;
        scene.link("cut");
        scene.arrives_once(&replicator, 0).await;

        let (tls, topic) =
            (self.clusters.servers.variable("EAST_BROKER_TLS"), &scene.west.config.topic);
        let by_certificate = format!(
            "{topic} --to {tls}?ca=file:ca.pem&cert=file:replicator.pem&key=file:replicator.key&timeout=60"
        );
        assert_eq!(self.shell.check(&by_certificate, 0, "warning"), [""; 0]);
        let overridden = format!("{by_certificate}&subscription-prefix=other");
        assert_eq!(self.shell.check(&overridden, 0, "warning"), ["read-back"]);
    }

    async fn oauth2_tokens_are_renewed(&self) {
        let (issuer, home) = (Issuer::start(), self.shell.0.path());
        fs::write(home.join("key.json"), Issuer::CREDENTIALS).unwrap();
        let issue = |terms| {
            issuer.state().token = Some(text(&self.clusters.java(format!("token {terms}"))))
        };
        let [broker, admin] =
            ["EAST_BROKER", "EAST_ADMIN"].map(|name| self.clusters.servers.variable(name));
        let topic = format!("persistent://{}/oauth2-partition-1", self.namespace);
        let login = format!("oauth2-issuer={}&oauth2-credentials=file:key.json", issuer.url());
        issue("admin");
        self.shell.publish(&topic);
        let to = format!("{broker}?admin={admin}&{login}&timeout=60");
        self.shell.run(&format!("replicate --from west --to {to} {topic} --create-topics"), 0);
        assert_eq!(self.clusters.numbers("east", &topic), [0, 1, 2, 3, 4]);
        assert_eq!(issuer.state().requests.len(), 1);
        let backup = self
            .shell
            .json(&format!("replicate --from {to}#east --to backup {topic} --forward"), 0);
        assert_eq!(backup["topics"][0]["published"], 5);

        // The issuer claims an hour, so only the broker's challenge renews these tokens.
        let [_, mut scene] = self.scenes().await;
        scene.west.options.oauth2 = Some(OAuth2::new(issuer.url(), self.file("key.json")));
        issue("replicator 3");
        scene.west.publish(3, 50).await;
        let replicator = scene.west.start().await;
        let seen = |what: &str| scene.link("seen")[what].as_u64();
        until(&replicator, || {
            issue("replicator 3");
            scene.west.acknowledged() == 3 && seen("AUTH_CHALLENGE") > seen("CONNECTED")
        })
        .await;
        issue("replicator");
        scene.west.publish(3, 50).await;
        scene.arrives_over_lost_links(&replicator).await;
    }

    async fn token_is_refreshed_expires_and_is_renewed(&self) {
        for mut scene in self.scenes().await {
            scene.west.east.token = Some(self.file("token"));
            self.hand_out_token("replicator 3");
            scene.west.publish(3, 50).await;
            let replicator = scene.west.start().await;
            let seen = |what: &str| scene.link("seen")[what].as_u64();
            let refreshed_until = async |condition: &dyn Fn() -> bool| {
                until(&replicator, || {
                    self.hand_out_token("replicator 3");
                    condition()
                })
                .await;
            };
            refreshed_until(&|| scene.west.acknowledged() == 3).await;
            // A broker asks a connection for the second time only if it has taken the first answer.
            refreshed_until(&|| seen("AUTH_CHALLENGE") > seen("CONNECTED")).await;

            // So that entries are stored, and still in flight, whenever the token expires.
            scene.link("swallow 30");
            let receipts = seen("SEND_RECEIPT");
            scene.west.publish(30, 50).await;
            refreshed_until(&|| seen("SEND_RECEIPT") > receipts || scene.west.acknowledged() > 3)
                .await;

            // The broker hangs up when it finds that the last token has expired.
            until(&replicator, || !replicator.stats().connected).await;
            names(&replicator, "AuthenticationError").await;
            println!("at the expiry: {}", replicator.why());
            scene.link("swallow 0");
            scene.west.publish(3, 50).await;
            assert!(!format!("{} {:?}", replicator.why(), scene.west.east).contains("eyJ"));
            self.hand_out_token("replicator");
            scene.arrives_over_lost_links(&replicator).await;
        }
    }

    async fn certificates_are_rotated(&self) {
        let url = self.clusters.servers.variable("EAST_BROKER_TLS");
        let in_tls = async |topic: &str| {
            let mut west = West::new(topic, &url).await;
            let identity = Some((self.file("replicator.pem"), self.file("replicator.key")));
            west.east.tls = Some(Tls { authorities: self.file("ca.pem"), identity });
            west
        };
        // With nothing in flight, the permission to produce is enough.
        let topic = self.clusters.topic(&self.namespace, "certificate");
        let west = in_tls(&topic).await;
        west.publish(3, 50).await;
        let idle = west.start().await;
        drained(&idle).await;
        let mut busy = Vec::new();
        for mut scene in self.scenes().await {
            scene.west = in_tls(&scene.west.config.topic).await;
            busy.push((scene.begin(100).await, scene));
        }
        for (replicator, scene) in &busy {
            scene.set_in_motion(replicator, 2_000).await;
        }
        // So that entries are in flight however quick the broker is.
        self.clusters.servers.run(&["pause", "east"]);
        for (replicator, scene) in &busy {
            scene.west.publish(100, 100).await;
            names(replicator, "waiting for receipts|cannot connect").await;
        }

        self.clusters.servers.run(&["kill", "east"]);
        issue(&self.shell.0.path().join("broker"), "second");
        self.clusters.servers.run(&["start", "east"]);
        west.publish(3, 50).await;
        for replicator in [&idle, &busy[0].0, &busy[1].0] {
            names(replicator, "invalid peer certificate").await;
        }
        self.hand_out_certificates();
        drained(&idle).await;
        assert_eq!(self.clusters.numbers("east", &topic), [0, 1, 2, 3, 4, 5]);
        for (replicator, scene) in &busy {
            scene.arrives_over_lost_links(replicator).await;
        }
    }
}
