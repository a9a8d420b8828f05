//! Release 0.2.0 has recorded the mask of a local ACL as the rights of the group. Its [plain mode](crate::acl) must not look
//! like a `chmod`, which would change the file for the whole team.

use std::path::{Path, PathBuf};

use super::Run;
use crate::acl::{ACCESS, Acl, group_of, with_group};
use crate::entry::top;
use crate::error::{Locate, Result};
use crate::index::Record;
use crate::stash::names::PLAIN_MODES;
use crate::state_files;

impl Run<'_> {
    /// Gives the base plain modes, unless it has them.
    pub(super) async fn convert_old_modes(&mut self) -> Result<()> {
        let local = &*self.stash.unwatched;
        if local.stat(PLAIN_MODES.as_ref()).await?.is_some() {
            return Ok(());
        }
        let mut paths = vec![PathBuf::from(top())];
        while let Some(path) = paths.pop() {
            paths.extend(self.sides.base.children(&path)?.iter().map(Path::to_owned));
            if let Some(record) = self.with_plain_mode(&path).await? {
                self.sides.base.set(&path, Some(record))?;
            }
        }
        if self.preview.is_some() {
            return Ok(());
        }
        self.sides.save().await?;
        let marked = state_files::replace(local, PLAIN_MODES, Vec::new()).await;
        marked.at(local.name(), PLAIN_MODES.as_ref())
    }

    /// Returns the new record of a path, if its old one has the present mask.
    async fn with_plain_mode(&self, path: &Path) -> Result<Option<Record>> {
        let Some(mut record) = self.sides.base.get(path)? else { return Ok(None) };
        let Ok(mut entry) = self.stash.unwatched.describe(path).await else { return Ok(None) };
        let Some(acl) = entry.xattrs.remove(ACCESS).map(Acl) else { return Ok(None) };
        let has_mask = group_of(record.copy.mode) == group_of(acl.mode());
        record.copy.mode = with_group(record.copy.mode, group_of(acl.plain(acl.mode())));
        Ok(has_mask.then_some(record))
    }
}
