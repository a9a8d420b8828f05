//! Tells what a limited client may do at storage.

use ministry_types::capabilities::DataAccess;
use ministry_types::grants::Grant;
use ministry_types::kv::KvRead;
use ministry_types::{ClientId, FsError, InodeId, SessionId};
use ministry_wire::minister::Refusal;

use super::Minister;
use crate::minister::reign::reads::Served;

impl Minister {
    /// Decides by the logged state. It waits for no client, because a recall or a report can wait for the caller's data.
    pub async fn data_access(
        &self,
        caller: (ClientId, Option<SessionId>),
        grant: &Grant,
        inode: InodeId,
    ) -> Result<Result<DataAccess, FsError>, Refusal> {
        let namespace = self.member.machine.namespace();
        let map = self.reign.map_with_snapshots()?;
        let has_snapshots = map.snapshots.overlapping(&map.volumes, grant.volume).next().is_some();
        let decide = |state: &dyn KvRead| {
            let after = has_snapshots.then_some(namespace.snapshot_header(state)?.settled());
            namespace.data_access(state, caller, grant, inode, after)
        };
        loop {
            self.reign.linearize().await?;
            match self.reign.read_served(inode, decide)? {
                Served::Here(access) => return Ok(access),
                Served::Elsewhere => return Err(self.member.not_owner(inode)),
                Served::Frozen => self.reign.await_thaw().await?,
            }
        }
    }
}
