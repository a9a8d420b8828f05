//! Three ministries in memory, and a coordinator whose steps a test runs one by one.

use std::collections::BTreeMap;

use ministry_types::format::FeatureLevel;
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::BatchNumber;
use ministry_types::operations::{ChangeResult, Operation, Outcome, RenameMode};
use ministry_types::transactions::{Completion, LockSet, Prepared, TransactionId};
use ministry_types::{Caller, Epoch, FileKind, InodeId, MinistryId, Timestamp};

use crate::tests::world::{ROOT, SESSION, World, create};
use crate::{
    Affected, Command, CommandReply, Commit, CommitRecord, MigrationStep, Scope, SelectionLimits,
    TransactionStep,
};

pub const MINISTRIES: [MinistryId; 3] = [MinistryId(1), MinistryId(2), MinistryId(3)];
/// Inode numbers of each ministry.
const RANGE: u64 = 1 << 32;

pub struct Cluster {
    pub worlds: BTreeMap<MinistryId, World>,
    /// Changes of the owner, oldest first.
    given: Vec<(InodeSet, MinistryId)>,
    batches: u64,
    requests: u64,
}

/// A batch of a migration.
pub struct Batch {
    pub number: BatchNumber,
    pub numbers: InodeSet,
    from: MinistryId,
    to: MinistryId,
}

/// A client's request with its resolved names.
#[derive(Clone)]
pub struct Plan {
    pub id: TransactionId,
    caller: Caller,
    operation: Operation,
    pub sets: BTreeMap<MinistryId, LockSet>,
    /// Both parents, if a directory moves.
    pub parents: Option<[InodeId; 2]>,
}

impl Plan {
    /// Requests that overlap have different slots.
    pub fn slot(&self) -> u32 {
        (self.id.number % 32) as u32
    }

    fn time(&self) -> Timestamp {
        Timestamp(self.id.number as i64 * 10)
    }
}

pub fn rename_as(from: (InodeId, &str), to: (InodeId, &str), mode: RenameMode) -> Operation {
    let (name, new_name) = (from.1.into(), to.1.into());
    Operation::Rename { parent: from.0, name, new_parent: to.0, new_name, mode }
}

impl Cluster {
    pub fn new() -> Cluster {
        Cluster::at_level(FeatureLevel::TRANSACTIONS)
    }

    pub fn at_level(level: FeatureLevel) -> Cluster {
        let worlds = MINISTRIES.map(|ministry| {
            let (mut world, epoch) = (World::bare(ministry), Epoch(1));
            let range = (InodeId((ministry.0 - 1) * RANGE), InodeId(ministry.0 * RANGE));
            world.must(&Command::SetLevel { epoch, level });
            world.must(&Command::AddRanges { epoch, ranges: vec![range] });
            if ministry == MinistryId::ROOT {
                world.must(&Command::Found { epoch, time: Timestamp(1) });
            }
            world.open_session(SESSION);
            (ministry, world)
        });
        Cluster { worlds: worlds.into(), given: Vec::new(), batches: 0, requests: 0 }
    }

    pub fn owner(&self, inode: InodeId) -> MinistryId {
        let given = self.given.iter().rfind(|(numbers, _)| numbers.contains(inode));
        given.map_or(MinistryId(inode.0 / RANGE + 1), |(_, to)| *to)
    }

    /// Returns the owner of an inode.
    pub fn of(&self, inode: InodeId) -> &World {
        &self.worlds[&self.owner(inode)]
    }

    pub fn at(&mut self, ministry: MinistryId) -> &mut World {
        self.worlds.get_mut(&ministry).unwrap()
    }

    pub fn find(&self, directory: InodeId, name: &str) -> Option<InodeId> {
        self.of(directory).lookup(&Caller::root(), directory, name).ok()
    }

    pub fn exists(&self, inode: InodeId) -> bool {
        self.of(inode).rules.exists(&self.of(inode).kv, inode).unwrap()
    }

    pub fn objects(&self) -> u64 {
        self.worlds.values().map(|world| world.rules.objects(&world.kv).unwrap()).sum()
    }

    pub fn dump(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.worlds.values().flat_map(World::dump).collect()
    }

    /// Returns whether no lock and no commit record is left.
    pub fn is_idle(&self) -> bool {
        self.worlds.values().all(|World { rules, kv, .. }| {
            rules.transactions(kv).unwrap().is_empty()
                && rules.commit_records(kv).unwrap().is_empty()
        })
    }

    /// Returns the command of the new owner. `None`: the old one refuses.
    pub fn hand_over(&mut self, inode: InodeId, to: MinistryId) -> Option<Command> {
        let (from, generation) = (self.at(self.owner(inode)), 2);
        let give = Command::GiveAway { epoch: from.epoch, inode, to, generation };
        let CommandReply::GivenAway(Ok(record)) = from.apply(&give) else { return None };
        let adopt = Command::Adopt { epoch: self.at(to).epoch, record, generation };
        self.at(to).must(&adopt);
        self.given.push((InodeSet::of([inode]), to));
        Some(adopt)
    }

    /// Returns whether the step is done.
    pub fn migration_step(&mut self, at: MinistryId, step: MigrationStep) -> bool {
        let world = self.at(at);
        match world.apply(&Command::Migration { epoch: world.epoch, step }) {
            CommandReply::Done => true,
            CommandReply::Retry => false,
            other => panic!("{other:?}"),
        }
    }

    /// Freezes sorted inodes of one owner. `None`: none of them can move.
    pub fn freeze(&mut self, inodes: &[InodeId], to: MinistryId) -> Option<Batch> {
        let from = self.owner(inodes[0]);
        let World { rules, kv, .. } = &self.worlds[&from];
        let limits =
            SelectionLimits { inodes: usize::MAX, entries: u64::MAX, is_in_use: &|_| false };
        let numbers = rules.select(kv, inodes, limits).unwrap().numbers;
        if from == to || numbers.is_empty() {
            return None;
        }
        self.batches += 1;
        let number = BatchNumber(self.batches);
        assert!(self.migration_step(from, MigrationStep::Freeze(number, numbers.clone())));
        Some(Batch { number, numbers, from, to })
    }

    /// Returns the steps that import a batch.
    pub fn export(&self, of: &Batch) -> Vec<MigrationStep> {
        let World { rules, kv, .. } = &self.worlds[&of.from];
        let (mut steps, mut next) = (Vec::new(), Some(Vec::new()));
        while let Some(from) = next {
            let exported = rules.export_part(kv, &of.numbers, &from).unwrap();
            let (batch, numbers, part) = (of.number, of.numbers.clone(), steps.len() as u32);
            steps.push(MigrationStep::Import {
                batch,
                numbers,
                part,
                records: exported.records,
                is_last: exported.next.is_none(),
            });
            next = exported.next;
        }
        steps
    }

    pub fn import(&mut self, batch: &Batch) {
        for step in self.export(batch) {
            assert!(self.migration_step(batch.to, step));
        }
    }

    /// Commits or aborts a batch, and finishes it in both ministries.
    pub fn decide(&mut self, batch: Batch, commits: bool) {
        let Batch { number, numbers, from, to } = batch;
        let (owner, other) = if commits { (to, from) } else { (from, to) };
        assert!(self.migration_step(owner, MigrationStep::Keep(number)));
        assert!((0..16).any(|_| self.migration_step(other, MigrationStep::Discard(number))));
        self.given.push((numbers, owner));
    }

    pub fn migrate(&mut self, inode: InodeId, to: MinistryId) {
        let batch = self.freeze(&[inode], to).unwrap();
        self.import(&batch);
        self.decide(batch, true);
    }

    pub fn close(&mut self, inode: InodeId) {
        let (world, inodes) = (self.at(self.owner(inode)), vec![inode]);
        world.must(&Command::ConfirmClosed { epoch: world.epoch, session: SESSION, inodes });
        world.release_orphans(u64::MAX, &[]);
    }

    pub fn make(&mut self, parent: InodeId, name: &str, kind: FileKind) -> InodeId {
        match self.run(create(parent, name, kind, 0o777)) {
            Ok(Outcome::Attributes(made)) => made.inode,
            other => panic!("{other:?}"),
        }
    }

    pub fn run(&mut self, operation: Operation) -> ChangeResult {
        self.run_as(&Caller::root(), operation)
    }

    /// Makes a change, with a transaction if its ministry asks for one.
    pub fn run_as(&mut self, caller: &Caller, operation: Operation) -> ChangeResult {
        let plan = Plan { caller: caller.clone(), ..self.plan(operation) };
        if let CommandReply::Change(result) = self.send(&plan) {
            return result;
        }
        assert_eq!(self.scope(&plan.operation), Scope::Remote);
        let commit = self.prepare(&plan).unwrap();
        self.complete(&commit)
    }

    pub fn scope(&self, operation: &Operation) -> Scope {
        let World { rules, kv, .. } = self.of(operation.routing_inode());
        rules.scope(kv, &rules.transactions(kv).unwrap(), operation).unwrap()
    }

    /// Logs a request as an ordinary change.
    pub fn send(&mut self, plan: &Plan) -> CommandReply {
        let world = self.at(plan.id.coordinator);
        world.apply(&Command::Change {
            epoch: world.epoch,
            session: SESSION,
            slot: plan.slot(),
            sequence: plan.id.number,
            caller: plan.caller.clone(),
            time: plan.time(),
            operation: plan.operation.clone(),
        })
    }

    pub fn step(&mut self, ministry: MinistryId, step: TransactionStep) -> CommandReply {
        let world = self.at(ministry);
        world.apply(&Command::Transaction { epoch: world.epoch, step })
    }

    pub fn plan(&mut self, operation: Operation) -> Plan {
        let mut sets = BTreeMap::<MinistryId, LockSet>::new();
        for (directory, name) in Affected::names(&operation) {
            let set = sets.entry(self.owner(directory)).or_default();
            set.inodes.insert(directory);
            set.names.push((directory, name));
        }
        let mut found = Vec::new();
        for (ministry, set) in &sets {
            let World { rules, kv, .. } = &self.worlds[ministry];
            found.extend(rules.resolve(kv, set).unwrap());
        }
        let objects = match operation {
            Operation::Link { inode, .. } | Operation::LinkUnnamed { inode, .. } => vec![inode],
            Operation::Trash(ref change) => vec![change.id().inode, change.id().directory],
            _ => found.iter().map(|(inode, _)| *inode).collect(),
        };
        for inode in objects {
            sets.entry(self.owner(inode)).or_default().inodes.insert(inode);
        }
        sets.values_mut().for_each(|set| set.trashed = operation.trashed());
        let has_directory = found.iter().any(|(_, kind)| *kind == FileKind::Directory);
        let parents = operation.moves_between().filter(|_| has_directory);
        self.requests += 1;
        let (coordinator, number) = (self.owner(operation.routing_inode()), self.requests);
        let id = TransactionId { coordinator, epoch: Epoch(1), incarnation: 1, number };
        Plan { id, caller: Caller::root(), operation, sets, parents }
    }

    pub fn lock(&mut self, at: MinistryId, id: TransactionId, set: &LockSet) -> Option<Prepared> {
        match self.step(at, TransactionStep::Prepare(id, set.clone())) {
            CommandReply::Prepared(prepared) => Some(prepared),
            CommandReply::Retry => None,
            other => panic!("{other:?}"),
        }
    }

    /// Takes the locks, up to the first that is refused.
    pub fn prepare(&mut self, plan: &Plan) -> Option<Commit> {
        let (id, mut rename_mutex, mut others) = (plan.id, None, BTreeMap::new());
        if plan.parents.is_some() {
            let set = LockSet { rename_mutex: true, ..LockSet::default() };
            rename_mutex = Some(self.lock(MinistryId::ROOT, id, &set)?.lock);
        }
        for (ministry, set) in &plan.sets {
            others.insert(*ministry, self.lock(*ministry, id, set)?);
        }
        Some(Commit {
            id,
            request: (SESSION, plan.slot(), id.number),
            caller: plan.caller.clone(),
            time: plan.time(),
            operation: plan.operation.clone(),
            has_room: true,
            lock: others.remove(&id.coordinator).unwrap().lock,
            others: others.into_values().collect(),
            rename_mutex,
            ancestors: plan.parents.iter().flatten().map(|of| self.ancestors(*of)).collect(),
        })
    }

    /// Resolves and locks.
    pub fn begin(&mut self, operation: Operation) -> Commit {
        let plan = self.plan(operation);
        self.prepare(&plan).unwrap()
    }

    fn ancestors(&self, directory: InodeId) -> Vec<InodeId> {
        let mut path = vec![directory];
        while let Some(at) = path.pop_if(|at| *at != ROOT) {
            assert!(!path.contains(&at), "a loop: {path:?}");
            path.extend(self.of(at).rules.ancestors(&self.of(at).kv, at).unwrap());
        }
        path
    }

    /// `None`: the transaction must be aborted.
    pub fn commit(&mut self, commit: &Commit) -> Option<(ChangeResult, CommitRecord)> {
        match self.step(commit.id.coordinator, TransactionStep::Commit(Box::new(commit.clone()))) {
            CommandReply::Committed(result, record) => Some((result, record)),
            CommandReply::Retry => None,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the result, releases the mutex, and forgets the record.
    pub fn finish(&mut self, record: &CommitRecord) {
        let release = |lock| Completion { ministry: MinistryId::ROOT, lock, writes: Vec::new() };
        for one in record.completions.iter().cloned().chain(record.rename_mutex.map(release)) {
            assert_eq!(self.step(one.ministry, TransactionStep::Finish(one)), CommandReply::Done);
        }
        let forget = TransactionStep::Forget(vec![record.request]);
        assert_eq!(self.step(record.id.coordinator, forget), CommandReply::Done);
    }

    /// Commits and finishes.
    pub fn complete(&mut self, commit: &Commit) -> ChangeResult {
        let (result, record) = self.commit(commit).unwrap();
        self.finish(&record);
        result
    }

    pub fn abort(&mut self, id: TransactionId) {
        for ministry in MINISTRIES {
            assert_eq!(self.step(ministry, TransactionStep::Abort(id)), CommandReply::Done);
        }
    }
}
