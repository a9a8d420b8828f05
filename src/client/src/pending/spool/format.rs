//! The bytes of a spool: a header, and sealed records anywhere behind it.
//!
//! | bytes of a record | content |
//! |---|---|
//! | 1 | its [`State`] |
//! | 7 | [`RECORD_MAGIC`] |
//! | 4 | the length of the sealed part, little-endian |
//! | 12 | the nonce |
//! | the rest | a [`Record`], sealed with AES-256-GCM |
//!
//! Records begin at multiples of [`ALIGNMENT`]. So a reader finds each intact one, whatever is around it.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_types::{ClientId, ClusterId, encoding};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::{Deserialize, Serialize};

use super::{ForeignSpool, Record, SPOOL_BYTES, SpoolOwner};

/// The last character is the version of the format.
const HEADER_MAGIC: &[u8] = b"ministry spool 1";
/// The header has a page of its own, which is never written again.
pub(super) const HEADER_BYTES: usize = 4096;
const RECORD_MAGIC: &[u8; 7] = b"\xf5step\x9e\x01";
const ALIGNMENT: usize = 64;
const LENGTH_AT: Range<usize> = 8..12;
const NONCE_AT: Range<usize> = 12..12 + NONCE_LEN;

/// The first byte of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Released = 0,
    Waiting = b'W' as isize,
    Refused = b'R' as isize,
}

/// An intact record with its place.
type Found = (Range<usize>, State, Record);

type Hash = [u8; SHA256_OUTPUT_LEN];

fn hash(bytes: &[u8]) -> Hash {
    digest(&SHA256, bytes).as_ref().try_into().expect("a digest has this length")
}

/// Tells whose a spool is, without a name of the file system.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    cluster: ClusterId,
    client: ClientId,
    /// Gives each spool a key of its own.
    salt: [u8; 16],
    source: Hash,
}

fn source_hash(owner: &SpoolOwner, salt: &[u8; 16]) -> Hash {
    hash(&[salt, owner.source.as_bytes()].concat())
}

impl Header {
    pub fn new(owner: &SpoolOwner, salt: [u8; 16]) -> Header {
        let SpoolOwner { cluster, client, .. } = *owner;
        Header { cluster, client, salt, source: source_hash(owner, &salt) }
    }

    pub fn encode(&self) -> Vec<u8> {
        let bytes = encoding::encode_after(HEADER_MAGIC.to_vec(), self);
        [&bytes[..], &hash(&bytes)].concat()
    }

    pub fn decode(content: &[u8]) -> Result<Header, ForeignSpool> {
        let header =
            content.strip_prefix(HEADER_MAGIC).and_then(|rest| encoding::decode_first(rest).ok());
        let is_intact = |header: &Header| content.starts_with(&header.encode());
        header.filter(is_intact).ok_or(ForeignSpool::Unreadable)
    }

    pub fn check(&self, owner: &SpoolOwner) -> Result<(), ForeignSpool> {
        if self.cluster != owner.cluster {
            Err(ForeignSpool::OtherCluster(self.cluster))
        } else if self.client != owner.client {
            Err(ForeignSpool::OtherClient(self.client))
        } else if self.source != source_hash(owner, &self.salt) {
            Err(ForeignSpool::OtherSource)
        } else {
            Ok(())
        }
    }

    /// Returns the sealer of one process. `random` keeps its nonces apart from those of earlier ones.
    pub fn sealer(&self, owner: &SpoolOwner, random: [u8; 16]) -> Result<Sealer, ForeignSpool> {
        self.check(owner)?;
        let secret = Salt::new(HKDF_SHA256, &self.salt).extract(&owner.secret);
        let key = secret.expand(&[HEADER_MAGIC], &AES_256_GCM).expect("a key is short");
        Ok(Sealer {
            key: LessSafeKey::new(UnboundKey::from(key)),
            first_nonce: u128::from_le_bytes(random),
            sealed: AtomicU64::new(0),
        })
    }
}

/// Encrypts and authenticates records.
pub(super) struct Sealer {
    key: LessSafeKey,
    first_nonce: u128,
    sealed: AtomicU64,
}

impl Sealer {
    /// Returns the bytes of a record, in the state [`State::Released`].
    pub fn seal(&self, record: &Record) -> Vec<u8> {
        let count = self.sealed.fetch_add(1, Ordering::Relaxed);
        let nonce = self.first_nonce.wrapping_add(count.into()).to_le_bytes();
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|at| nonce[at]);
        let mut start = Vec::with_capacity(record.step.bytes() + 4 * ALIGNMENT);
        for part in [&[State::Released as u8][..], RECORD_MAGIC, &[0; 4], &nonce] {
            start.extend_from_slice(part);
        }
        let mut bytes = encoding::encode_after(start, record);
        let (nonce, content) = (Nonce::assume_unique_for_key(nonce), &mut bytes[NONCE_AT.end..]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), content);
        bytes.extend_from_slice(tag.expect("a record is short").as_ref());
        let length = (bytes.len() - NONCE_AT.end) as u32;
        bytes[LENGTH_AT].copy_from_slice(&length.to_le_bytes());
        // Without the padding, its last byte could become the state of an older record.
        bytes.resize(room_for(bytes.len()), 0);
        bytes
    }

    /// Returns the record at the start of `bytes` and its length, if it is intact.
    fn unseal(&self, bytes: &[u8]) -> Option<(Record, usize)> {
        let length = u32::from_le_bytes(bytes.get(LENGTH_AT)?.try_into().ok()?) as usize;
        let nonce = Nonce::try_assume_unique_for_key(bytes.get(NONCE_AT)?).ok()?;
        let mut sealed = bytes[NONCE_AT.end..].get(..length)?.to_vec();
        let content = self.key.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
        Some((encoding::decode_first(content).ok()?, NONCE_AT.end + length))
    }
}

/// Returns the space that a record of this length takes.
fn room_for(length: usize) -> usize {
    length.next_multiple_of(ALIGNMENT)
}

/// Returns where records begin that are not released.
pub(super) fn record_starts(content: &[u8]) -> impl Iterator<Item = usize> {
    (HEADER_BYTES..content.len().min(SPOOL_BYTES)).step_by(ALIGNMENT).filter(|start| {
        content[*start] != State::Released as u8 && content[start + 1..].starts_with(RECORD_MAGIC)
    })
}

/// Returns the intact records with their places, and the starts of the damaged ones.
pub(super) fn read_records(content: &[u8], sealer: &Sealer) -> (Vec<Found>, Vec<usize>) {
    let (mut found, mut damaged) = (Vec::<Found>::new(), Vec::new());
    let content = &content[..content.len().min(SPOOL_BYTES)];
    for start in record_starts(content) {
        if found.last().is_some_and(|(place, ..)| place.contains(&start)) {
            continue;
        }
        // A damaged state must not get a refused step applied.
        let is_waiting = content[start] == State::Waiting as u8;
        let state = if is_waiting { State::Waiting } else { State::Refused };
        match sealer.unseal(&content[start..]) {
            Some((record, length)) => found.push((start..start + room_for(length), state, record)),
            None => damaged.push(start),
        }
    }
    (found, damaged)
}
