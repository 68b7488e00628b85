//! Mutual TLS, and the cluster names that a certificate proves.

use std::sync::Arc;

use georepl_storage::net::{TlsClient, TlsError, TlsIdentity, pem, provider};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::{RootCertStore, ServerConfig, version};

use super::error::PeerError;
use crate::endpoint::{Secret, printable};

/// The certificates of one side, in PEM. Both sides always present a certificate.
///
/// A client's certificate must have its cluster's name as a DNS subject alternative name, or the URI
/// `urn:georepl:NAME`. A listener's certificate must have the host that its clients connect to.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerTls {
    /// CA certificates for verifying the other side.
    pub ca: Secret,
    /// This side's certificate, followed by any intermediate certificates.
    pub cert: Secret,
    /// Its private key.
    pub key: Secret,
}

/// A listener's TLS settings at one moment.
#[derive(Clone)]
pub(super) struct ServerTls {
    pub(super) acceptor: TlsAcceptor,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// The certificates that a client has presented, its own first.
pub(super) type Chain = Vec<CertificateDer<'static>>;

impl PeerTls {
    /// TLS with these certificates.
    pub fn new(ca: Secret, cert: Secret, key: Secret) -> Self {
        Self { ca, cert, key }
    }

    /// Blocks on the file system.
    pub(super) fn client(&self, server_name: Option<&str>) -> Result<TlsClient, PeerError> {
        let [ca, cert, key] = self.read()?;
        let identity = TlsIdentity { chain_pem: cert.as_bytes(), key_pem: key.as_bytes() };
        let client = TlsClient::new(ca.as_bytes(), Some(identity));
        let client = match server_name {
            Some(name) => client.and_then(|client| client.with_server_name(name)),
            None => client,
        };
        client.map_err(unusable)
    }

    /// Blocks on the file system.
    pub(super) fn server(&self) -> Result<ServerTls, PeerError> {
        let [ca, cert, key] = self.read()?;
        let provider = provider();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates("CA bundle", &ca)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
        let verifier = verifier.build().map_err(|error| invalid("CA bundle", error))?;
        let key = pem::private_key(key.as_bytes()).map_err(unusable)?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])
            .map_err(|error| invalid("version", error))?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(certificates("certificate", &cert)?, key)
            .map_err(|error| invalid("certificate or key", error))?;
        // A resumed session would skip the certificate check.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(ServerTls { acceptor: Arc::new(config).into(), verifier })
    }

    fn read(&self) -> Result<[String; 3], PeerError> {
        let read = |secret: &Secret, what| secret.read(what).map_err(PeerError::Config);
        Ok([
            read(&self.ca, "CA bundle")?,
            read(&self.cert, "certificate")?,
            read(&self.key, "key")?,
        ])
    }
}

impl ServerTls {
    /// Checks that the chain is trusted now and was issued to `cluster`.
    pub(super) fn verify(&self, chain: &Chain, cluster: &str) -> Result<(), String> {
        let (own, intermediates) = chain.split_first().ok_or("a client certificate is required")?;
        let untrusted = |error: &dyn std::error::Error| format!("untrusted certificate: {error}");
        self.verifier
            .verify_client_cert(own, intermediates, UnixTime::now())
            .map_err(|error| untrusted(&error))?;
        let own = webpki::EndEntityCert::try_from(own).map_err(|error| untrusted(&error))?;
        let uris = own.valid_uri_names().filter_map(|uri| uri.strip_prefix("urn:georepl:"));
        let names: Vec<_> = own.valid_dns_names().chain(uris).collect();
        if names.contains(&cluster) {
            return Ok(());
        }
        Err(format!(
            "the client certificate is for [{}], not for cluster {cluster}; issue one with the \
             subject alternative name DNS:{cluster}",
            printable(&names.join(", "))
        ))
    }
}

/// Runs a function that reads certificate files.
pub(super) async fn load<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, PeerError> + Send + 'static,
) -> Result<T, PeerError> {
    let loaded = tokio::task::spawn_blocking(read).await;
    loaded.unwrap_or_else(|error| Err(PeerError::Config(error.to_string())))
}

fn certificates(what: &'static str, text: &str) -> Result<Chain, PeerError> {
    pem::certificates(what, text.as_bytes()).map_err(unusable)
}

fn unusable(error: TlsError) -> PeerError {
    PeerError::Config(error.to_string())
}

fn invalid(what: &str, reason: impl std::fmt::Display) -> PeerError {
    PeerError::Config(format!("invalid TLS {what}: {reason}"))
}
