//! PEM encoding of certificates and keys, for files, the cluster log and messages.

use data_encoding::BASE64;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Characters per line, as required by RFC 7468.
const LINE: usize = 64;

/// The text is not valid PEM.
#[derive(Debug, thiserror::Error)]
#[error("not PEM text: {0}")]
pub struct PemError(String);

/// Returns all certificates in the text, in order.
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| PemError(error.to_string()))
}

/// Returns the first private key in the text.
pub fn private_key(text: &str) -> Result<Option<PrivateKeyDer<'static>>, PemError> {
    let first = PrivateKeyDer::pem_slice_iter(text.as_bytes()).next();
    first.transpose().map_err(|error| PemError(error.to_string()))
}

/// Encodes a certificate as PEM.
pub fn certificate(der: &[u8]) -> String {
    encode("CERTIFICATE", der)
}

/// Encodes bytes as PEM with a label.
pub fn encode(label: &str, der: &[u8]) -> String {
    let base64 = BASE64.encode(der);
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in base64.as_bytes().chunks(LINE) {
        // Base64 is ASCII, so a line always ends between characters.
        text.push_str(&String::from_utf8_lossy(line));
        text.push('\n');
    }
    text.push_str(&format!("-----END {label}-----\n"));
    text
}

/// Decodes the first block, with any label.
#[cfg(test)]
pub(crate) fn decode_for_test(text: &str) -> Vec<u8> {
    let base64: String = text.lines().filter(|line| !line.starts_with("-----")).collect();
    BASE64.decode(base64.trim().as_bytes()).unwrap()
}
