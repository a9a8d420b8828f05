//! Says who may use a copy: as with `cp`, a new file gets the mode of its original, and a replaced one keeps its rights.

use std::io;
use std::path::Path;

use crate::acl::{self, ACCESS as ACL, Acl};
use crate::error::{Locate, Result};
use crate::trees::{Setting, Tree};

/// Returns the most that the default ACL of a directory gives a new object. It takes the place of the umask.
pub(super) async fn default_mode(tree: &dyn Tree, directory: &Path) -> Result<Option<u32>> {
    let found = tree.xattr(directory, acl::DEFAULT).await.at(tree.name(), directory)?;
    Ok(found.map(|value| Acl(value).mode()))
}

/// Returns the mode of an object, for a copy without its ACL.
pub(super) async fn plain_mode(tree: &dyn Tree, path: &Path) -> Result<u32> {
    let mut original = tree.describe(path).await.at_live(tree.name(), path)?;
    let acl = original.xattrs.remove(ACL).map(Acl);
    Ok(original.stat.mode & acl.map_or(0o777, |acl| 0o700 | (0o011 * acl.common_rights())))
}

/// Gives a private new file the owner, mode, ACL and user attributes of the file that it is to replace.
pub(super) async fn inherit(tree: &dyn Tree, old: &Path, new: &Path) -> io::Result<()> {
    let (was, is) = (tree.describe(old).await?, tree.describe(new).await?);
    let (mode, has_acl) = (was.stat.mode & 0o777, was.xattrs.contains_key(ACL));
    if (was.stat.uid, was.stat.gid) != (is.stat.uid, is.stat.gid) {
        let give = |uid| tree.set(new, vec![Setting::Owner(uid, was.stat.gid)]);
        let does_group_matter = has_acl || (mode >> 3 ^ mode) & 0o7 != 0;
        // Only root can give a file away.
        if give(was.stat.uid).await.is_err()
            && let Err(error) = give(is.stat.uid).await
            && does_group_matter
        {
            return Err(io::Error::new(error.kind(), format!("cannot keep its group: {error}")));
        }
    }
    let mut settings = Vec::new();
    if is.xattrs.contains_key(ACL) && !has_acl {
        settings.push(Setting::Xattr(ACL.to_vec(), None));
    }
    // The ACL comes last, because it can take the right to write the others.
    let kept =
        was.xattrs.into_iter().rev().filter(|(name, _)| name == ACL || name.starts_with(b"user."));
    settings.extend(kept.map(|(name, value)| Setting::Xattr(name, Some(value))));
    settings.push(Setting::Mode(mode));
    tree.set(new, settings).await
}
