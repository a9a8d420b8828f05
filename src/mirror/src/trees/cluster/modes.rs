//! The [plain modes](crate::acl) of a cluster, for copies that have no ACLs.

use ministry_client::{Attributes, FileKind, FsError, InodeId, SetAttributes, XattrMode};

use super::{Top, stat_of};
use crate::acl::{ACCESS, Acl, DEFAULT, GROUP, MASK, OTHER, for_other_group, group_of, with_group};
use crate::entry::Stat;

impl Top {
    async fn acl(&self, inode: InodeId, name: &[u8]) -> Result<Option<Acl>, FsError> {
        match Box::pin(self.client.getxattr(&self.caller, inode, name)).await {
            Err(FsError::NoAttribute | FsError::Stale) => Ok(None),
            value => Ok(Some(Acl(value?.into()))),
        }
    }

    pub(super) async fn stat(&self, of: &Attributes) -> Result<Stat, FsError> {
        let mut stat = stat_of(of);
        if self.has_plain_modes
            && group_of(stat.mode) != 0
            && of.kind != FileKind::Symlink
            && let Some(acl) = self.acl(of.inode, ACCESS).await?
        {
            stat.mode = acl.plain(stat.mode);
        }
        Ok(stat)
    }

    /// Prepares an object for a plain mode, and returns the mode to set.
    pub(super) async fn prepare_mode(&self, inode: InodeId, plain: u32) -> Result<u32, FsError> {
        let Some(mut acl) = self.acl(inode, ACCESS).await? else { return Ok(plain) };
        let (mode, has_changed) = acl.prepare(plain);
        if has_changed {
            self.client
                .setxattr(&self.caller, inode, ACCESS, acl.0.into(), XattrMode::Either)
                .await?;
        }
        Ok(mode)
    }

    /// Gives a new object the attributes of a model, and returns the mode to set. If the model is gone or closed to the
    /// caller, the rights of its group still pass to no other group.
    pub(super) async fn mode_like(
        &self,
        model: Stat,
        directory: InodeId,
        inode: InodeId,
        plain: u32,
    ) -> Result<u32, FsError> {
        let Top { client, caller, .. } = self;
        match client.inherit_attributes(caller, InodeId(model.id.inode), inode).await {
            Ok(()) => return self.prepare_mode(inode, plain).await,
            Err(
                FsError::Stale
                | FsError::NotFound
                | FsError::PermissionDenied
                | FsError::NotPermitted,
            ) => {}
            Err(error) => return Err(error),
        }
        let group = SetAttributes { gid: Some(model.gid), ..Default::default() };
        let plain = match client.setattr(caller, inode, group).await {
            Err(FsError::NotPermitted) => for_other_group(plain),
            changed => changed.map(|_| plain)?,
        };
        self.first_mode(directory, plain).await
    }

    /// Returns the mode for a new object. A default ACL takes the place of the umask, unless the object is private.
    pub(super) async fn first_mode(&self, directory: InodeId, plain: u32) -> Result<u32, FsError> {
        let Some(acl) = self.acl(directory, DEFAULT).await? else { return Ok(plain) };
        let mask =
            acl.rights(MASK).or(acl.rights(GROUP)).filter(|_| group_of(plain) != 0).unwrap_or(0);
        Ok(with_group(plain, mask & plain >> 6) & (!0o7 | acl.rights(OTHER).unwrap_or(0)))
    }
}
