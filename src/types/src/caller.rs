//! The user on whose behalf a request is made.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::inode::Attributes;

/// Surrounds the capabilities at the end of [`Caller::groups`], because the stored form of a caller cannot grow. It is no
/// valid group.
const MARK: u32 = u32::MAX;
/// This bit beside the capabilities says that the four numbers before them are [`Owners`].
const SCOPED: u32 = 1 << 30;

/// The users and groups to whose files the capabilities of a caller are limited, as in a user namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Owners {
    pub uids: Range<u32>,
    pub gids: Range<u32>,
}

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
        self.gid == gid || self.further_groups().contains(&gid)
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

    /// As [`Caller::with_capabilities`], but they count only for the files of these owners.
    pub(crate) fn with_capabilities_over(
        mut self,
        capabilities: Capabilities,
        owners: &Owners,
    ) -> Caller {
        let Owners { uids, gids } = owners;
        self.groups.truncate(self.further_groups().len());
        self.groups.extend([uids.start, uids.end, gids.start, gids.end]);
        self.groups.extend([MARK, capabilities.0 | SCOPED, MARK]);
        self
    }

    /// Returns the capabilities that count for all files.
    pub fn capabilities(&self) -> Capabilities {
        self.capabilities_if(|_| false)
    }

    /// Returns whether the caller has all of these capabilities.
    pub fn can(&self, needed: Capabilities) -> bool {
        needed.without(self.capabilities()) == Capabilities::NONE
    }

    /// As [`Caller::can`], for one object.
    #[doc(hidden)]
    pub fn can_over(&self, needed: Capabilities, of: &Attributes) -> bool {
        let has =
            self.capabilities_if(|over| over.uids.contains(&of.uid) && over.gids.contains(&of.gid));
        needed.without(has) == Capabilities::NONE
    }

    /// As [`Caller::can`], for one group.
    #[doc(hidden)]
    pub fn can_over_group(&self, needed: Capabilities, gid: u32) -> bool {
        needed.without(self.capabilities_if(|over| over.gids.contains(&gid))) == Capabilities::NONE
    }

    pub(crate) fn further_groups(&self) -> &[u32] {
        self.split().0
    }

    pub(crate) fn owners(&self) -> Option<Owners> {
        self.split().2
    }

    fn capabilities_if(&self, covers: impl Fn(Owners) -> bool) -> Capabilities {
        let (_, capabilities, owners) = self.split();
        if owners.is_none_or(covers) { capabilities } else { Capabilities::NONE }
    }

    fn split(&self) -> (&[u32], Capabilities, Option<Owners>) {
        match self.groups.as_slice() {
            &[ref groups @ .., uid, uid_end, gid, gid_end, MARK, mask, MARK]
                if mask & SCOPED != 0 =>
            {
                let owners = Owners { uids: uid..uid_end, gids: gid..gid_end };
                (groups, Capabilities(mask & !SCOPED), Some(owners))
            }
            [groups @ .., MARK, mask, MARK] => (groups, Capabilities(*mask), None),
            groups if self.is_root() => (groups, Capabilities::ALL, None),
            groups => (groups, Capabilities::NONE, None),
        }
    }
}
