//! The flags of `chattr`.

/// The attribute that stores them, as their letters. Inodes without flags lack it.
pub const FLAGS_XATTR: &[u8] = b"ministry.flags";

/// The flags of a file or directory. With either, it cannot be removed, renamed or linked, and keeps its mode and owner.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InodeFlags {
    /// `a`: a file can be opened only to read or append, and a directory can only get further names.
    pub is_append_only: bool,
    /// `i`: nothing of it can change.
    pub is_immutable: bool,
}

impl InodeFlags {
    /// Ignores other letters.
    pub fn from_letters(letters: &[u8]) -> InodeFlags {
        InodeFlags {
            is_append_only: letters.contains(&b'a'),
            is_immutable: letters.contains(&b'i'),
        }
    }

    /// Returns the value of [`FLAGS_XATTR`].
    pub fn letters(self) -> &'static [u8] {
        &b"ai"[usize::from(!self.is_append_only)..1 + usize::from(self.is_immutable)]
    }
}
