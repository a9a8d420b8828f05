//! The user on whose behalf a request is made.

use serde::{Deserialize, Serialize};

/// Surrounds the capabilities at the end of [`Caller::groups`], because the stored form of a caller cannot grow. It is no
/// valid group.
const MARK: u32 = u32::MAX;

/// A set of those Linux capabilities that concern files. See capabilities(7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities(u32);

impl Capabilities {
    /// The default for all users but root.
    pub const NONE: Self = Self(0);
    /// Changes any owner and group.
    pub const CHOWN: Self = Self(1 << 0);
    /// Passes checks of modes and access control lists.
    pub const DAC_OVERRIDE: Self = Self(1 << 1);
    /// Reads every file and searches every directory.
    pub const DAC_READ_SEARCH: Self = Self(1 << 2);
    /// Counts as the owner.
    pub const FOWNER: Self = Self(1 << 3);
    /// Keeps set-id bits.
    pub const FSETID: Self = Self(1 << 4);
    /// Uses `trusted.` attributes and sets `security.` attributes.
    pub const SYS_ADMIN: Self = Self(1 << 21);
    /// Creates device nodes.
    pub const MKNOD: Self = Self(1 << 27);
    /// Sets `security.capability`.
    pub const SETFCAP: Self = Self(1 << 31);
    /// The default for root.
    pub const ALL: Self =
        Self(0b1_1111).with(Self::SYS_ADMIN).with(Self::MKNOD).with(Self::SETFCAP);

    /// Converts a mask of the kernel.
    pub const fn from_mask(mask: u64) -> Self {
        Self(mask as u32 & Self::ALL.0)
    }

    /// Returns the union.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the difference.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

/// User and groups of the process that made a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Caller {
    /// Effective user id.
    pub uid: u32,
    /// Effective group id.
    pub gid: u32,
    /// Supplementary groups; at most [`crate::limits::CALLER_GROUPS_MAX`]. [`Caller::with_capabilities`] appends to them.
    pub groups: Vec<u32>,
}

impl Caller {
    /// Returns the super-user.
    pub fn root() -> Caller {
        Caller::default()
    }

    /// Returns a user other than root whose supplementary groups and capabilities are not known. It has only the
    /// permissions that it would have with any groups.
    pub fn with_unknown_groups(uid: u32, gid: u32) -> Caller {
        Caller { uid, gid, groups: vec![MARK, MARK] }
    }

    /// Returns whether it is a result of [`Caller::with_unknown_groups`].
    pub fn has_unknown_groups(&self) -> bool {
        self.groups == [MARK, MARK]
    }

    /// Returns whether this is the super-user, who by default has all capabilities.
    pub fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// Returns whether `gid` is the process's own or a supplementary group.
    pub fn in_group(&self, gid: u32) -> bool {
        self.gid == gid || self.split().0.contains(&gid)
    }

    /// Returns the same caller with exactly these capabilities. Set the other fields first.
    #[must_use]
    pub fn with_capabilities(mut self, capabilities: Capabilities) -> Caller {
        self.groups.truncate(self.split().0.len());
        if capabilities != self.capabilities() {
            self.groups.extend([MARK, capabilities.0, MARK]);
        }
        self
    }

    /// Returns the capabilities.
    pub fn capabilities(&self) -> Capabilities {
        self.split().1
    }

    /// Returns whether the caller has all of these capabilities.
    pub fn can(&self, needed: Capabilities) -> bool {
        needed.without(self.capabilities()) == Capabilities::NONE
    }

    fn split(&self) -> (&[u32], Capabilities) {
        match self.groups.as_slice() {
            [groups @ .., MARK, mask, MARK] => (groups, Capabilities(*mask)),
            groups if self.is_root() => (groups, Capabilities::ALL),
            groups => (groups, Capabilities::NONE),
        }
    }
}
