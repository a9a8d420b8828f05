//! Tells what a limited client may do at storage.

use ministry_types::capabilities::DataAccess;
use ministry_types::grants::Grant;
use ministry_types::kv::KvRead;
use ministry_types::{ClientId, FsError, InodeId, SessionId};
use ministry_wire::minister::Refusal;

use super::Minister;

impl Minister {
    /// Decides by the logged state. It waits for no client, because a recall or a report can wait for the caller's data.
    pub async fn data_access(
        &self,
        caller: (ClientId, Option<SessionId>),
        grant: &Grant,
        inode: InodeId,
    ) -> Result<Result<DataAccess, FsError>, Refusal> {
        let namespace = self.member.machine.namespace();
        let decide = |state: &dyn KvRead| match namespace.is_remote(state, inode)? {
            true => Ok(None),
            false => namespace.data_access(state, caller, grant, inode).map(Some),
        };
        loop {
            self.linearize().await?;
            match self.read(|state| namespace.unless_frozen(state, decide))? {
                Some(access) => return access.ok_or_else(|| self.member.not_owner(inode)),
                None => self.await_thaw().await?,
            }
        }
    }
}
