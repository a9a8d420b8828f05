//! Takes a batch away from the clients: recalls it while requests are served, then blocks and freezes it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_namespace::{Command, MigrationStep, Selection, SelectionLimits};
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::SESSION_TIMEOUT;
use ministry_types::migration::{BatchNumber, Migration};
use ministry_types::{InodeId, SessionId, mutant};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep, timeout};

use super::Migrations;
use super::gate::Withheld;
use super::waiting::Waiting;
use crate::minister::coherence::{Admission, Drain};
use crate::minister::reign::Reign;
use crate::minister::state::leases::busy;
use crate::minister::state::migration::Gate;

/// How long requests are blocked while earlier ones end, in milliseconds, for each attempt.
const BLOCK_TIMES: [u64; 5] = [100, 200, 400, 800, 1600];
/// Longest pause between two looks at a condition.
const POLL_MAX: Duration = Duration::from_millis(50);
/// Leases on locks that one batch takes back.
const LOCK_RECALLS_MAX: usize = 256;

/// An attempt to freeze a batch.
pub(super) struct Freezer<'a> {
    pub migrations: &'a Arc<Migrations>,
    pub migration: &'a Migration,
    pub batch: BatchNumber,
    pub inodes_max: usize,
    pub waiting: &'a Waiting<'a>,
}

/// A batch that is frozen.
pub(super) struct Frozen {
    pub selection: Selection,
    /// When its requests began to wait.
    pub since: Instant,
}

impl Freezer<'_> {
    /// Selects the first of the wanted inodes that can move now.
    pub async fn choose(&self, wanted: &Arc<[InodeId]>) -> Result<Selection, Refusal> {
        let migrations = self.migrations;
        // Before leases are withheld, because a dead mount takes seconds.
        self.await_sessions().await?;
        let first = self.select(wanted, None, Admission::is_in_use).await?;
        // A lease on locks can outlast them. The next pass finds these files free.
        let locked = first.locked.iter().take(LOCK_RECALLS_MAX);
        join_all(locked.map(|inode| migrations.recalls.recall_locks(SessionId::default(), *inode)))
            .await;
        Ok(first)
    }

    /// Freezes what was chosen. `None`: none of it can move.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: requests must stay blocked until the outcome is known.
    pub async fn freeze(
        &self,
        wanted: &Arc<[InodeId]>,
        chosen: Selection,
    ) -> Result<Option<Frozen>, Refusal> {
        if chosen.inodes.is_empty() {
            return Ok(None);
        }
        let (migrations, mut numbers) = (self.migrations, chosen.numbers);
        let withheld = Withheld::new(migrations, numbers.clone());
        self.release_reservations(&numbers).await?;
        for limit in BLOCK_TIMES.map(Duration::from_millis) {
            // Journals have added inodes, and their clients have asked for rights to write.
            let recalled = self.select(wanted, Some(&numbers), Admission::is_in_use).await?;
            Drain::of_inodes(&self.migrations.recalls, &recalled.inodes).recall().await?;
            self.fence_and_settle(&recalled.inodes).await?;
            self.await_sessions().await?;
            migrations.reached("recalled", self.batch);
            numbers = recalled.numbers;
            withheld.set(Gate { numbers: numbers.clone(), is_blocked: true });
            let since = Instant::now();
            if let Ok(selection) = self.quiesce(wanted, &numbers, limit).await {
                migrations.reached("blocked", self.batch);
                if selection.inodes.is_empty() {
                    return Ok(None);
                }
                if self.log_freeze(&selection.numbers).await? {
                    migrations.reign.append_turns.forget(&selection.inodes);
                    return Ok(Some(Frozen { selection, since }));
                }
            }
            withheld.set(Gate { numbers: numbers.clone(), is_blocked: false });
            self.waiting.note(|| "requests on its next inodes to end".to_owned());
            sleep(since.elapsed()).await;
        }
        Err(busy())
    }

    /// Freezes numbers of a ministry that has no inodes. Not cancel safe.
    pub async fn freeze_unused(&self, numbers: InodeSet) -> Result<Frozen, Refusal> {
        self.release_reservations(&numbers).await?;
        let (since, is_frozen) = (Instant::now(), self.log_freeze(&numbers).await?);
        let selection = Selection { numbers, ..Selection::default() };
        is_frozen.then_some(Frozen { selection, since }).ok_or_else(busy)
    }

    /// Freezes those of these intervals that still have no inodes. Not cancel safe.
    ///
    /// A directory elsewhere can give a number to a new inode until the freeze, as in the gaps of any batch.
    pub async fn freeze_vacant(&self, numbers: InodeSet) -> Result<Option<Frozen>, Refusal> {
        self.await_sessions().await?;
        self.release_reservations(&numbers).await?;
        let withheld = Withheld::new(self.migrations, numbers.clone());
        withheld.set(Gate { numbers: numbers.clone(), is_blocked: true });
        let vacant = self
            .migrations
            .reign
            .scan(move |namespace, state| namespace.vacant(state, numbers.intervals()));
        match InodeSet::from(vacant.await?) {
            numbers if numbers.is_empty() => Ok(None),
            _ if !self.has_all_sessions() => Err(busy()),
            numbers => self.freeze_unused(numbers).await.map(Some),
        }
    }

    async fn select(
        &self,
        wanted: &Arc<[InodeId]>,
        within: Option<&InodeSet>,
        stays: fn(&Admission, InodeId) -> bool,
    ) -> Result<Selection, Refusal> {
        let (admission, wanted) = (Arc::clone(&self.migrations.admission), Arc::clone(wanted));
        let (inodes, within) = (self.inodes_max, within.cloned());
        let selected = self.migrations.reign.scan(move |namespace, state| {
            let is_in_use = &|inode| stays(&admission, inode);
            let limits = SelectionLimits { inodes, entries: u64::MAX, is_in_use };
            match &within {
                Some(numbers) => namespace.select_within(state, &wanted, numbers, limits),
                None => namespace.select(state, &wanted, limits),
            }
        });
        selected.await
    }

    /// Returns whether every client has a session at the target, which keeps its open files there.
    /// The files of a session that is ending are not fenced yet.
    fn has_all_sessions(&self) -> bool {
        let Reign { sessions, notices, .. } = &*self.migrations.reign;
        let has_joined = |session| {
            notices.has_confirmed(session, self.migration, InodeId(0))
                || mutant!("freeze-without-sessions-at-the-target")
        };
        let absent: Vec<_> = sessions.living().into_iter().filter(|it| !has_joined(*it)).collect();
        if !sessions.ending().is_empty() {
            self.waiting.note(|| {
                "the storage nodes to fence the files of a client that has gone".to_owned()
            });
            return false;
        }
        self.waiting.for_clients(&absent, "reach the minister of the target")
    }

    async fn await_sessions(&self) -> Result<(), Refusal> {
        if !self.has_all_sessions() {
            self.migrations.reign.leases.wake_all();
        }
        let joined = self.until(2 * SESSION_TIMEOUT, || self.has_all_sessions()).await;
        if joined.is_err() && self.migrations.check_running(self.migration).is_ok() {
            let Migration { source, target, .. } = self.migration;
            tracing::warn!(%source, %target, "a migration waits for a mount that does not reach its target");
        }
        joined
    }

    /// The minister has no record of the new files that a client has for itself. They have reserved numbers.
    async fn release_reservations(&self, numbers: &InodeSet) -> Result<(), Refusal> {
        let (migrations, namespace) = (self.migrations, self.migrations.member.machine.namespace());
        let reserved = migrations.reign.read(|state| namespace.reservations(state, numbers))?;
        if reserved.is_empty() {
            return Ok(());
        }
        let notices = &migrations.reign.notices;
        reserved.iter().for_each(|(session, end)| notices.demand(*session, *end));
        migrations.reign.leases.wake_all();
        let has_ended = |session| migrations.reign.sessions.clients(&[session]).is_empty();
        let is_released = |(session, end): (&SessionId, &InodeId)| {
            notices.has_confirmed(*session, self.migration, *end) || has_ended(*session)
        };
        let holders =
            || Vec::from_iter(reserved.iter().filter(|it| !is_released(*it)).map(|(of, _)| *of));
        self.until(2 * SESSION_TIMEOUT, || {
            self.waiting.for_clients(&holders(), "send its changes")
        })
        .await?;
        let step = MigrationStep::ReleaseNumbers(reserved.into_iter().collect());
        migrations.log_migration(step).await.map(drop)
    }

    /// The target would not know of an append that has ended without its report.
    async fn fence_and_settle(&self, inodes: &[InodeId]) -> Result<(), Refusal> {
        let turns = &self.migrations.reign.append_turns;
        for &inode in inodes {
            // A file that cannot be fenced stays.
            if let Some(turn) = turns.unfenced(inode).filter(|_| !turns.is_active(inode))
                && self.migrations.recalls.fence(inode).await.is_ok()
            {
                turns.fenced(inode, turn);
            }
        }
        self.settle(inodes).await
    }

    async fn settle(&self, inodes: &[InodeId]) -> Result<(), Refusal> {
        if mutant!("freeze-without-a-settle") {
            return Ok(());
        }
        Drain::of_inodes(&self.migrations.recalls, inodes).settle_with_accesses().await
    }

    /// Waits for the requests that have passed the gate. Returns the inodes that are at rest.
    async fn quiesce(
        &self,
        wanted: &Arc<[InodeId]>,
        numbers: &InodeSet,
        limit: Duration,
    ) -> Result<Selection, Refusal> {
        let Reign { leases, member, .. } = &*self.migrations.reign;
        self.until(limit, || !leases.is_changing(numbers)).await?;
        // What is still locked then stays.
        let is_unlocked = || !member.machine.transactions.borrow().locks_any(numbers);
        let _in_time = self.until(limit / 2, is_unlocked).await;
        let stays = |of: &Admission, inode| {
            of.is_in_use(inode)
                || of.reign.is_locked(inode)
                || of.reign.append_turns.unfenced(inode).is_some()
        };
        let selection = self.select(wanted, Some(numbers), stays).await?;
        // One of those requests may have given an inode to its client.
        timeout(limit, Drain::of_inodes(&self.migrations.recalls, &selection.inodes).recall())
            .await
            .map_err(|_| busy())??;
        self.settle(&selection.inodes).await?;
        self.has_all_sessions().then_some(selection).ok_or_else(busy)
    }

    /// Returns whether the batch is frozen, once that is certain.
    async fn log_freeze(&self, numbers: &InodeSet) -> Result<bool, Refusal> {
        let migrations = self.migrations;
        if migrations.reign.with_migration(|present| present.batch) != Some(self.batch) {
            return Err(busy());
        }
        let logged =
            migrations.log_migration(MigrationStep::Freeze(self.batch, numbers.clone())).await;
        if logged == Err(Refusal::Unknown) {
            while migrations
                .member
                .command(&Command::barrier(migrations.reign.epoch))
                .await
                .is_err()
            {
                if !migrations.reign.serves() {
                    // It could lead again before that entry is applied.
                    migrations.reign.resign();
                    break;
                }
                sleep(POLL_MAX).await;
            }
        }
        logged
    }

    /// Polls, so that the requests of clients need not signal anything.
    async fn until(&self, limit: Duration, condition: impl Fn() -> bool) -> Result<(), Refusal> {
        let began = Instant::now();
        while !condition() {
            self.migrations.check_running(self.migration)?;
            if began.elapsed() >= limit {
                return Err(busy());
            }
            sleep((began.elapsed() / 4).clamp(Duration::from_millis(1), POLL_MAX)).await;
        }
        Ok(())
    }
}
