//! Finds the directory or the ministry that an argument names.

use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use anyhow::anyhow;
use ministry_types::government::ClusterMap;
use ministry_types::text::PathText;
use ministry_types::{Attributes, FileKind, InodeId, MinistryId};

use super::place;
use crate::access::Access;
use crate::cli::MinistryName;
use crate::failure::{Failure, Kind};

/// A directory of the file system.
#[derive(Debug)]
pub struct Directory {
    /// Its path from the root.
    pub path: PathBuf,
    /// Its number.
    pub inode: InodeId,
}

impl Directory {
    /// Returns its path as text.
    pub fn label(&self) -> String {
        self.path.text()
    }
}

/// Returns the path in the file system. A path that leads into a mount means the place there,
/// unless `is_inside` is set.
pub fn path(given: &Path, is_inside: bool) -> Result<PathBuf, Failure> {
    let inside = match place::path_inside(given, is_inside) {
        Err(_) if given.is_absolute() => given.to_owned(),
        translated => translated?,
    };
    if inside.components().any(|part| part == Component::ParentDir) {
        let text = format!("{}: give a path without '..'", given.text());
        return Err(Failure::text(Kind::Usage, text));
    }
    Ok(inside.components().collect())
}

/// Looks a directory up. The session is closed afterwards, so no migration waits for this program.
pub async fn directory(
    access: &Access,
    given: &Path,
    is_inside: bool,
) -> Result<Directory, Failure> {
    let path = path(given, is_inside)?;
    let (attributes, _) = place::resolve(access, path.as_os_str().as_bytes()).await?;
    check_directory(given, &attributes)?;
    Ok(Directory { path, inode: attributes.inode })
}

/// Fails for anything but a directory.
pub fn check_directory(path: &Path, attributes: &Attributes) -> Result<(), Failure> {
    match attributes.kind {
        FileKind::Directory => Ok(()),
        kind => Err(anyhow!("{} is a {kind}: only a directory is allowed", path.text()).into()),
    }
}

/// Returns an existing ministry.
pub async fn ministry(
    access: &mut Access,
    name: &MinistryName,
    is_inside: bool,
) -> Result<MinistryId, Failure> {
    match name {
        MinistryName::Path(path) => {
            let inode = directory(access, path, is_inside).await?.inode;
            owner(&access.status().await?.map, inode)
        }
        MinistryName::Number(number) => {
            if access.status().await?.map.ministries.contains_key(&MinistryId(*number)) {
                return Ok(MinistryId(*number));
            }
            Err(anyhow!("there is no ministry {number}: 'ministryctl ministries' shows all").into())
        }
    }
}

/// Returns the ministry of an inode.
pub fn owner(map: &ClusterMap, inode: InodeId) -> Result<MinistryId, Failure> {
    let unknown = || anyhow!("the cluster map has no owner for inode {inode}: try again").into();
    map.ownership.owner(inode).ok_or_else(unknown)
}
