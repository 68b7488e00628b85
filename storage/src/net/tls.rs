//! TLS clients and servers, with optional client certificates.

use std::fmt;
use std::io;
use std::sync::{Arc, OnceLock};

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::pem::{certificates, private_key};
use super::stream::Stream;

/// An unusable certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The text is not PEM, or lacks the expected item.
    #[error("the {what} is not valid PEM: {reason}")]
    Pem {
        /// The expected item.
        what: &'static str,
        /// The cause.
        reason: String,
    },
    /// There is no certificate in the text.
    #[error("the {0} contains no certificate")]
    Empty(&'static str),
    /// The server name is not valid for a certificate.
    #[error("invalid TLS server name {0:?}")]
    ServerName(String),
    /// The certificates and the key do not match, or cannot be used together.
    #[error("invalid TLS configuration: {0}")]
    Unusable(String),
}

/// A client certificate with its private key.
#[derive(Clone, Copy)]
pub struct TlsIdentity<'a> {
    /// The certificate and its intermediate certificates, in PEM.
    pub chain_pem: &'a [u8],
    /// The private key, in PEM.
    pub key_pem: &'a [u8],
}

impl TlsIdentity<'_> {
    /// Pairs certificate and key without parsing the certificate. rustls parses only X.509 version
    /// 3, but `openssl x509 -req` can write version 1, which Java servers accept.
    fn certified_key(self) -> Result<CertifiedKey, TlsError> {
        let (chain, key) = take_identity(self)?;
        let key = provider().key_provider.load_private_key(key).map_err(unusable)?;
        if let Some(public) = key.public_key()
            && !chain[0].windows(public.len()).any(|bytes| bytes == &*public)
        {
            return Err(unusable("the private key does not belong to the client certificate"));
        }
        Ok(CertifiedKey::new(chain, key))
    }

    /// The ZooKeeper client library does parse the certificate.
    #[cfg(feature = "zookeeper-tls")]
    pub(crate) fn require_version_3(self) -> Result<(), TlsError> {
        self.certified_key()?.keys_match().map_err(|_| {
            unusable(
                "the client certificate for ZooKeeper must be X.509 version 3; sign it with an \
                 extension such as extendedKeyUsage=clientAuth (openssl x509 -extfile)",
            )
        })
    }
}

impl fmt::Debug for TlsIdentity<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsIdentity(..)")
    }
}

/// The TLS settings for connections to bookies. The name in a bookie's certificate is always
/// verified.
#[derive(Clone)]
pub struct TlsClient {
    connector: TlsConnector,
    server_name: Option<ServerName<'static>>,
}

impl TlsClient {
    /// Verifies bookies with the CA certificates in `roots_pem`, and presents `identity` if a
    /// bookie requests a client certificate.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn new(roots_pem: &[u8], identity: Option<TlsIdentity<'_>>) -> Result<Self, TlsError> {
        Self::trusting(roots(roots_pem)?, identity)
    }

    /// As [`new`](Self::new), and also trusts the system's CA certificates. The first call reads them, and blocks.
    ///
    /// # Errors
    /// [`TlsError`].
    #[doc(hidden)]
    pub fn with_system_roots(
        roots_pem: Option<&[u8]>,
        identity: Option<TlsIdentity<'_>>,
    ) -> Result<Self, TlsError> {
        static SYSTEM: OnceLock<RootCertStore> = OnceLock::new();
        let mut all = match SYSTEM.get() {
            Some(roots) => roots.clone(),
            None => system_roots().inspect(|it| drop(SYSTEM.set(it.clone())))?,
        };
        all.extend(roots_pem.map(roots).transpose()?.into_iter().flat_map(|it| it.roots));
        if all.is_empty() {
            return Err(unusable(
                "the system has no CA certificates; install ca-certificates, or add ca=file:PATH to the address",
            ));
        }
        Self::trusting(all, identity)
    }

    fn trusting(roots: RootCertStore, identity: Option<TlsIdentity<'_>>) -> Result<Self, TlsError> {
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(unusable)?;
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_webpki_verifier(verifier);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let resolver = SingleCertAndKey::from(identity.certified_key()?);
                builder.with_client_cert_resolver(Arc::new(resolver))
            }
        };
        Ok(Self { connector: TlsConnector::from(Arc::new(config)), server_name: None })
    }

    /// Expects this name in every bookie's certificate, instead of the bookie's host. Use it if the
    /// bookies share a certificate.
    ///
    /// # Errors
    /// [`TlsError::ServerName`].
    pub fn with_server_name(self, name: &str) -> Result<Self, TlsError> {
        let server_name = Some(server_name(name)?);
        Ok(Self { server_name, ..self })
    }

    /// Shakes hands over `stream` with the server at `host`. A dropped call closes the stream.
    ///
    /// # Errors
    /// Those of the stream, and a certificate that is not trusted or has another name.
    #[doc(hidden)]
    pub async fn connect(
        self,
        host: String,
        stream: Box<dyn Stream>,
    ) -> io::Result<Box<dyn Stream>> {
        let name = match self.server_name {
            Some(name) => name,
            None => server_name(&host).map_err(io::Error::other)?,
        };
        let stream = self.connector.connect(name, stream).await?;
        Ok(Box::new(stream))
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

/// What a bookie needs for TLS.
#[derive(Clone)]
pub struct TlsServer {
    acceptor: TlsAcceptor,
}

impl TlsServer {
    /// Shows `identity`. With `client_roots_pem`, only clients are let in whose certificate one of these authorities
    /// vouches for.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn new(
        identity: TlsIdentity<'_>,
        client_roots_pem: Option<&[u8]>,
    ) -> Result<Self, TlsError> {
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?;
        let builder = match client_roots_pem {
            None => builder.with_no_client_auth(),
            Some(pem) => {
                let roots = Arc::new(roots(pem)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
                builder.with_client_cert_verifier(verifier.build().map_err(unusable)?)
            }
        };
        let (chain, key) = take_identity(identity)?;
        let config = builder.with_single_cert(chain, key).map_err(unusable)?;
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)) })
    }

    /// Completes the handshake with a client.
    ///
    /// # Errors
    /// Those of the stream, and a refused certificate.
    #[doc(hidden)]
    pub async fn accept(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let stream = self.acceptor.accept(stream).await?;
        Ok(Box::new(stream))
    }
}

impl fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsServer(..)")
    }
}

/// The process's default rustls provider if it has installed one, and otherwise *ring*.
#[expect(
    deprecated,
    reason = "only aws-lc has a post-quantum key exchange, and is slow to compile"
)]
pub fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().map_or_else(|| Arc::new(ring::default_provider()), Arc::clone)
}

fn system_roots() -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    // That crate skips a file that is missing or starts with a byte order mark.
    if let Some(path) = std::env::var_os("SSL_CERT_FILE").filter(|it| !it.is_empty()) {
        let unreadable =
            |error| unusable(format!("cannot read SSL_CERT_FILE {}: {error}", path.display()));
        let pem = std::fs::read(&path).map_err(unreadable)?;
        roots.add_parsable_certificates(certificates("SSL_CERT_FILE", &pem)?);
    }
    let directories = std::env::var_os("SSL_CERT_DIR").unwrap_or_default();
    for file in std::env::split_paths(&directories).flat_map(std::fs::read_dir).flatten().flatten()
    {
        let pem = file.path().is_file().then(|| std::fs::read(file.path()).ok()).flatten();
        let found = pem.and_then(|pem| certificates("SSL_CERT_DIR", &pem).ok());
        roots.add_parsable_certificates(found.unwrap_or_default());
    }
    Ok(roots)
}

fn roots(pem: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates("CA bundle", pem)? {
        roots.add(certificate).map_err(unusable)?;
    }
    Ok(roots)
}

fn take_identity(
    identity: TlsIdentity<'_>,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let chain = certificates("certificate", identity.chain_pem)?;
    Ok((chain, private_key(identity.key_pem)?))
}

fn server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned()).map_err(|_| TlsError::ServerName(name.to_owned()))
}

fn unusable(error: impl ToString) -> TlsError {
    TlsError::Unusable(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provider_of_the_process_is_used() {
        // Another test may have installed one.
        let _ = Arc::unwrap_or_clone(provider()).install_default();
        assert!(Arc::ptr_eq(&provider(), CryptoProvider::get_default().unwrap()));
    }
}
