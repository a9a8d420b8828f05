//! Raises the feature level of a ministry.
//!
//! Ministries follow the cluster one by one. Records that pass between two of them come with the
//! sender's level, and the receiver logs that level first. It may, because the cluster has it.

use ministry_namespace::Command;
use ministry_types::Epoch;
use ministry_types::format::FeatureLevel;
use ministry_wire::minister::Refusal;

use super::Reign;
use crate::member::Member;

impl Reign {
    /// Returns the feature level of the ministry.
    pub fn level(&self) -> Result<FeatureLevel, Refusal> {
        read(&self.member)
    }

    /// Logs the level of another ministry, if it is higher. Cancel safe.
    pub(crate) async fn reach_level(&self, level: FeatureLevel) -> Result<(), Refusal> {
        raise(&self.member, self.epoch, level).await
    }
}

/// Logs the level of the cluster, if it is higher. Also on a disk that is short of space: only a
/// ministry that serves can remove files.
pub async fn follow_cluster(member: &Member, epoch: Epoch) -> Result<(), Refusal> {
    let level = member.context.map.borrow().level;
    raise(member, epoch, level).await
}

fn read(member: &Member) -> Result<FeatureLevel, Refusal> {
    let level = member.machine.namespace().level(member.machine.reader());
    level.map_err(|error| member.unreadable(&error))
}

async fn raise(member: &Member, epoch: Epoch, level: FeatureLevel) -> Result<(), Refusal> {
    if read(member)? < level {
        // Such an entry would stop all members.
        level.check(member.context.max_level).map_err(|_| Refusal::Unknown)?;
        Box::pin(member.command(&Command::SetLevel { epoch, level })).await?;
    }
    Ok(())
}
