//! Looks for intervals of the ownership map that have lost their inodes, and asks the president to join them with a neighbour.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::balance::Chore;
use ministry_types::{InodeId, LogIndex, MinistryId};
use tokio::time::{Instant, sleep};

use crate::minister::Minister;
use crate::minister::services::migration::vacancies;
use crate::runner::{Failure, Job, Step, until};

const PAUSE: Duration = Duration::from_secs(10);
/// The pause after a page, as a multiple of the time for reading it.
const REST_FACTOR: u32 = 20;
/// Fewer vacant intervals are not worth a migration.
const VACANT_MIN: usize = 16;

pub(super) struct Tidier<'a> {
    minister: &'a Minister,
    /// The state of the last look.
    seen: Option<LogIndex>,
}

impl Job for Tidier<'_> {
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let member = &self.minister.member;
        let (map, applied) =
            (Arc::clone(&member.context.map.borrow()), Some(member.machine.applied_index()));
        if self.seen == applied {
            return Ok(Step::Done);
        }
        let (mut counts, mut next) = (BTreeMap::<MinistryId, usize>::new(), Some(InodeId(0)));
        while let Some(from) = next {
            let (began, vacant);
            (began, (vacant, next)) =
                (Instant::now(), vacancies::page(&self.minister.reign, &map, from).await?);
            for neighbour in vacant.iter().flat_map(|numbers| vacancies::neighbours(&map, numbers))
            {
                *counts.entry(neighbour).or_default() += 1;
            }
            sleep(REST_FACTOR * began.elapsed()).await;
        }
        counts.retain(|_, count| *count >= VACANT_MIN);
        self.seen = applied.filter(|_| counts.is_empty());
        self.ask_for(counts.into_keys());
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        let maps = self.minister.member.context.map.clone();
        sleep(PAUSE).await;
        if maps.borrow().ownership.intervals().len() <= VACANT_MIN {
            self.ask_for([]);
        }
        until(maps, |map| map.ownership.intervals().len() > VACANT_MIN).await;
    }
}

impl Drop for Tidier<'_> {
    fn drop(&mut self) {
        self.ask_for([]);
    }
}

impl<'a> Tidier<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        Tidier { minister, seen: None }
    }

    fn ask_for(&self, neighbours: impl IntoIterator<Item = MinistryId>) {
        let chores = &mut self.minister.meter().details.lock().chores;
        chores.retain(|chore| !matches!(chore, Chore::Tidy(_)));
        chores.extend(neighbours.into_iter().map(Chore::Tidy));
    }
}
