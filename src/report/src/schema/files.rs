//! The output of `ls`, `get` and `put`.

use ministry_types::FileKind;
use serde::Serialize;

/// Returns the word for a kind of object.
pub fn file_type(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Regular => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        _ => "other",
    }
}

/// One line of `ls`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FileOut {
    /// The path from the root of the file system.
    pub path: String,
    /// `file`, `directory`, `symlink` or `other`.
    #[serde(rename = "type")]
    pub file_type: &'static str,
    /// The inode number.
    pub inode: u64,
    /// The permissions, as four octal digits.
    pub mode: String,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The size.
    pub bytes: u64,
    /// The last change of content.
    pub modified: String,
    /// The target of a symbolic link.
    pub target: Option<String>,
}

/// `get` and `put`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CopiedOut {
    /// The files and symbolic links that were copied.
    pub files: u64,
    /// The file data that was written, without holes.
    pub bytes: u64,
    /// The number of paths that were left out.
    pub failed: u64,
    /// The reasons for the first of them.
    pub problems: Vec<String>,
}
