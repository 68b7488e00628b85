//! Certificates that rcgen cannot write.

use rcgen::{Certificate, KeyPair, SigningKey};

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
