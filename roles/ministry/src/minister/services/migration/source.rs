//! Prepares one batch after the other, as the president asks for them.

use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{MigrationStep, SelectionLimits};
use ministry_types::InodeId;
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::{BATCH_INTERVALS_MAX, OWNERSHIP_INTERVALS_MAX};
use ministry_types::migration::{Migration, MigrationKind, Remainder, Survey};
use ministry_wire::migration::{
    BATCH_WAIT, BatchRequest, BatchStatus, SURVEY_TIME_MAX, SurveyRequest,
};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep, timeout};

use super::batch_size::BatchSize;
use super::entry_copy::EntryCopy;
use super::freeze::{Freezer, Frozen};
use super::plan::{Next, Plan};
use super::transfer::export;
use super::waiting::Waiting;
use super::walk::Walk;
use super::{Migrations, vacancies};
use crate::minister::reign::ranges::take_ranges;
use crate::minister::state::leases::busy;
use crate::runner::{Backoff, Failure, Job, Step, until};

/// Pause after a step that could not be made.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest rest between two batches of an overloaded node.
const REST_MAX: Duration = Duration::from_secs(1);

impl Migrations {
    /// Answers the president's request for a batch. Cancel safe.
    pub(crate) async fn migrate(&self, request: BatchRequest) -> BatchStatus {
        let state = &self.state;
        state.request.send_modify(|last| {
            *last = last.filter(|last| last.batch > request.batch).or(Some(request));
        });
        let mut status = state.status.subscribe();
        let known =
            status.wait_for(|of| of.as_ref().is_some_and(|(batch, _)| *batch == request.batch));
        let known = timeout(BATCH_WAIT, known).await.ok().and_then(|known| known.ok()?.clone());
        known.map_or(BatchStatus::Pending, |(_, status)| status)
    }

    /// Counts what a migration would move. Cancel safe.
    pub(crate) async fn survey(&self, request: SurveyRequest) -> Result<Survey, Refusal> {
        let mut walk = Walk::new(&request.roots);
        let began = Instant::now();
        while !walk.has_ended() && began.elapsed() < SURVEY_TIME_MAX / 2 {
            walk.step(self).await?;
        }
        let (wanted, mut numbers) = (Arc::new(walk.take_found()), InodeSet::default());
        let mut done = 0;
        while done < wanted.len() && began.elapsed() < SURVEY_TIME_MAX {
            let all = Arc::clone(&wanted);
            let batch = self.reign.scan(move |namespace, state| {
                let limits = SelectionLimits {
                    inodes: usize::MAX,
                    entries: u64::MAX,
                    is_in_use: &|_| false,
                };
                namespace.select(state, &all[done..], limits)
            });
            let batch = batch.await?;
            done = wanted
                .partition_point(|inode| batch.inodes.last().is_none_or(|last| inode <= last));
            numbers = numbers.union(&batch.numbers);
        }
        Ok(Survey {
            inodes: wanted.len() as u64,
            intervals: numbers.intervals().len() as u64,
            large_directories: 0,
            is_partial: !walk.is_complete() || done < wanted.len(),
        })
    }
}

/// Runs the migrations of which this ministry is the source.
pub struct Migrator<'a> {
    migrations: &'a Arc<Migrations>,
    source: Option<Source<'a>>,
}

impl<'a> Migrator<'a> {
    pub fn new(migrations: &'a Arc<Migrations>) -> Self {
        Migrator { migrations, source: None }
    }
}

impl Job for Migrator<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(RETRY_PAUSE));

    async fn step(&mut self) -> Result<Step, Failure> {
        self.source.take_if(|source| self.migrations.check_running(&source.migration).is_err());
        self.source = self.source.take().or_else(|| Source::begin(self.migrations));
        let Some(source) = &mut self.source else { return Ok(Step::Done) };
        let Some(request) = source.await_request().await else {
            return Ok(Step::Again(Duration::ZERO));
        };
        match source.serve(request).await {
            Ok(()) => Ok(Step::Done),
            // It can wait for mounts and purges for a long time. The president shows its progress.
            Err(Refusal::Busy { .. }) => {
                tracing::debug!(ministry = %self.migrations.member.ministry, "the next batch is not ready");
                Ok(Step::Again(RETRY_PAUSE))
            }
            Err(refusal) => Err(refusal.into()),
        }
    }

    async fn rest(&mut self) {
        let member = &self.migrations.member;
        if self.source.is_none() {
            until(member.context.map.clone(), |map| map.migrations.contains_key(&member.ministry))
                .await;
        }
    }
}

/// One migration under one minister.
struct Source<'a> {
    migrations: &'a Arc<Migrations>,
    migration: Arc<Migration>,
    plan: Plan,
    size: BatchSize,
    /// Size of the ownership map at which a split or move stops.
    intervals_max: usize,
    /// Where a move of vacant intervals goes on.
    vacant_from: Option<InodeId>,
    /// The large directory that is the next batch.
    copy: Option<EntryCopy>,
    waiting: Arc<Waiting<'a>>,
}

impl Drop for Source<'_> {
    fn drop(&mut self) {
        self.migrations.state.active.stop();
    }
}

impl<'a> Source<'a> {
    fn begin(migrations: &'a Arc<Migrations>) -> Option<Self> {
        let migration = Arc::new(migrations.reign.with_migration(Migration::clone)?);
        let used = migrations.member.context.map.borrow().ownership.intervals().len();
        let (plan, intervals_max) = (Plan::new(&migration), used.midpoint(OWNERSHIP_INTERVALS_MAX));
        migrations.state.active.take();
        let (vacant_from, waiting) = (Some(InodeId(0)), Arc::new(Waiting::new(migrations)));
        Some(Source {
            migrations,
            migration,
            plan,
            size: BatchSize::new(),
            intervals_max,
            vacant_from,
            copy: None,
            waiting,
        })
    }

    /// Returns the request for the open batch, unless it is answered. Else waits for news.
    async fn await_request(&self) -> Option<BatchRequest> {
        let state = &self.migrations.state;
        let (mut requests, mut map) =
            (state.request.subscribe(), self.migrations.member.context.map.clone());
        map.mark_unchanged();
        let open = self.migrations.reign.with_migration(|present| present.batch);
        self.migrations.check_running(&self.migration).ok()?;
        let answered = state.status.borrow().as_ref().map(|(batch, _)| *batch);
        let request = requests.borrow().filter(|of| Some(of.batch) == open && open != answered);
        if request.is_none() {
            tokio::select! {
                biased;
                _ = requests.changed() => {}
                _ = map.changed() => {}
                () = sleep(BATCH_WAIT) => {}
            }
        }
        request
    }

    fn answer(&self, request: BatchRequest, status: BatchStatus) {
        self.migrations.state.status.send_replace(Some((request.batch, status)));
    }

    /// Makes one attempt at a batch.
    async fn serve(&mut self, request: BatchRequest) -> Result<(), Refusal> {
        let (migrations, migration, batch) =
            (self.migrations, &Arc::clone(&self.migration), request.batch);
        if migrations.reign.read(|state| migrations.member.machine.namespace().last_batch(state))?
            >= batch
        {
            // Nobody knows how far its import has come.
            self.answer(request, BatchStatus::Failed);
            return Ok(());
        }
        let waiting = &Arc::clone(&self.waiting);
        let awaits = |what: &'static str| move |_: &Refusal| waiting.note(|| what.to_owned());
        migrations
            .reign
            .opened()
            .await
            .inspect_err(awaits("the clients of the source to reach its new minister"))?;
        migrations
            .reign
            .await_thaw()
            .await
            .inspect_err(awaits("the decision about the last batch"))?;
        // So that little is left for the pause of the batch.
        migrations
            .feed
            .drain_outbox()
            .await
            .inspect_err(awaits("other ministries to take the events of watches"))?;
        let limit = migration.options.batch_inodes.map_or(usize::MAX, |limit| limit as usize);
        let freezer = Freezer {
            migrations,
            migration,
            batch,
            inodes_max: self.size.inodes.min(limit),
            waiting,
        };
        let is_merge = migration.kind == MigrationKind::Merge;
        if !is_merge && migration.roots.is_empty() {
            return self.tidy(request, &freezer).await;
        }
        self.copy.take_if(|copy| copy.batch != batch);
        if let Some(directory) = self.copy.as_ref().map(EntryCopy::directory) {
            return self.copy_ahead(request, &freezer, directory).await;
        }
        // A merge is of no use unless everything moves.
        if is_merge
            && !waiting.for_return(
                &migrations
                    .reign
                    .read(|state| migrations.member.machine.namespace().pinning_clients(state))?,
            )
        {
            return Err(busy());
        }
        match self
            .plan
            .next(migrations)
            .await
            .inspect_err(awaits("another ministry to list its directories"))?
        {
            Next::Batch(_) if !is_merge && self.is_map_full() => {
                let remainder = Remainder { is_map_full: true, ..Remainder::default() };
                self.answer(request, BatchStatus::Ended(remainder));
            }
            Next::Batch(wanted) => self.hand_over(request, &freezer, wanted.into()).await?,
            Next::End(remainder) if is_merge && remainder == Remainder::default() => {
                self.dissolve(request, &freezer).await?;
            }
            Next::End(remainder) => self.answer(request, BatchStatus::Ended(remainder)),
        }
        Ok(())
    }

    /// Hands the first of the wanted inodes over, or begins to copy the entries of the first.
    async fn hand_over(
        &mut self,
        request: BatchRequest,
        freezer: &Freezer<'_>,
        wanted: Arc<[InodeId]>,
    ) -> Result<(), Refusal> {
        let chosen = freezer.choose(&wanted).await?;
        // A directory that is too large for a batch with others is always the first.
        if let Some(first) = chosen.inodes.first().filter(|_| self.copy.is_none()) {
            self.copy =
                EntryCopy::begin(self.migrations, &self.migration, request.batch, *first).await?;
            if self.copy.is_some() {
                return Ok(());
            }
        }
        match freezer.freeze(&wanted, chosen).await? {
            Some(frozen) => self.transfer(request, frozen).await?,
            None => self.plan.advance(wanted.last().copied().unwrap_or_default()),
        }
        self.copy = None;
        Ok(())
    }

    /// Copies the next entries of a large directory, and in the end hands it over.
    async fn copy_ahead(
        &mut self,
        request: BatchRequest,
        freezer: &Freezer<'_>,
        directory: InodeId,
    ) -> Result<(), Refusal> {
        let Some(copy) = self.copy.as_mut().filter(|copy| !copy.has_caught_up()) else {
            return self.hand_over(request, freezer, [directory].into()).await;
        };
        let began = Instant::now();
        copy.advance(self.migrations).await.inspect_err(|_| self.fail(request))?;
        self.waiting.end();
        if request.is_paced {
            sleep(began.elapsed().min(REST_MAX)).await;
        }
        Ok(())
    }

    /// Has a batch aborted that the target has not stored.
    fn fail(&self, request: BatchRequest) {
        self.waiting.note(|| "the minister of the target to store a batch".to_owned());
        self.answer(request, BatchStatus::Failed);
    }

    /// Hands the next vacant intervals that border on the target over to it.
    async fn tidy(&mut self, request: BatchRequest, freezer: &Freezer<'_>) -> Result<(), Refusal> {
        let Some(from) = self.vacant_from else {
            self.answer(request, BatchStatus::Ended(Remainder::default()));
            return Ok(());
        };
        let map = Arc::clone(&self.migrations.member.context.map.borrow());
        let (mut vacant, next) = vacancies::page(&self.migrations.reign, &map, from).await?;
        vacant.retain(|of| vacancies::neighbours(&map, of).contains(&self.migration.target));
        if !vacant.is_empty()
            && let Some(frozen) = freezer.freeze_vacant(vacant.into()).await?
        {
            self.transfer(request, frozen).await?;
        }
        self.vacant_from = next;
        Ok(())
    }

    fn is_map_full(&self) -> bool {
        let used = self.migrations.member.context.map.borrow().ownership.intervals().len();
        // Each interval of a batch can cut another one in two.
        used + 2 * BATCH_INTERVALS_MAX > self.intervals_max
    }

    /// Returns when the batch is decided and finished here.
    async fn transfer(&mut self, request: BatchRequest, frozen: Frozen) -> Result<(), Refusal> {
        let (migrations, Frozen { selection, since }) = (self.migrations, frozen);
        migrations.reached("frozen", request.batch);
        let (target, copy) = (self.migration.target, self.copy.take());
        let inodes = export(migrations, target, request.batch, &selection.numbers, copy).await;
        let inodes = inodes.inspect_err(|_| self.fail(request))?;
        self.waiting.end();
        migrations.reached("imported", request.batch);
        let left = self.plan.left().saturating_sub(inodes);
        self.answer(request, BatchStatus::Imported { numbers: selection.numbers, inodes, left });
        while migrations.reign.await_thaw().await.is_err() {
            migrations.reign.check_serves()?;
        }
        let pause = since.elapsed();
        metrics::histogram!("ministry_minister_migration_pause_seconds")
            .record(pause.as_secs_f64());
        self.size.adapt(pause);
        let last: Option<InodeId> = selection.inodes.last().copied();
        if let Some(last) = last
            && !migrations.reign.is_served(last)?
        {
            metrics::counter!("ministry_minister_migrated_inodes_total").increment(inodes);
            self.plan.advance(last);
        }
        if request.is_paced {
            sleep(pause.min(REST_MAX)).await;
        }
        Ok(())
    }

    /// Hands over the numbers of a ministry without inodes. Then it waits for its last duties.
    async fn dissolve(
        &mut self,
        request: BatchRequest,
        freezer: &Freezer<'_>,
    ) -> Result<(), Refusal> {
        let (migrations, namespace) = (self.migrations, self.migrations.member.machine.namespace());
        take_ranges(&migrations.member, migrations.reign.epoch).await?;
        let owned = migrations.reign.scan(|namespace, state| namespace.owned(state)).await?;
        if !owned.is_empty() {
            // A transaction can make a directory with a number that it has taken before.
            let is_empty = || {
                migrations.reign.read(|state| {
                    Ok(namespace.transactions(state)?.locks().is_empty()
                        && namespace.objects(state)? == 0)
                })
            };
            if !migrations.log_migration(MigrationStep::RetireRanges).await? || !is_empty()? {
                return Err(busy());
            }
            let numbers = owned.intervals().iter().take(BATCH_INTERVALS_MAX).cloned().collect();
            return self.transfer(request, freezer.freeze_unused(numbers).await?).await;
        }
        // Clients may still ask for the replies in their slots.
        let is_idle = migrations.reign.session_count() == 0
            && migrations.reign.read(|state| {
                Ok(namespace.sessions(state)?.is_empty()
                    && namespace.pending_purges(state, InodeId(0), 1)?.is_empty()
                    && namespace.transactions(state)?.is_empty())
            })?;
        if !is_idle {
            if self.waiting.for_clients(&migrations.reign.sessions.living(), "leave the source") {
                self.waiting.note(|| "the last purges and transactions of the source".to_owned());
            }
            return Err(busy());
        }
        migrations.reign.linearize().await?;
        migrations.feed.drain_outbox().await?;
        self.answer(request, BatchStatus::Dissolved);
        Ok(())
    }
}
