//! Ids, each with its own type.
//!
//! Ids of bytes are printed as lower-case hexadecimal. [`NodeId`] has a short form (its first eight
//! digits) for tables and logs. Commands accept any unambiguous prefix.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The text is not a hexadecimal id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{text}' is not an identity: expected {digits} hexadecimal digits")]
pub struct ParseIdError {
    /// The text.
    pub text: String,
    /// Number of digits of the id.
    pub digits: usize,
}

fn write_hex(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

fn parse_hex<const N: usize>(text: &str) -> Result<[u8; N], ParseIdError> {
    let error = || ParseIdError { text: text.to_owned(), digits: N * 2 };
    let digits = text.as_bytes();
    if digits.len() != N * 2 {
        return Err(error());
    }
    let mut bytes = [0u8; N];
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        let pair = std::str::from_utf8(pair).map_err(|_| error())?;
        *byte = u8::from_str_radix(pair, 16).map_err(|_| error())?;
    }
    Ok(bytes)
}

/// Compares ids in the order of their bytes. They are the keys of many maps, and the derived order calls `memcmp`.
#[inline]
fn compare<const N: usize>(one: &[u8; N], other: &[u8; N]) -> Ordering {
    const { assert!(N.is_multiple_of(size_of::<u64>())) };
    // A plain loop, because the profile of `up` does not inline iterator adapters.
    let (mut one, mut other) = (&one[..], &other[..]);
    while let (Some(mine), Some(theirs)) = (one.split_first_chunk(), other.split_first_chunk()) {
        match u64::from_be_bytes(*mine.0).cmp(&u64::from_be_bytes(*theirs.0)) {
            Ordering::Equal => (one, other) = (mine.1, theirs.1),
            unequal => return unequal,
        }
    }
    Ordering::Equal
}

macro_rules! byte_identity {
    ($(#[$doc:meta])* $name:ident, $length:expr) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Default)]
        pub struct $name(pub [u8; $length]);

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                compare(&self.0, &other.0)
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write_hex(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}(", stringify!($name))?;
                write_hex(&self.0[..4], f)?;
                write!(f, ")")
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                parse_hex::<$length>(text).map($name)
            }
        }
    };
}

byte_identity!(
    /// Id of a cluster: a random number, drawn when the authority is created. Every certificate,
    /// handshake and data folder contains it, so that two clusters never mix.
    ClusterId,
    16
);
byte_identity!(
    /// Id of a `ministryd`: the SHA-256 of its public key. A wiped node gets a new id, because it
    /// creates a new key.
    NodeId,
    32
);
byte_identity!(
    /// Id of a node's stores: a random number, drawn when they are created. If the id of a node changes,
    /// its disk was wiped, and it would deny what it acknowledged.
    StoresId,
    16
);
byte_identity!(
    /// Id of a client or operator: the first 16 bytes of the SHA-256 of its public key.
    ClientId,
    16
);
byte_identity!(
    /// Id of a client's session with one ministry: a random number from the client.
    SessionId,
    16
);

impl NodeId {
    /// Returns the first eight digits, for tables and logs.
    pub fn short(&self) -> String {
        let [a, b, c, d, ..] = self.0;
        format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
    }
}

macro_rules! number_identity {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
        )]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map($name)
            }
        }
    };
}

number_identity!(
    /// Id of a ministry, a Raft group that owns a part of the name space. Numbers start at 1 (the
    /// root ministry) and are never reused.
    MinistryId,
    u64
);
number_identity!(
    /// Id of a Raft group: 0 for the cluster log, else the number of the ministry.
    GroupId,
    u64
);
number_identity!(
    /// Inode number. 0 is never used, and 1 is the root. Numbers are never reused.
    InodeId,
    u64
);
number_identity!(
    /// Id of a placement group.
    PgId,
    u32
);
number_identity!(
    /// Number of a [shard](crate::shards), counted through all pools.
    ShardId,
    u32
);

/// The part of a file that belongs to one shard: the unit that storage nodes store and
/// replicate. Files up to one chunk have one object.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
pub struct ObjectId {
    /// The file.
    pub inode: InodeId,
    /// The shard.
    pub shard: ShardId,
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.inode, self.shard)
    }
}

number_identity!(
    /// Incarnation of a node: a random number that the process draws at its start. A new one shows
    /// that the node was restarted and may lack data that was not synced.
    Incarnation,
    u64
);

impl MinistryId {
    /// The first ministry of a cluster, which owns `/`.
    pub const ROOT: MinistryId = MinistryId(1);

    /// Returns the Raft group of this ministry.
    pub fn group(self) -> GroupId {
        GroupId(self.0)
    }
}

impl GroupId {
    /// The cluster log, whose leader is the president.
    pub const CLUSTER: GroupId = GroupId(0);

    /// Returns the ministry of this group; `None` for the cluster log.
    pub fn ministry(self) -> Option<MinistryId> {
        (self != GroupId::CLUSTER).then_some(MinistryId(self.0))
    }
}

impl InodeId {
    /// The root directory of the file system.
    pub const ROOT: InodeId = InodeId(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_the_order_of_their_bytes() {
        let id = |place| NodeId(std::array::from_fn(|at| u8::from(at == place)));
        for (one, other) in (0..32).flat_map(|one| (0..32).map(move |other| (id(one), id(other)))) {
            assert_eq!(one.cmp(&other), one.0.cmp(&other.0));
        }
    }

    #[test]
    fn an_identity_reads_back_what_it_prints() {
        let id = NodeId(std::array::from_fn(|i| i as u8 * 7));
        assert_eq!(id.to_string().parse::<NodeId>(), Ok(id));
        assert_eq!(id.short().len(), 8);
    }

    #[test]
    fn a_wrong_identity_is_refused_with_the_length_wanted() {
        for text in
            ["", "ab", "zz000000000000000000000000000000", "é0000000000000000000000000000000"]
        {
            let error = text.parse::<ClusterId>().unwrap_err();
            assert_eq!(error.digits, 32, "{text}");
        }
    }
}
