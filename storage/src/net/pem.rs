//! Reads certificates and keys as editors and `cat` leave them.

use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::tls::TlsError;

/// Removes byte order marks and indentation, and separates blocks that were joined without a newline.
pub fn normalized(pem: &[u8]) -> String {
    let text = String::from_utf8_lossy(pem).replace('\u{feff}', "");
    let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    text.split(['\n', '\r']).flat_map(|line| [line.trim(), "\n"]).collect()
}

/// At least one certificate. `what` names the text in an error.
///
/// # Errors
/// [`TlsError::Pem`] or [`TlsError::Empty`].
pub fn certificates(
    what: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(normalized(pem).as_bytes()).collect();
    let all = all.map_err(|error| TlsError::Pem { what, reason: describe(&error) })?;
    if all.is_empty() { Err(TlsError::Empty(what)) } else { Ok(all) }
}

/// The library's messages quote the text as byte values, and the text may contain a private key.
fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { end_marker } => {
            let is_certificate = end_marker.starts_with(b"CERTIFICATE");
            let line = if is_certificate { "-----END CERTIFICATE-----" } else { "-----END" };
            format!("it is cut off before the line {line}; copy the whole file again")
        }
        pem::Error::IllegalSectionStart { .. } => "a -----BEGIN line is malformed".into(),
        pem::Error::Base64Decode(_) => "a block is not valid base64".into(),
        other => other.to_string(),
    }
}

/// The first private key. An error quotes nothing of the text.
///
/// # Errors
/// [`TlsError::Pem`], or [`TlsError::Unusable`] for an encrypted key.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = normalized(pem);
    if text.contains("BEGIN ENCRYPTED") || text.contains(",ENCRYPTED") {
        let why = "the private key is encrypted; remove its passphrase with: openssl pkey -in KEY";
        return Err(TlsError::Unusable(why.into()));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| TlsError::Pem {
        what: "private key",
        reason: "it has no complete PKCS #8, RSA or EC private key".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_files_keep_every_certificate() {
        let new = || rcgen::generate_simple_self_signed(["a".into()]).unwrap().cert;
        let (a, b) = (new(), new());
        let (first, second) = (a.pem(), b.pem());
        let count = |text: String| certificates("CA bundle", text.as_bytes()).unwrap();
        for text in [
            format!("{}{second}", first.trim_end()),
            format!("\u{feff}{first}\u{feff}{second}"),
            format!("\u{feff}{}\u{feff}{second}", first.trim_end()).replace('\n', "\r\n"),
            format!("subject=a\n{first}# the new CA\n{second}").replace('\n', " \n    "),
        ] {
            assert_eq!(count(text), [a.der().clone(), b.der().clone()]);
        }
        for mark in ["#", "# "] {
            let retired = String::from_iter(first.lines().map(|it| format!("{mark}{it}\n")));
            assert_eq!(count(format!("{retired}{second}")), [b.der().clone()]);
        }
    }

    #[test]
    fn damage_is_described_in_words() {
        let whole = rcgen::generate_simple_self_signed(["a".into()]).unwrap().cert.pem();
        for (text, cause) in [
            (&whole[..300], "cut off before the line -----END CERTIFICATE-----"),
            (&whole[..20], "a -----BEGIN line is malformed"),
            (&whole.replacen("MII", "M!I", 1), "not valid base64"),
        ] {
            let error = certificates("CA bundle", text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains('['), "{error}");
        }
    }

    #[test]
    fn encrypted_key_is_named() {
        for header in ["ENCRYPTED PRIVATE KEY-----", "RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED"]
        {
            let error = private_key(format!("-----BEGIN {header}\nAAAA\n").as_bytes()).unwrap_err();
            assert!(error.to_string().contains("passphrase"), "{error}");
        }
    }
}
