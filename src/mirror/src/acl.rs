//! Reads the attributes in which Linux stores access control lists.

pub const ACCESS: &[u8] = b"system.posix_acl_access";
pub const DEFAULT: &[u8] = b"system.posix_acl_default";
/// The tags of entries.
const OWNER: u8 = 0x01;
pub const GROUP: u8 = 0x04;
pub const MASK: u8 = 0x10;
pub const OTHER: u8 = 0x20;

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
        let entries = self.0.get(4..).unwrap_or_default().chunks_exact(8);
        entries.filter(|entry| entry[0] != OWNER).fold(0o7, |all, entry| all & u32::from(entry[2]))
    }

    /// Returns the permission bits that stand for it.
    pub fn mode(&self) -> u32 {
        let classes =
            [self.rights(OWNER), self.rights(MASK).or(self.rights(GROUP)), self.rights(OTHER)];
        classes.into_iter().fold(0, |mode, rights| mode << 3 | rights.unwrap_or(0))
    }
}
