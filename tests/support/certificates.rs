//! Certificates for tests.

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair,
    SanType, SigningKey, date_time_ymd,
};

/// A certificate authority with a new key.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    /// # Panics
    /// If no key can be generated.
    #[must_use]
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, format!("CA {}", fastrand::u64(..)));
        let key = KeyPair::generate().expect("a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("the key can sign"))
    }

    /// Its certificate.
    #[must_use]
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate and its key in PEM, for DNS names, IP addresses and `urn:` URIs.
    #[must_use]
    pub fn issue(&self, names: &[&str]) -> (String, String) {
        self.sign(names, CertificateParams::default())
    }

    /// Like [`Authority::issue`], but the certificate expired in 2001.
    #[must_use]
    pub fn issue_expired(&self, names: &[&str]) -> (String, String) {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(2001, 1, 1);
        self.sign(names, params)
    }

    fn sign(&self, names: &[&str], mut params: CertificateParams) -> (String, String) {
        let name = |name: &&str| match (name.parse(), (*name).try_into().expect("ASCII")) {
            (Ok(address), _) => SanType::IpAddress(address),
            (_, uri) if name.starts_with("urn:") => SanType::URI(uri),
            (_, dns) => SanType::DnsName(dns),
        };
        params.subject_alt_names = names.iter().map(name).collect();
        let key = KeyPair::generate().expect("a key");
        (params.signed_by(&key, &self.0).expect("the key can sign").pem(), key.serialize_pem())
    }
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

/// Signs a certificate again as X.509 version 1 and returns it in PEM. OpenSSL 3.0 writes that
/// version for `openssl x509 -req` without extensions.
///
/// # Panics
/// If the key cannot sign.
pub fn version_1(certificate: &Certificate, issuer_key: &KeyPair) -> String {
    let mut parts = split(certificate.der());
    // Drops the version, which comes first, and the extensions, which come last.
    parts[0] = join(&split(&parts[0])[1..7]);
    let signature = issuer_key.sign(&parts[0]).expect("the key can sign");
    parts[2] = yasna::construct_der(|out| out.write_bitvec_bytes(&signature, 8 * signature.len()));
    pem::encode(&pem::Pem::new("CERTIFICATE", join(&parts)))
}

fn split(sequence: &[u8]) -> Vec<Vec<u8>> {
    yasna::parse_der(sequence, |all| all.collect_sequence_of(|part| part.read_der())).expect("DER")
}

fn join(parts: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_sequence(|out| parts.iter().for_each(|part| out.next().write_der(part)));
    })
}
