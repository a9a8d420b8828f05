//! The lines of a manifest. Readers ignore unknown fields; any other change needs a new [`VERSION`].

use std::char::REPLACEMENT_CHARACTER;
use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};
use ministry_types::text::{PathText, from_bytes};
use ministry_types::{FileKind, Timestamp};
use serde::{Deserialize, Serialize};

use crate::entry::{Entry, Id, Stat, as_path};

pub const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    /// The first line. `snapshot`: all entries are of one moment.
    Manifest {
        version: u32,
        source: String,
        snapshot: bool,
    },
    Entry(EntryLine),
    /// Belongs to the last entry. With a line for each block, the size of a file does not limit that of a line.
    Block {
        number: u64,
        sha256: String,
    },
    /// Paths could not be read.
    Omitted {
        count: u64,
    },
    /// The last line, with the hash of all others.
    End {
        sha256: String,
    },
}

/// [`Line::End`] of a signed manifest. Readers that know no signatures take it for that.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignedLine {
    End { sha256: String, signed: Signed },
}

/// The signature of a [`Seal`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Signed {
    pub serial: u64,
    pub ed25519: String,
}

/// What the signature of a manifest vouches for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// Larger in each later manifest.
    pub serial: u64,
    pub sha256: String,
}

impl Seal {
    pub fn message(&self) -> String {
        format!("ministry manifest {} {}", self.serial, self.sha256)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "FileKind", rename_all = "snake_case")]
enum KindName {
    Regular,
    Directory,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct EntryLine {
    path: String,
    #[serde(with = "KindName")]
    kind: FileKind,
    mode: u32,
    uid: u32,
    gid: u32,
    size: u64,
    mtime: Timestamp,
    ctime: Timestamp,
    inode: u64,
    links: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    device: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    rdev: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    target: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    xattrs: BTreeMap<String, String>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl EntryLine {
    pub fn new(entry: &Entry) -> EntryLine {
        let Stat {
            id: Id { device, inode },
            kind,
            mode,
            uid,
            gid,
            links,
            size,
            rdev,
            mtime,
            ctime,
        } = entry.stat;
        let (path, target) = (entry.path.text(), from_bytes(&entry.target));
        let xattrs =
            entry.xattrs.iter().map(|(name, value)| (from_bytes(name), BASE64.encode(value)));
        let xattrs = xattrs.collect();
        EntryLine {
            path,
            kind,
            mode,
            uid,
            gid,
            size,
            mtime,
            ctime,
            inode,
            links,
            device,
            rdev,
            target,
            xattrs,
        }
    }

    /// Checks everything but the path.
    pub fn into_entry(self) -> Result<Entry, &'static str> {
        let EntryLine { kind, mode, uid, gid, size, mtime, ctime, links, rdev, .. } = self;
        let largest = if kind == FileKind::Regular { i64::MAX as u64 } else { 0 };
        if mode > 0o7777 || size > largest || self.target.is_empty() == (kind == FileKind::Symlink)
        {
            return Err("the mode, size or target is invalid");
        }
        let id = Id { device: self.device, inode: self.inode };
        let stat = Stat { id, kind, mode, uid, gid, links, size, rdev, mtime, ctime };
        let mut entry = Entry::bare(as_path(&to_bytes(&self.path)).to_owned(), stat);
        entry.target = to_bytes(&self.target);
        for (name, value) in self.xattrs {
            let value =
                BASE64.decode(value.as_bytes()).map_err(|_| "an attribute is not Base64")?;
            entry.xattrs.insert(to_bytes(&name), value);
        }
        Ok(entry)
    }
}

/// Reverses [`from_bytes`].
fn to_bytes(text: &str) -> Vec<u8> {
    let mut parts = text.split(REPLACEMENT_CHARACTER).map(str::as_bytes);
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        match part.get(..2).and_then(|digits| HEXLOWER.decode(digits).ok()) {
            Some(byte) if !byte.is_ascii() => bytes.extend([&byte, &part[2..]].concat()),
            _ => bytes.extend(["\u{fffd}".as_bytes(), part].concat()),
        }
    }
    bytes
}
