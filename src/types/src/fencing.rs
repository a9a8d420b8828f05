//! Fencing numbers and log positions, with their order.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

macro_rules! ordinal {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
        )]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next number.
            pub fn next(self) -> $name {
                $name(self.0.checked_add(1).expect("fencing numbers do not run out"))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

ordinal!(
    /// Number of an appointment or of a placement group's composition. Only the president assigns
    /// it. The larger epoch wins.
    Epoch
);
ordinal!(
    /// Raft's term, within one group. Never compared between groups.
    Term
);
ordinal!(
    /// An index in the log of one group.
    LogIndex
);
ordinal!(
    /// Version of the cluster map that clients cache: the index in the cluster log of the last
    /// order that changed it. Each [`Era`] begins above all versions of the one before.
    MapVersion
);
ordinal!(
    /// Era of a cluster. It grows when the cluster log is revived, which invalidates older maps.
    Era
);

/// Position of an entry in the log of one group. Members are compared by the position of their
/// *last* entry: by term, then leader, then index. Comparing committed positions would lose
/// acknowledged changes, because members learn of a commit late.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
pub struct LogPosition {
    /// Term of the leader that wrote the entry.
    pub term: Term,
    /// The leader that wrote the entry.
    pub leader: NodeId,
    /// Index in the log.
    pub index: LogIndex,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}
