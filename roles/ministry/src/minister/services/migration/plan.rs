//! Decides which inodes migrate next.
//!
//! A *pass* is a walk and the batches of what it has found, in ascending order. A new inode gets a
//! number of its directory's owner, so a growing tree would outrun the passes. Every second batch
//! therefore takes the directories that are being changed. Their files follow at once, because
//! removing one takes a transaction until then.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ministry_types::InodeId;
use ministry_types::limits::BATCH_INODES_MAX;
use ministry_types::migration::{Migration, MigrationKind, Remainder};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep};

use super::Migrations;
use super::batch_size::BATCH_INODES_MIN;
use super::walk::Walk;

/// Passes that a migration makes before it leaves inodes behind.
const PASSES_MIN: u32 = 3;
/// Further passes follow for so long. A client needs two seconds to return the right to write to an idle file.
const PATIENCE: Duration = Duration::from_secs(3);
/// Pause before each of these.
const PASS_PAUSE: Duration = Duration::from_millis(250);
/// Number of directories that are remembered as parts of the subtrees.
const INSIDE_MAX: usize = 1 << 19;
/// Number of inodes that a [`Remainder`] names.
const EXAMPLES_MAX: usize = 8;

/// What a migration does next.
pub(super) enum Next {
    /// A batch of these inodes, which are sorted. Some may be gone or in use.
    Batch(Vec<InodeId>),
    End(Remainder),
}

/// Where the inodes of a batch come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Active,
    Urgent,
    Pass,
}

/// The order of a migration.
pub(super) struct Plan {
    migration: Migration,
    walk: Option<Walk>,
    passes: u32,
    /// When the migration gives up on files in use.
    deadline: Option<Instant>,
    /// The rest of this pass.
    queue: VecDeque<InodeId>,
    /// The last active directories, and then their files.
    active: Vec<InodeId>,
    urgent: VecDeque<InodeId>,
    /// Directories of the subtrees.
    inside: BTreeSet<InodeId>,
    last: Origin,
}

impl Plan {
    pub fn new(migration: &Migration) -> Plan {
        Plan {
            migration: migration.clone(),
            walk: None,
            passes: 0,
            deadline: None,
            queue: VecDeque::new(),
            active: Vec::new(),
            urgent: VecDeque::new(),
            inside: migration.roots.iter().copied().collect(),
            last: Origin::Pass,
        }
    }

    /// Returns about how many inodes have not moved yet.
    pub fn left(&self) -> u64 {
        let walked = self.walk.as_ref().map_or(0, |walk| walk.found.len());
        (self.urgent.len() + self.queue.len() + walked) as u64
    }

    /// Drops the inodes of the last [`Next::Batch`] up to this one: they have moved, or cannot now.
    pub fn advance(&mut self, last: InodeId) {
        let queue = match self.last {
            Origin::Active => return,
            Origin::Urgent => &mut self.urgent,
            Origin::Pass => &mut self.queue,
        };
        queue.drain(..queue.partition_point(|inode| *inode <= last));
    }

    /// Can be repeated after an error.
    pub async fn next(&mut self, migrations: &Migrations) -> Result<Next, Refusal> {
        let first = |of: &VecDeque<InodeId>| {
            Next::Batch(of.iter().copied().take(BATCH_INODES_MAX).collect())
        };
        loop {
            migrations.check_running(&self.migration)?;
            if self.last == Origin::Active {
                self.follow_active(migrations).await?;
            } else {
                self.active = self.active_directories(migrations).await?;
                if !self.active.is_empty() {
                    self.last = Origin::Active;
                    return Ok(Next::Batch(self.active.clone()));
                }
            }
            if !self.urgent.is_empty() {
                self.fill_up(migrations).await?;
                self.last = Origin::Urgent;
                return Ok(first(&self.urgent));
            }
            self.last = Origin::Pass;
            if !self.queue.is_empty() {
                return Ok(first(&self.queue));
            }
            if let Some(remainder) = self.walk_on(migrations).await? {
                return Ok(Next::End(remainder));
            }
        }
    }

    /// Adds inodes of the pass to a few urgent ones. Each batch costs several commits, and under load there are always
    /// active directories, so the pass would otherwise never advance.
    async fn fill_up(&mut self, migrations: &Migrations) -> Result<(), Refusal> {
        if self.passes == 0 && self.queue.is_empty() {
            self.walk_on(migrations).await?;
        }
        let count = BATCH_INODES_MIN.saturating_sub(self.urgent.len()).min(self.queue.len());
        if count > 0 {
            let all: BTreeSet<InodeId> =
                self.urgent.drain(..).chain(self.queue.drain(..count)).collect();
            self.urgent.extend(all);
        }
        Ok(())
    }

    /// Returns the changed directories of the subtrees, with their ancestors in them.
    async fn active_directories(
        &mut self,
        migrations: &Migrations,
    ) -> Result<Vec<InodeId>, Refusal> {
        let changed = migrations.state.active.take();
        let paths = migrations.reign.scan(move |namespace, state| {
            // The parents in a half imported batch can form a loop.
            let path =
                |of: &InodeId| namespace.unless_frozen(state, |at| namespace.ancestors(at, *of));
            changed.iter().map(path).collect::<Result<Vec<_>, _>>()
        });
        let paths = paths.await?;
        let (is_merge, mut found) = (self.migration.kind == MigrationKind::Merge, BTreeSet::new());
        for path in paths.into_iter().flatten() {
            let top = path.iter().rposition(|of| is_merge || self.inside.contains(of));
            found.extend(&path[..top.map_or(0, |top| top + 1)]);
        }
        // The siblings of a busy root are about as busy.
        if !found.is_empty() {
            found.extend(&self.migration.roots);
        }
        let map = Arc::clone(&migrations.member.context.map.borrow());
        found.retain(|of| map.ownership.owner(*of) == Some(self.migration.source));
        self.note_inside(found.iter().copied());
        Ok(found.into_iter().collect())
    }

    fn note_inside(&mut self, directories: impl IntoIterator<Item = InodeId>) {
        self.inside
            .extend(directories.into_iter().take(INSIDE_MAX.saturating_sub(self.inside.len())));
    }

    /// Queues the files of the active directories that have moved.
    async fn follow_active(&mut self, migrations: &Migrations) -> Result<(), Refusal> {
        let (map, target) =
            (Arc::clone(&migrations.member.context.map.borrow()), Some(self.migration.target));
        self.active.retain(|of| map.ownership.owner(*of) == target);
        if self.active.is_empty() {
            return Ok(());
        }
        let mut walk = Walk::new(&self.active);
        walk.descends = false;
        walk.found.extend(&self.urgent);
        while !walk.has_ended() {
            walk.step(migrations).await?;
        }
        let urgent = walk.take_found();
        // Else the progress would count them until the pass reaches them. For a few, that is not worth a look at all.
        if urgent.len() > self.urgent.len() + BATCH_INODES_MAX.min(self.queue.len() / 16) {
            self.queue.retain(|inode| urgent.binary_search(inode).is_err());
        }
        self.urgent = urgent.into();
        Ok(())
    }

    /// Makes a step of the next walk. Returns what stays, if no pass follows.
    async fn walk_on(&mut self, migrations: &Migrations) -> Result<Option<Remainder>, Refusal> {
        if self.walk.is_none() && self.passes >= PASSES_MIN {
            self.deadline.get_or_insert_with(|| Instant::now() + PATIENCE);
            sleep(PASS_PAUSE).await;
        }
        let walk = self.walk.get_or_insert_with(|| Walk::new(&self.migration.roots));
        let entered = walk.step(migrations).await?;
        self.note_inside(entered);
        let Some(mut walk) = self.walk.take_if(|walk| walk.has_ended()) else { return Ok(None) };
        let found = walk.take_found();
        let is_late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if found.is_empty() || is_late {
            return Ok(Some(Remainder {
                in_use: found.len() as u64,
                examples: found.into_iter().take(EXAMPLES_MAX).collect(),
                ..Remainder::default()
            }));
        }
        self.passes += u32::from(walk.is_complete());
        self.queue = found.into();
        Ok(None)
    }
}
