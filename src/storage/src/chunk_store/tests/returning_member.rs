//! Random calls for two members of a group. One of them misses some calls and may lose power. It is
//! then levelled from the other, between further calls for both. At the end, both must be equal.
//! `MINISTRY_STORAGE_CASES` sets the number of cases.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::*;

/// Size of the regions that are levelled one by one, in blocks.
const REGION: u64 = 16;
/// No call reaches beyond this block.
const END: u64 = 320;

fn objects() -> [ObjectId; 3] {
    [object(1), ObjectId { shard: ShardId(7), ..object(1) }, object(2)]
}

#[derive(Debug, Clone)]
enum Call {
    Write {
        id: ObjectId,
        offset: u64,
        length: usize,
        seed: u64,
    },
    Space {
        id: ObjectId,
        offset: u64,
        length: usize,
        change: SpaceChange,
    },
    /// Truncates a file. Without `confirm`, the members learn of it from later calls.
    Cut {
        id: ObjectId,
        size: u64,
        confirm: bool,
    },
    Sync {
        id: ObjectId,
    },
    Purge {
        id: ObjectId,
    },
    Maintain,
}

#[derive(Debug, Clone)]
enum Event {
    Both(Call),
    /// The returning member does not get this call.
    Missed(Call),
    /// The returning member loses power, and must be levelled from the beginning.
    Crash {
        seed: Option<u64>,
    },
    /// Some steps of the levelling.
    Level {
        steps: usize,
    },
}

fn offset() -> impl Strategy<Value = u64> {
    let block = 0..30u64;
    // Some blocks are in another region of the intent log.
    let block = prop_oneof![3 => block.clone(), 1 => block.prop_map(|block| block + 230)];
    (block, prop_oneof![Just(0), Just(BLOCK - 1), 0..BLOCK])
        .prop_map(|(block, within)| block * BLOCK + within)
}

fn change() -> impl Strategy<Value = SpaceChange> {
    prop_oneof![
        1 => Just(SpaceChange::Allocate),
        1 => Just(SpaceChange::Zero),
        3 => Just(SpaceChange::Punch),
    ]
}

fn length() -> impl Strategy<Value = usize> {
    let blocks = (1..20usize).prop_map(|blocks| blocks * BLOCK_BYTES);
    prop_oneof![1..200usize, 1..20_000usize, blocks]
}

fn call() -> impl Strategy<Value = Call> {
    let id = || prop::sample::select(objects().to_vec());
    prop_oneof![
        20 => (id(), offset(), length(), any::<u64>())
            .prop_map(|(id, offset, length, seed)| Call::Write { id, offset, length, seed }),
        10 => (id(), offset(), length(), change())
            .prop_map(|(id, offset, length, change)| Call::Space { id, offset, length, change }),
        8 => (id(), offset(), any::<bool>())
            .prop_map(|(id, size, confirm)| Call::Cut { id, size, confirm }),
        4 => id().prop_map(|id| Call::Sync { id }),
        2 => Just(Call::Maintain),
        1 => id().prop_map(|id| Call::Purge { id }),
    ]
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let crash = || any::<Option<u64>>().prop_map(|seed| Event::Crash { seed });
    let away = prop_oneof![
        8 => call().prop_map(Event::Both),
        8 => call().prop_map(Event::Missed),
        1 => crash(),
    ];
    let back = prop_oneof![
        12 => call().prop_map(Event::Both),
        12 => (1..12usize).prop_map(|steps| Event::Level { steps }),
        1 => crash(),
    ];
    let (away, back) = (prop::collection::vec(away, 1..20), prop::collection::vec(back, 0..20));
    (away, back).prop_map(|(away, back)| [away, back].concat())
}

/// A mistake that the test must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    AdoptTruncates,
    AdoptDoesNothing,
    HolesAreForgotten,
}

/// A step of the levelling.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// Set the truncate sequence, and find the regions to compare.
    Adopt(ObjectId),
    Compare(ObjectId, u64),
}

/// A region that was compared and not yet copied. Calls for it must wait.
struct Compared {
    id: ObjectId,
    region: u64,
    /// The blocks that differ, with the digests of the master.
    different: Vec<(u64, Digest)>,
}

struct Run {
    flaw: Flaw,
    master: ChunkStore,
    member: ChunkStore,
    disk: MemoryDisk,
    /// The truncate marks of each inode.
    marks: BTreeMap<InodeId, Vec<TruncateMark>>,
    steps: Vec<Step>,
    compared: Option<Compared>,
    seed: u64,
}

fn blocks(region: u64) -> Range<u64> {
    region * REGION..(region + 1) * REGION
}

/// Returns the digests of all blocks.
fn digests(store: &ChunkStore, id: ObjectId) -> Result<Vec<Vec<Digest>>, ChunkError> {
    (0..END / REGION).map(|region| store.digests(id, blocks(region))).collect()
}

fn make(store: &ChunkStore, call: &Call, marks: &[TruncateMark]) -> Result<(), ChunkError> {
    let done = match call {
        Call::Write { id, offset, length, seed } => {
            store.write(*id, *offset, &pattern(*length, *seed), None, marks).map(drop)
        }
        Call::Space { id, offset, length, change } => {
            store.change_space(*id, *offset..offset + *length as u64, *change, marks)
        }
        Call::Cut { confirm: false, .. } => Ok(()),
        Call::Cut { id, .. } => {
            let mut all = objects().into_iter().filter(|other| other.inode == id.inode);
            all.try_for_each(|id| store.truncate(id, marks))
        }
        Call::Sync { id } => store.sync(*id),
        Call::Purge { id } => store.purge(*id),
        Call::Maintain => store.maintain(),
    };
    if done == Err(ChunkError::Purged) { Ok(()) } else { done }
}

impl Run {
    fn new(flaw: Flaw) -> Run {
        let disk = MemoryDisk::default();
        let (master, member) = (open(&MemoryDisk::default()), open(&disk));
        let marks = BTreeMap::new();
        let steps = objects().map(Step::Adopt).to_vec();
        Run { flaw, master, member, disk, marks, steps, compared: None, seed: 1 }
    }

    fn handle(&mut self, event: &Event) -> Result<(), ChunkError> {
        match event {
            Event::Both(call) => self.call(call, true),
            Event::Missed(call) => self.call(call, false),
            Event::Crash { seed } => {
                self.disk.crash(*seed);
                self.member = open(&self.disk);
                self.compared = None;
                self.steps = objects().map(Step::Adopt).to_vec();
                Ok(())
            }
            Event::Level { steps } => (0..*steps).try_for_each(|_| self.step()),
        }
    }

    fn call(&mut self, call: &Call, both: bool) -> Result<(), ChunkError> {
        let (id, bytes) = match call {
            Call::Write { id, offset, length, .. } | Call::Space { id, offset, length, .. } => {
                (*id, *offset..offset + *length as u64)
            }
            Call::Cut { id, .. } | Call::Sync { id } | Call::Purge { id } => (*id, 0..u64::MAX),
            Call::Maintain => (objects()[0], 0..0),
        };
        let marks = self.marks.entry(id.inode).or_default();
        if let Call::Cut { size, .. } = call {
            marks.push(mark(marks.last().map_or(0, |mark| mark.sequence) + 1, *size));
        }
        let marks = marks.clone();
        if let Some(Compared { id: locked, region, .. }) = self.compared {
            let region = blocks(region);
            let overlap = bytes.start < region.end * BLOCK && bytes.end > region.start * BLOCK;
            let described = self.master.describe(locked)?;
            let is_cut = described.is_none_or(|it| it.truncate_sequence < newest(&marks));
            if locked.inode == id.inode && (overlap || is_cut) {
                self.copy()?;
            }
        }
        make(&self.master, call, &marks)?;
        if both {
            make(&self.member, call, &marks)?;
        }
        if let Call::Cut { confirm: true, .. } = call {
            // Of the confirmed truncate marks, only the newest is still sent.
            self.marks.insert(id.inode, marks.last().copied().into_iter().collect());
        }
        Ok(())
    }

    /// Copies what differs in a compared region, or takes the next step.
    fn step(&mut self) -> Result<(), ChunkError> {
        if self.compared.is_some() {
            return self.copy();
        }
        if self.steps.is_empty() {
            return Ok(());
        }
        self.seed = ministry_types::placement::mix(self.seed);
        let next = (self.seed % self.steps.len() as u64) as usize;
        match self.steps.swap_remove(next) {
            Step::Adopt(id) => self.adopt(id),
            Step::Compare(id, region) => self.compare(id, region),
        }
    }

    fn adopt(&mut self, id: ObjectId) -> Result<(), ChunkError> {
        let described = match self.master.describe(id) {
            Ok(Some(described)) => described,
            Ok(None) => return Ok(()),
            Err(ChunkError::Purged) => return self.member.purge(id),
            Err(error) => return Err(error),
        };
        let before = digests(&self.member, id)?;
        match self.flaw {
            Flaw::AdoptTruncates => self.member.truncate(id, &self.marks[&id.inode])?,
            Flaw::AdoptDoesNothing => {}
            _ => self.member.adopt(id, described.truncate_sequence)?,
        }
        if digests(&self.member, id)? != before {
            return Err(ChunkError::Invalid(format!("the adoption changed {id}")));
        }
        let mut regions = BTreeSet::new();
        for store in [&self.master, &self.member] {
            let mut block = 0;
            while let Some(used) = store.next_used(id, block)? {
                regions.insert(used / REGION);
                block = blocks(used / REGION).end;
            }
        }
        self.steps.extend(regions.into_iter().map(|region| Step::Compare(id, region)));
        Ok(())
    }

    fn compare(&mut self, id: ObjectId, region: u64) -> Result<(), ChunkError> {
        let wanted = match self.master.digests(id, blocks(region)) {
            Err(ChunkError::Purged) => return Ok(()),
            wanted => wanted?,
        };
        let found = self.member.digests(id, blocks(region))?;
        let pairs = blocks(region).zip(wanted).zip(found);
        let different = pairs.filter(|((_, wanted), found)| wanted != found).map(|(it, _)| it);
        self.compared = Some(Compared { id, region, different: different.collect() });
        Ok(())
    }

    fn copy(&mut self) -> Result<(), ChunkError> {
        let Some(Compared { id, different, .. }) = self.compared.take() else { return Ok(()) };
        for (block, digest) in different {
            let offset = block * BLOCK;
            if digest != HOLE_DIGEST {
                let out = self.master.read_as_is(id, offset, BLOCK_BYTES)?;
                self.member.write_as_is(id, offset, &out.data, Some(&out.checksums))?;
            } else if self.flaw != Flaw::HolesAreForgotten {
                self.member.punch_as_is(id, offset..offset + BLOCK)?;
            }
        }
        Ok(())
    }

    /// Returns what a member has of each object. The next request for it carries the marks.
    fn contents(&self, store: &ChunkStore) -> Result<Vec<impl PartialEq + use<>>, ChunkError> {
        let content = |id: ObjectId| {
            if store.is_purged(id.inode) {
                return Ok(None);
            }
            let marks = self.marks.get(&id.inode).map_or(&[][..], |marks| marks);
            // Applies the truncations that are due.
            store.read(id, 0, 1, marks)?;
            let sequence = store.describe(id)?.map(|described| described.truncate_sequence);
            Ok(Some((digests(store, id)?, sequence)))
        };
        objects().into_iter().map(content).collect()
    }

    fn end(&mut self) -> Result<(), ChunkError> {
        while self.compared.is_some() || !self.steps.is_empty() {
            self.step()?;
        }
        let wanted = self.contents(&self.master)?;
        if self.contents(&self.member)? != wanted {
            return Err(ChunkError::Invalid("the members differ".to_owned()));
        }
        self.member.flush()?;
        self.disk.crash(None);
        self.member = open(&self.disk);
        if self.contents(&self.member)? != wanted {
            return Err(ChunkError::Invalid("a loss of power changed the member".to_owned()));
        }
        Ok(())
    }
}

fn run(events: &[Event], flaw: Flaw) -> Result<(), ChunkError> {
    let mut run = Run::new(flaw);
    events.iter().try_for_each(|event| run.handle(event))?;
    run.end()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(
        std::env::var("MINISTRY_STORAGE_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(100)
    ))]

    #[test]
    fn a_member_that_missed_calls_is_level_at_the_end(events in events()) {
        run(&events, Flaw::None).map_err(|error| TestCaseError::fail(error.to_string()))?;
    }
}

#[test]
fn a_levelling_with_a_flaw_leaves_a_difference() {
    for flaw in [Flaw::AdoptTruncates, Flaw::AdoptDoesNothing, Flaw::HolesAreForgotten] {
        let mut runner = TestRunner::deterministic();
        let mut case = || events().new_tree(&mut runner).unwrap().current();
        let noticed = (0..1000).position(|_| run(&case(), flaw).is_err());
        assert!(noticed.is_some(), "{flaw:?}");
        println!("{flaw:?}: noticed in case {noticed:?}");
    }
}
