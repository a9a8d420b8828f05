//! Reads the attributes in which Linux stores access control lists.
//!
//! With an ACL, the group bits of a mode are its mask. A copy with that mode alone would give the group all that any named
//! user has. So a *plain* mode has the rights of the group itself there.

pub const ACCESS: &[u8] = b"system.posix_acl_access";
pub const DEFAULT: &[u8] = b"system.posix_acl_default";
/// The tags of entries.
const OWNER: u8 = 0x01;
pub const GROUP: u8 = 0x04;
pub const MASK: u8 = 0x10;
pub const OTHER: u8 = 0x20;

pub fn group_of(mode: u32) -> u32 {
    mode >> 3 & 0o7
}

pub fn with_group(mode: u32, rights: u32) -> u32 {
    mode & !0o070 | rights << 3
}

/// Returns a mode for an object that has not got its group. The new one may do no more than everybody.
pub fn for_other_group(mode: u32) -> u32 {
    with_group(mode, group_of(mode) & mode)
}

/// The value of the attribute: a version, and entries of a tag, the rights and an id.
pub struct Acl(pub Vec<u8>);

impl Acl {
    pub fn position(&self, tag: u8) -> Option<usize> {
        (4..self.0.len().saturating_sub(7))
            .step_by(8)
            .find(|at| self.0[*at] == tag)
            .map(|at| at + 2)
    }

    pub fn rights(&self, tag: u8) -> Option<u32> {
        self.position(tag).map(|at| self.0[at].into())
    }

    /// Returns the rights that it denies to nobody, apart from the owner.
    pub fn common_rights(&self) -> u32 {
        let entries = self.0.get(4..).unwrap_or_default().as_chunks::<8>().0.iter();
        entries.filter(|entry| entry[0] != OWNER).fold(0o7, |all, entry| all & u32::from(entry[2]))
    }

    /// Returns the permission bits that stand for it.
    pub fn mode(&self) -> u32 {
        let classes =
            [self.rights(OWNER), self.rights(MASK).or(self.rights(GROUP)), self.rights(OTHER)];
        classes.into_iter().fold(0, |mode, rights| mode << 3 | rights.unwrap_or(0))
    }

    /// Returns the plain mode of an object with this ACL.
    pub fn plain(&self, mode: u32) -> u32 {
        with_group(mode, group_of(mode) & self.rights(GROUP).unwrap_or(0))
    }

    /// Prepares for a plain mode. Returns the mode to set, and whether the ACL must be stored first. The mask changes as the
    /// rights of the group do.
    pub fn prepare(&mut self, plain: u32) -> (u32, bool) {
        let Some((at, mask)) = self.position(GROUP).zip(self.rights(MASK)) else {
            return (plain, false);
        };
        let (has, wants) = (u32::from(self.0[at]) & mask, group_of(plain));
        self.0[at] |= wants as u8;
        let mask = if wants == 0 && has != 0 { 0 } else { mask & !has | wants };
        (with_group(plain, mask), wants & !has != 0)
    }

    /// Makes a default ACL that of a new object with exactly this plain mode, and returns the mode to set. Named users get
    /// nothing of a private object.
    pub fn inherit(&mut self, plain: u32) -> u32 {
        let Some((at, mask)) = self.position(GROUP).zip(self.rights(MASK)) else { return plain };
        let wants = group_of(plain);
        self.0[at] = wants as u8;
        with_group(plain, if wants == 0 { 0 } else { mask & plain >> 6 | wants })
    }
}
