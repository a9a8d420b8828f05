//! Logs the writes that clients report. It runs once, at the start of a reign.

use std::time::Duration;

use ministry_namespace::{Command, Retold};
use ministry_types::{InodeId, SessionId};
use ministry_wire::minister::{Refusal, UnloggedWrite};
use tokio::time::{Instant, sleep};

use crate::minister::Minister;
use crate::minister::state::reclaim::Reported;

/// Pause before a failed step of the reclaim is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(40);

pub(super) struct Reclaimer<'a> {
    pub minister: &'a Minister,
}

impl Reclaimer<'_> {
    /// Logs the reported writes of each file when its last claimant is heard or late. Fails only with the reign.
    pub async fn reclaim_all(&self) -> Result<(), Refusal> {
        let (reclaim, begun, mut count) = (&self.minister.reign.reclaim, Instant::now(), 0);
        // A replica that is no longer minister must not keep waiting.
        while let Some(ready) = reclaim
            .collect(|| self.minister.member.group.has_majority() || !self.minister.reign.serves())
            .await
        {
            count += self.replay(ready).await?;
        }
        self.minister.reign.check_serves()?;
        let mut late = reclaim.late_sessions();
        // Expired, but not ended in the log.
        late.extend(self.minister.reign.sessions.ending());
        if !late.is_empty() {
            let reign = &self.minister.reign;
            self.persist(|| reign.disconnect(reign.sessions.clients(&late))).await?;
            // Before any change of what they claim: later ministers must know that it does not include their writes.
            let without =
                Command::BeginWithout { epoch: self.minister.reign.epoch, sessions: late };
            self.persist(|| self.minister.member.command(&without)).await?;
        }
        count += self.replay(reclaim.remaining()).await?;
        reclaim.open();
        let millis = begun.elapsed().as_millis() as u64;
        tracing::info!(ministry = %self.minister.member.ministry, epoch = %self.minister.reign.epoch, count, millis, "reclaim complete");
        Ok(())
    }

    /// Repeats a step while the log is slow.
    async fn persist<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        step: impl Fn() -> F,
    ) -> Result<T, Refusal> {
        loop {
            match step().await {
                Err(Refusal::Busy { .. } | Refusal::Unknown) if self.minister.reign.serves() => {
                    sleep(RETRY_PAUSE).await
                }
                result => return result,
            }
        }
    }

    /// Logs the reported writes of blocked files, and unblocks these. Returns the number of writes.
    async fn replay(&self, files: Reported) -> Result<usize, Refusal> {
        for (inode, writes) in &files {
            for (session, write) in writes {
                self.persist(|| self.replay_one(*session, *inode, write)).await?;
            }
        }
        self.persist(|| self.minister.writes.settle_files(Vec::from_iter(files.keys().copied())))
            .await?;
        self.minister.reign.reclaim.replayed(&files);
        Ok(files.values().map(Vec::len).sum())
    }

    async fn replay_one(
        &self,
        session: SessionId,
        inode: InodeId,
        write: &UnloggedWrite,
    ) -> Result<(), Refusal> {
        if self.minister.reign.leases.journaled_by(inode).is_some() {
            // The write was logged before the object was given away, or it has waited for the recall. Then
            // nobody has seen it, and its client repeats it.
            if write.stamp.is_none() {
                return Ok(());
            }
            if self.minister.reports.retold(session, write)? == Some(Retold::Due) {
                // Its client was out of contact for a whole reign.
                self.minister.reign.leases.recall_journaled(inode);
            }
        }
        match self.minister.reports.write_again(session, None, write.clone()).await {
            // The client of an unanswered write may have given it up since its report.
            Ok(true) | Err(Refusal::StaleRequest | Refusal::UnknownSession) => {}
            Ok(false) => {
                tracing::warn!(ministry = %self.minister.member.ministry, %session, %inode,
                    "an unlogged write is lost: its file has changed without it");
                metrics::counter!("ministry_minister_writes_lost_total").increment(1);
            }
            Err(refusal) => return Err(refusal),
        }
        Ok(())
    }
}
