//! Changes the members of the ministry's Raft group: voters at the president's call, and learners
//! as the map lists them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ministry_raft::RaftError;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{NodeId, mutant};
use tokio::time::sleep;

use super::Replica;

/// Pause after a failed change of the learners.
const TRY_AGAIN: Duration = Duration::from_millis(200);

impl Replica {
    /// Replaces a member. Returns when the new members are in effect. Can be repeated.
    pub async fn change_members(
        &self,
        joining: NodeId,
        members: BTreeSet<NodeId>,
        timeout: Duration,
    ) -> Result<(), RaftError> {
        let _only_one = self.membership.lock().await;
        let group = &self.member.group;
        // The map here may not show the replacement yet.
        self.set_learners(Some(joining), timeout).await?;
        if !group.status().voters.contains(&joining) {
            group.add_learner(joining, true, timeout).await?;
        }
        group.change_members(members, false, timeout).await
    }

    /// Keeps the learners equal to the added clerks while this node is minister, until it is dropped.
    pub async fn follow_learners(self: Arc<Self>) {
        let mut routing = self.member.context.map.clone();
        loop {
            let began = self.began.notified();
            routing.mark_unchanged();
            if self.serves().is_some() && !mutant!("added-clerk-gets-no-log") {
                let only_one = self.membership.lock().await;
                let result = self.set_learners(None, ATTEMPT_TIMEOUT).await;
                drop(only_one);
                if let Err(error) = result {
                    tracing::debug!(ministry = %self.id(), %error, "the learners are not set yet");
                    sleep(TRY_AGAIN).await;
                    continue;
                }
            }
            tokio::select! {
                biased;
                () = began => {}
                changed = routing.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Removes dismissed clerks and replacements that were given up, and adds new clerks.
    async fn set_learners(&self, keep: Option<NodeId>, timeout: Duration) -> Result<(), RaftError> {
        let (group, routing) = (&self.member.group, self.member.context.map.borrow().clone());
        let Some(entry) = routing.ministries.get(&self.id()) else { return Ok(()) };
        let added = routing.learners.get(&self.id()).cloned().unwrap_or_default();
        let status = group.status();
        let mut dismissed = &status.learners - &added;
        dismissed.retain(|node| ![keep, entry.joining].contains(&Some(*node)));
        if !dismissed.is_empty() {
            group.remove_learners(dismissed, timeout).await?;
        }
        for node in &(&added - &status.learners) - &status.voters {
            group.add_learner(node, false, timeout).await?;
        }
        Ok(())
    }

    /// Returns whether the group certainly does not rely on a node's log. Only a leader knows that.
    pub async fn is_dismissed(&self, node: NodeId) -> bool {
        let leads = self.member.group.linearize(ATTEMPT_TIMEOUT).await.is_ok();
        let status = self.member.group.status();
        let is_member = status.voters.contains(&node) || status.learners.contains(&node);
        leads && !status.changing && !is_member
    }

    /// Ends this node's reign, because the replica is closed. Requests may still refer to it.
    pub fn resign(&self) {
        if let Some(minister) = self.last_minister.load_full() {
            minister.resign();
        }
    }
}
