//! The join token: one line of text that an operator copies to a new machine.
//!
//! `ministryctl invite` prints it; `ministryd` and `ministryctl` read it ([`crate::join`]). It
//! contains the hash of the authority's certificate, so the new machine can verify the cluster
//! before it sends the secret. The cluster log stores only the hash of the secret.
//!
//! Format: `ministry1-`, then the bytes of [`JoinToken`] and the first four bytes of their SHA-256
//! in base32 (lower case, no padding). The digit is the version of the format: in `ministry2-`,
//! addresses are text. It is used only for host names.
//!
//! # Invariants
//!
//! A token that was damaged or truncated by copying gives another error than an unknown token.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use data_encoding::BASE32_NOPAD;
use ministry_types::Address;
use ministry_wire::codec;
use ministry_wire::hello::Role;
use ministry_wire::join::{JoinSecret, TokenId};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};

use crate::name::sha256;

/// Prefix of a token. The digit is the version of the format.
const PREFIX: &str = "ministry1-";
/// Prefix of a token with host names.
const PREFIX_NAMED: &str = "ministry2-";
/// Prefix of a token of any version.
const PREFIX_ANY: &str = "ministry";
/// Size of the checksum at the end.
const CHECKSUM_BYTES: usize = 4;
/// Maximum length of a token.
const TOKEN_CHARACTERS_MAX: usize = 4096;
/// Maximum number of addresses in a token. One of them should answer.
const ADDRESSES_MAX: usize = 8;

/// The reason why a text is not a valid token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text has no token prefix.
    #[error("this is not a join token: a token begins with '{PREFIX}' or '{PREFIX_NAMED}'")]
    NotAToken,
    /// The token belongs to another version of the program.
    #[error("the token is of another version ('{prefix}'): use a program of the cluster's version")]
    OtherVersion {
        /// The prefix of the token.
        prefix: String,
    },
    /// The token is damaged.
    #[error("the token is damaged or incomplete: copy it again, whole")]
    Damaged,
    /// The number of addresses is invalid.
    #[error("a token carries between 1 and {ADDRESSES_MAX} addresses")]
    Addresses,
    /// The system returned no random numbers.
    #[error("the system returned no random numbers")]
    NoRandomness,
}

/// The content of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken<A = Address> {
    /// SHA-256 of the authority's certificate.
    pub authority_hash: [u8; 32],
    /// Id of the token in the cluster log.
    pub id: TokenId,
    /// The secret of the token.
    pub secret: JoinSecret,
    /// The role for which the token is valid.
    pub role: Role,
    /// Addresses of nodes of the cluster.
    pub addresses: Vec<A>,
}

impl<A> JoinToken<A> {
    fn with_addresses<B>(&self, addresses: Vec<B>) -> JoinToken<B> {
        let JoinToken { authority_hash, id, role, .. } = *self;
        JoinToken { authority_hash, id, secret: self.secret.clone(), role, addresses }
    }
}

impl JoinToken {
    /// Creates a token with a random id and secret.
    pub fn create(
        authority_hash: [u8; 32],
        role: Role,
        addresses: Vec<Address>,
    ) -> Result<JoinToken, TokenError> {
        if addresses.is_empty() || addresses.len() > ADDRESSES_MAX {
            return Err(TokenError::Addresses);
        }
        let random = SystemRandom::new();
        let (mut id, mut secret) = ([0; 8], [0; 16]);
        random.fill(&mut id).map_err(|_| TokenError::NoRandomness)?;
        random.fill(&mut secret).map_err(|_| TokenError::NoRandomness)?;
        let (id, secret) = (TokenId(id), JoinSecret(secret));
        Ok(JoinToken { authority_hash, id, secret, role, addresses })
    }

    /// Returns the hash of the secret, which the cluster log stores.
    pub fn secret_hash(&self) -> [u8; 32] {
        hash_secret(&self.secret)
    }
}

/// Returns the hash of a secret, for storage and comparison. A fast hash is sufficient, because the
/// secret has 128 random bits.
pub fn hash_secret(secret: &JoinSecret) -> [u8; 32] {
    let mut bytes = b"ministry join secret".to_vec();
    bytes.extend_from_slice(&secret.0);
    sha256(&bytes)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, ..] = sha256(bytes);
    [a, b, c, d]
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (prefix, encoded) = match self.addresses.iter().map(Address::numeric).collect() {
            Some(numeric) => (PREFIX, codec::encode(&self.with_addresses::<SocketAddr>(numeric))),
            None => (PREFIX_NAMED, codec::encode(self)),
        };
        let mut bytes = encoded.map_err(|_| fmt::Error)?.to_vec();
        let checksum = checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        write!(f, "{prefix}{}", BASE32_NOPAD.encode(&bytes).to_lowercase())
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<JoinToken, TokenError> {
        let text = text.trim().to_ascii_lowercase();
        let Some(body) = text.strip_prefix(PREFIX).or(text.strip_prefix(PREFIX_NAMED)) else {
            return Err(match text.split_once('-') {
                Some((prefix, _)) if prefix.starts_with(PREFIX_ANY) => {
                    TokenError::OtherVersion { prefix: prefix.to_owned() }
                }
                _ => TokenError::NotAToken,
            });
        };
        if body.len() > TOKEN_CHARACTERS_MAX {
            return Err(TokenError::Damaged);
        }
        let bytes = BASE32_NOPAD
            .decode(body.to_ascii_uppercase().as_bytes())
            .map_err(|_| TokenError::Damaged)?;
        let (content, sum) =
            bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(TokenError::Damaged)?;
        if *sum != checksum(content) {
            return Err(TokenError::Damaged);
        }
        let decoded = match text.starts_with(PREFIX) {
            true => codec::decode(content).map(|token: JoinToken<SocketAddr>| {
                token.with_addresses(token.addresses.iter().copied().map(Address::from).collect())
            }),
            false => codec::decode(content),
        };
        let token: JoinToken = decoded.map_err(|_| TokenError::Damaged)?;
        if token.addresses.is_empty() || token.addresses.len() > ADDRESSES_MAX {
            return Err(TokenError::Addresses);
        }
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        let addresses =
            vec!["10.0.0.1:7400".parse().unwrap(), "[2001:db8::1]:7400".parse().unwrap()];
        JoinToken::create([5; 32], Role::Node, addresses).unwrap()
    }

    #[test]
    fn a_token_reads_back_from_its_text() {
        let token = token();
        let text = token.to_string();
        assert!(text.starts_with("ministry1-"), "{text}");
        assert!(
            text.bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        );
        assert_eq!(text.parse(), Ok(token.clone()));
        assert_eq!(format!("  {}\n", text.to_uppercase()).parse(), Ok(token));
    }

    #[test]
    fn a_token_holds_the_longest_host_names() {
        let longest = format!("{}a.:65535", "abc.".repeat(63)).parse().unwrap();
        let token = JoinToken::create([5; 32], Role::Node, vec![longest; ADDRESSES_MAX]).unwrap();
        assert_eq!(token.to_string().parse(), Ok(token));
    }

    #[test]
    fn every_damaged_or_cut_token_is_told_from_an_unknown_one() {
        let text = token().to_string();
        for cut in PREFIX.len()..text.len() {
            assert_eq!(text[..cut].parse::<JoinToken>(), Err(TokenError::Damaged), "cut at {cut}");
        }
        for place in PREFIX.len()..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[place] = if bytes[place] == b'a' { b'b' } else { b'a' };
            let changed = String::from_utf8(bytes).unwrap();
            assert_eq!(changed.parse::<JoinToken>(), Err(TokenError::Damaged), "at {place}");
        }
    }

    #[test]
    fn another_text_is_not_a_token() {
        assert_eq!("hello".parse::<JoinToken>(), Err(TokenError::NotAToken));
        assert_eq!("".parse::<JoinToken>(), Err(TokenError::NotAToken));
        let error = "ministry3-abc".parse::<JoinToken>().unwrap_err();
        assert!(matches!(error, TokenError::OtherVersion { .. }), "{error}");
        assert_eq!("ministry1-é".parse::<JoinToken>(), Err(TokenError::Damaged));
    }

    #[test]
    fn two_tokens_share_neither_id_nor_secret() {
        let (one, other) = (token(), token());
        assert_ne!(one.id, other.id);
        assert_ne!(one.secret_hash(), other.secret_hash());
        assert_ne!(one.secret_hash(), sha256(&one.secret.0), "the hash is for this use alone");
    }
}
