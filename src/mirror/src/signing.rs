//! Ed25519 keys for manifests and audit logs. Their files are PEM, as OpenSSL writes them.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use data_encoding::HEXLOWER;
use ministry_types::text::PathText;
use pem::{EncodeConfig, LineEnding, Pem};
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

const PRIVATE: &str = "PRIVATE KEY";
const PUBLIC: &str = "PUBLIC KEY";
/// What precedes the 32 bytes of a key in the encodings of RFC 8410.
const PRIVATE_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A private key.
#[derive(Debug)]
pub struct SigningKey(Ed25519KeyPair);

/// A public key. As text, it is hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicKey(String);

fn encode(tag: &str, parts: [&[u8]; 2]) -> String {
    pem::encode_config(
        &Pem::new(tag, parts.concat()),
        EncodeConfig::new().set_line_ending(LineEnding::LF),
    )
}

fn load<T>(path: &Path, tag: &str, parse: fn(&[u8]) -> Option<T>) -> Result<T> {
    let (mut text, failed) = (Vec::new(), |error| Error::File(path.text(), error));
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text))
        .map_err(failed)?;
    let found = pem::parse(text).ok().filter(|found| found.tag() == tag);
    found.and_then(|found| parse(found.contents())).ok_or_else(|| {
        let advice = "'ministryctl key create FILE' writes the private one to FILE, and the public one to FILE.pub";
        failed(io::Error::other(format!("this is no Ed25519 {}: {advice}", tag.to_lowercase())))
    })
}

impl SigningKey {
    /// Returns a new key, with the texts of its private and its public file.
    pub fn generate() -> io::Result<(SigningKey, [String; 2])> {
        let mut seed = [0; 32];
        SystemRandom::new().fill(&mut seed).map_err(|_| io::Error::other("no random numbers"))?;
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        let public = encode(PUBLIC, [PUBLIC_PREFIX, pair.public_key().as_ref()]);
        Ok((SigningKey(pair), [encode(PRIVATE, [PRIVATE_PREFIX, &seed]), public]))
    }

    /// Reads its file.
    pub fn load(path: &Path) -> Result<SigningKey> {
        load(path, PRIVATE, |der| {
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok().map(SigningKey)
        })
    }

    /// Returns the key that verifies its signatures.
    pub fn public(&self) -> PublicKey {
        PublicKey(HEXLOWER.encode(self.0.public_key().as_ref()))
    }

    /// Returns a hexadecimal signature. The message must say what it is, so that it passes for nothing else.
    pub fn sign(&self, message: &str) -> String {
        HEXLOWER.encode(self.0.sign(message.as_bytes()).as_ref())
    }
}

impl PublicKey {
    /// Reads its file.
    pub fn load(path: &Path) -> Result<PublicKey> {
        load(path, PUBLIC, |der| {
            let key = der.strip_prefix(PUBLIC_PREFIX).filter(|key| key.len() == 32)?;
            Some(PublicKey(HEXLOWER.encode(key)))
        })
    }

    /// Returns whether its private key has signed the message.
    pub fn verifies(&self, message: &str, signature: &str) -> bool {
        let [key, signature] =
            [&self.0, signature].map(|text| HEXLOWER.decode(text.as_bytes()).unwrap_or_default());
        UnparsedPublicKey::new(&ED25519, key).verify(message.as_bytes(), &signature).is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
