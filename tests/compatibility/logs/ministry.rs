//! Random logs of a ministry. Values come from small pools, so that commands meet each other.

use std::collections::BTreeMap;

use ministry_namespace::{
    ColdStep, Command, CommandReply, MigrationStep, Moment, Namespace, Overlay, Pruning,
    RevivalStep, Revived, SnapshotStep, SuspensionStep, TrashScan, VolumeStep, announcement,
};
use ministry_types::cold::{Content, Fragment, SegmentChange, SegmentId, SegmentStep, StripeStep};
use ministry_types::format::{FEATURE_LEVEL, FeatureLevel};
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::MemoryKv;
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::locks::LockRange;
use ministry_types::migration::{BatchNumber, EntriesPart};
use ministry_types::operations::{
    JournalStep, LockWait, Operation, Outcome, Preconditions, SetAttributes,
};
use ministry_types::snapshots::SnapshotId;
use ministry_types::tiers::{SEGMENT_BYTES, TierId};
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_types::{
    Attributes, Caller, Epoch, FileKind, GroupId, InodeId, MapVersion, MinistryId, NodeId,
    SessionId, Timestamp,
};

use super::Log;
use crate::arbitrary::Arbitrary;

const ENTRIES: usize = 1000;
const SESSIONS: [SessionId; 3] = [SessionId([1; 16]), SessionId([2; 16]), SessionId([3; 16])];
/// Operations by [`Operation::word`]. A run of one theme reaches deeper states than a mix.
const THEMES: [&[&str]; 6] = [
    &["create", "rmdir", "remove_tree"],
    &["create", "put", "link", "unlink", "rmdir", "rename"],
    &["setattr", "setxattr", "removexattr", "access", "create"],
    &["write_inline", "move_out", "report_write", "extend", "space_inline", "setattr"],
    &["lock"],
    &["lock", "unlock", "cancel_lock", "insist_lock", "lease_locks", "return_locks"],
];
const XATTRS: [&str; 6] = [
    "user.a",
    "user.ministry.dirsync",
    "trusted.b",
    "security.capability",
    "system.posix_acl_access",
    "system.posix_acl_default",
];

/// Returns an ACL with every kind of entry, in the format of Linux.
fn acl() -> Vec<u8> {
    let entries = [(1, 7, !0), (2, 6, 1), (4, 5, !0), (8, 3, 2), (16, 7, !0), (32, 1, !0)];
    let words = entries.into_iter().flat_map(|(tag, rights, id)| [tag | (rights << 16), id]);
    [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
}

fn source(seed: u64) -> Arbitrary {
    let mut source = Arbitrary::new(seed, 2);
    let user = |uid| Caller { uid, gid: uid, groups: vec![2] };
    source.pool("caller", [0, 0, 0, 1, 2].map(user));
    source.pool("SessionId", SESSIONS);
    source.pool("ClientId", [[4; 16]]);
    source.pool("FeatureLevel", 1..=FEATURE_LEVEL);
    source.pool("MinistryId", [2]);
    source.pool("Traced.id", [77]);
    for field in ["name", "new_name"] {
        source.pool(field, [b"a", b"b", b"c", b"d", b"e", b"f"]);
    }
    for field in ["SetXattr.name", "RemoveXattr.name"] {
        source.pool(field, XATTRS.map(str::as_bytes));
    }
    source.pool("value", [b"1".to_vec(), acl()]);
    source.pool("permissions", [0o777, 0o777, 0o640, 0o1777, 0o6775]);
    source.pool("SetAttributes.permissions", [None, None, None, Some(0o6777), Some(0o750)]);
    source.pool("SetAttributes.size", [None, None, None, Some(0), Some(90), Some(1 << 27)]);
    source.pool("umask", [0, 0o027]);
    source.pool("offset", [0, 0, 3, 4090]);
    for field in ["length", "Extend.size", "ReportWrite.end"] {
        source.pool(field, [10, 4096, 5000, 3 * CHUNK_BYTES]);
    }
    source.pool("WriteStaged.data", ["staged".repeat(700)]);
    source.pool("chunk_bytes", [CHUNK_BYTES]);
    source.pool("allocated", [vec![], vec![(0, 4096)], vec![(0, 8192), (2, 4096)]]);
    let ranges = [(0, 9), (5, 20), (0, LockRange::LAST), (0, LockRange::LAST)];
    source.pool("range", ranges.map(|(first, last)| LockRange { first, last }));
    source.pool("LockOwner.kind", ["Posix", "Posix", "Flock"]);
    source
}

struct Generator {
    source: Arbitrary,
    rules: Namespace,
    log: Log,
    /// The log of the ministry that adopts directories.
    other: Log,
    epoch: Epoch,
    now: i64,
    inodes: Vec<InodeId>,
    /// The complete snapshots.
    snapshots: BTreeMap<SnapshotId, VolumeId>,
}

impl Generator {
    fn attributes(&self, inode: InodeId) -> Option<Attributes> {
        self.rules.attributes(&*self.log.kv, inode).unwrap()
    }

    fn apply(&mut self, command: &Command) -> CommandReply {
        let reply = CommandReply::decode(&self.log.apply(&command.encode())).unwrap();
        if let CommandReply::Change(Ok(Outcome::Attributes(of))) = &reply
            && !self.inodes.contains(&of.inode)
        {
            self.inodes.push(of.inode);
        }
        self.now += 1 << 28;
        // Clocks also go back.
        self.source.pool("Timestamp", [self.now, self.now + 5, self.now - (1 << 32)]);
        self.source.pool("Epoch", [self.epoch]);
        self.source.pool("sequence", [self.log.lines.len()]);
        reply
    }

    /// Directs operations at the newest objects.
    fn focus(&mut self) {
        let newest = self.inodes.iter().rev().filter_map(|inode| self.attributes(*inode));
        let (mut directories, mut files): (Vec<_>, Vec<_>) =
            newest.partition(|of| of.kind == FileKind::Directory);
        directories.truncate(3);
        files.retain(|of| of.kind == FileKind::Regular);
        let inodes = files.iter().take(2).chain(&directories[..1]).map(|of| of.inode);
        self.source.pool("InodeId", inodes.chain(self.inodes.last().copied()));
        for field in ["parent", "new_parent"] {
            self.source.pool(field, directories.iter().map(|of| of.inode));
        }
    }

    /// Returns an operation that usually meets its preconditions.
    fn operation(&mut self, fits: impl Fn(&Operation) -> bool) -> Operation {
        let mut operation = self.source.such_that(fits);
        let known = self.attributes(operation.routing_inode());
        match (&mut operation, known) {
            _ if self.source.one_in(8) => {}
            (Operation::Create { kind, target, .. }, _) => {
                if self.source.one_in(3) {
                    *kind = FileKind::Directory;
                }
                *target = if *kind == FileKind::Symlink { b"target".into() } else { Vec::new() };
            }
            (Operation::Lock { wait: LockWait::Yes { request, .. }, .. }, _) => {
                *request = self.log.lines.len() as u64;
                for field in ["CancelLock.request", "InsistLock.request"] {
                    self.source.pool(field, [*request]);
                }
            }
            (Operation::MoveOut { mtime, ctime, .. }, Some(of)) => {
                (*mtime, *ctime) = (of.mtime, of.ctime);
            }
            (Operation::ReportWrite { truncate_sequence, .. }, Some(of)) => {
                *truncate_sequence = of.layout.truncate_sequence();
            }
            _ => {}
        }
        operation
    }

    fn change(&mut self, fits: impl Fn(&Operation) -> bool) -> Command {
        let mut command = self.source.such_that(|one| matches!(one, Command::Change { .. }));
        if let Command::Change { operation, .. } = &mut command {
            *operation = self.operation(fits);
        }
        command
    }

    fn as_root(&mut self, session: SessionId, operation: Operation) -> Option<Outcome> {
        let (epoch, sequence) = (self.epoch, self.log.lines.len() as u64);
        let (caller, time) = (Caller::root(), Timestamp(self.now));
        let change = Command::Change { epoch, session, slot: 0, sequence, caller, time, operation };
        let CommandReply::Change(result) = self.apply(&change) else { return None };
        result.ok()
    }

    /// Creates an object with a new name in the top directory.
    fn create(&mut self, session: SessionId, kind: FileKind) -> Option<Attributes> {
        let create = Operation::Create {
            parent: InodeId::ROOT,
            name: format!("own-{}", self.log.lines.len()).into(),
            kind,
            permissions: 0o777,
            umask: 0,
            device: 0,
            target: Vec::new(),
        };
        let Outcome::Attributes(created) = self.as_root(session, create)? else { return None };
        Some(created)
    }

    /// Rehearses changes in a new directory, as a client does. Returns them with their preconditions.
    fn journal(&mut self, session: SessionId) -> Option<(Vec<JournalStep>, Vec<Preconditions>)> {
        let own = self.create(session, FileKind::Directory)?;
        let reserve = Operation::ReserveNumbers { inode: own.inode };
        let Outcome::Numbers { first, end } = self.as_root(session, reserve)? else { return None };
        let record = self.rules.new_directory(&*self.log.kv, session, own.inode).unwrap()?;
        let empty = MemoryKv::default();
        let mut copy = Overlay::new(&empty);
        self.rules.begin_copy(&mut copy, session);
        self.rules.add_numbers(&mut copy, first, end);
        self.rules.add_directory(&mut copy, own.inode, record);
        for name in ["InodeId", "parent", "new_parent"] {
            self.source.pool(name, [own.inode]);
        }
        let words = [THEMES[1], THEMES[2], &["write_inline", "write_stored", "write_staged"]];
        let mut steps = vec![announcement(first, Timestamp(self.now))];
        let mut preconditions = vec![Preconditions::new()];
        for _ in 0..40 {
            let operation = self.operation(|one| words.concat().contains(&one.word()));
            let (caller, time) = (Caller::root(), self.source.any());
            let needed = self.rules.preconditions(&copy, &operation).unwrap();
            let rehearsed = self.rules.rehearse(&mut copy, session, &caller, time, &operation);
            let Some(step) = rehearsed.unwrap().ok().and_then(|done| done.step) else { continue };
            if let Some(inode) = step.number {
                self.source.pool("InodeId", [inode]);
                self.inodes.push(inode);
            }
            steps.push(step);
            preconditions.push(needed);
        }
        steps.last_mut()?.digest += u64::from(self.source.one_in(8));
        Some((steps, preconditions))
    }

    /// Returns any command, in a form that a minister could log.
    fn command(&mut self) -> Command {
        let mut command = self.source.any();
        match &mut command {
            Command::Reign { epoch, .. } if self.source.one_in(2) => {
                self.epoch = self.epoch.next();
                *epoch = self.epoch;
            }
            Command::AddRanges { ranges, .. } => {
                let first = (self.log.lines.len() as u64) << 40;
                *ranges = vec![(InodeId(first), InodeId(first + (1 << 40)))];
            }
            Command::TruncatesDone { done, .. } => {
                for (inode, mark) in done {
                    *mark = self.attributes(*inode).map_or(0, |of| of.layout.truncate_sequence());
                }
            }
            Command::PurgesDone { inodes, .. } => {
                let pending = self.rules.pending_purges(&*self.log.kv, InodeId(0), 1).unwrap();
                inodes.extend(pending.iter().map(|purge| purge.inode));
            }
            Command::Settle { unlogged, then, .. } | Command::SettleBy { unlogged, then, .. } => {
                *then = then.as_ref().map(|_| Box::new(self.change(|_| true)));
                for one in unlogged {
                    let file = self.attributes(one.inode).filter(|of| of.kind == FileKind::Regular);
                    one.written = one.written.take().zip(file).map(|(mut written, of)| {
                        written.size = if of.layout.is_chunked() { of.size + 9 } else { 7 };
                        written.content = (!of.layout.is_chunked()).then(|| "settled".into());
                        written.allocated_bytes = of.allocated_bytes;
                        written.allocations.clear();
                        written
                    });
                }
            }
            Command::WriteAgain { operation, .. } => {
                *operation = self.operation(Operation::may_stay_unlogged);
            }
            Command::WithoutRoom { change, .. } => **change = self.change(Operation::may_add),
            Command::Traced { command, .. } => **command = self.change(|_| true),
            Command::Journal { steps, .. }
            | Command::JournalAt { steps, .. }
            | Command::JournalReceived { steps, .. }
            | Command::Suspension {
                step:
                    SuspensionStep::Journal { steps, .. }
                    | SuspensionStep::ConditionalJournal { steps, .. },
                ..
            } => steps.clear(),
            // Tables must follow each other, see `snapshot`.
            Command::Snapshot { step: step @ SnapshotStep::Table { .. }, .. } => {
                *step = SnapshotStep::BeginShadows(self.inodes.clone())
            }
            // A random table would have cycles.
            Command::Volume { step: VolumeStep::Table(table), .. } => {
                let mut sound = Volumes::default();
                sound.version = MapVersion(self.log.lines.len() as u64);
                (0..4).for_each(|_| sound.set(VolumeId::ROOT, self.source.any()));
                *table = sound.into();
            }
            Command::ExpireTrash { time, keys, .. } => {
                let mut scan = TrashScan::default();
                let due = self.rules.scan_trash(&*self.log.kv, &mut scan, *time).unwrap();
                *keys = due.into_iter().map(|record| record.key).collect();
            }
            // The other steps are valid only before a reign serves.
            Command::Revival { step: RevivalStep::FenceMarked(..), .. } => {}
            Command::Revival { step, .. } => {
                *step = RevivalStep::Fence(self.source.any(), self.source.any())
            }
            // Batches need real records, see `migrate`.
            Command::Migration { step, .. } => {
                *step = MigrationStep::ReleaseNumbers(self.source.any())
            }
            _ => {}
        }
        command
    }

    /// Freezes an inode and copies it to the other ministry. Then commits or aborts that.
    fn migrate(&mut self) {
        let (epoch, batch) = (self.epoch, BatchNumber(self.log.lines.len() as u64));
        let numbers = InodeSet::of([self.source.any()]);
        let step = MigrationStep::Freeze(batch, numbers.clone());
        if self.apply(&Command::Migration { epoch, step }) != CommandReply::Done {
            return;
        }
        let records = self.rules.export_part(&*self.log.kv, &numbers, &[]).unwrap().records;
        let meanwhile = self.change(|_| true);
        self.apply(&meanwhile);
        let mut ends = [MigrationStep::Discard(batch), MigrationStep::Keep(batch)];
        ends.rotate_left(self.source.one_in(3).into());
        let [here, there] = ends;
        self.apply(&Command::Migration { epoch, step: here });
        let (epoch, level) = (Epoch(0), FeatureLevel::SUPPORTED);
        self.other.apply(&Command::SetLevel { epoch, level }.encode());
        for step in
            [MigrationStep::Import { batch, is_last: true, numbers, part: 0, records }, there]
        {
            self.other.apply(&Command::Migration { epoch, step }.encode());
        }
    }

    /// Begins to copy a large directory to the other ministry, and gives that up.
    fn copy_entries(&mut self) {
        let (batch, directory) = (BatchNumber(self.log.lines.len() as u64), InodeId::ROOT);
        let entries = self.rules.export_entries(&*self.log.kv, directory, 0, 5).unwrap();
        let part = EntriesPart { batch, directory, part: 0, entries, frozen: None };
        for step in [MigrationStep::CopyEntries(part), MigrationStep::DropCopy(batch)] {
            self.other.apply(&Command::Migration { epoch: Epoch(0), step }.encode());
        }
    }

    fn snapshot_step(&mut self, step: SnapshotStep) {
        self.apply(&Command::Snapshot { epoch: self.epoch, step });
    }

    fn snapshot_table(&mut self, taking: Option<(SnapshotId, VolumeId)>) {
        let (version, complete) = (MapVersion(self.log.lines.len() as u64), self.snapshots.clone());
        self.snapshot_step(SnapshotStep::Table { version, complete, taking });
    }

    /// Takes a snapshot, or deletes one and frees what it has kept.
    fn snapshot(&mut self) {
        if self.snapshots.is_empty() || self.source.one_in(2) {
            let id = SnapshotId(self.log.lines.len() as u64);
            self.snapshot_table(Some((id, VolumeId::ROOT)));
            self.snapshot_step(SnapshotStep::Take(id));
            self.snapshots.insert(id, VolumeId::ROOT);
            self.snapshot_table(None);
            return self.snapshot_step(SnapshotStep::BeginShadows(self.inodes.clone()));
        }
        let oldest = self.source.one_in(2);
        let gone = if oldest { self.snapshots.pop_first() } else { self.snapshots.pop_last() };
        self.snapshot_table(None);
        self.snapshot_step(SnapshotStep::Expire(gone.unwrap().0));
        for inode in self.rules.prunable(&*self.log.kv, InodeId(0), 4).unwrap() {
            self.confirm_marks(inode);
            match self.rules.pruning(&*self.log.kv, inode).unwrap() {
                Some(Pruning::End) => self.snapshot_step(SnapshotStep::EndShadows(inode)),
                Some(Pruning::Prune { shadow, .. }) => {
                    self.snapshot_step(SnapshotStep::Pruned(inode, shadow.sequence))
                }
                _ => {}
            }
        }
    }

    /// Suspends a session that has the newest files open. Random commands then go on with it.
    fn suspend(&mut self) {
        let open = self.inodes.iter().rev().take(4).copied().collect();
        let step = SuspensionStep::Begin { time: Timestamp(self.now), open, heir: None };
        let session = self.source.any();
        self.apply(&Command::Suspension { epoch: self.epoch, session, step });
    }

    fn open_session(&mut self) -> SessionId {
        let (session, client) = (self.source.any(), self.source.any());
        self.apply(&Command::OpenSession { epoch: self.epoch, session, client });
        session
    }

    /// Suspends a session that has unsent changes, and lets its client send them. Returns how many steps apply.
    fn return_with_changes(&mut self, session: SessionId) -> Option<u32> {
        let (steps, preconditions) = self.journal(session)?;
        let (epoch, time, level) = (self.epoch, Timestamp(self.now), FeatureLevel::SUPPORTED);
        let (slot, open) = ((1, self.log.lines.len() as u64), Vec::new());
        let [.., reply, _] = [
            SuspensionStep::Begin { time, open: Vec::new(), heir: None },
            SuspensionStep::Release { locks: self.source.one_in(2) },
            SuspensionStep::ConditionalJournal { level, slot, steps, preconditions, open, time },
            SuspensionStep::End,
        ]
        .map(|step| self.apply(&Command::Suspension { epoch, session, step }));
        let CommandReply::Change(Ok(Outcome::Journaled { done, .. })) = reply else { return None };
        Some(done)
    }

    /// Has storage confirm the marks of a file, and returns the newest.
    fn confirm_marks(&mut self, inode: InodeId) -> u64 {
        let mark = self.attributes(inode).map_or(0, |of| of.layout.truncate_sequence());
        self.apply(&Command::TruncatesDone { epoch: self.epoch, done: vec![(inode, mark)] });
        mark
    }

    fn cold_step(&mut self, inode: InodeId, step: ColdStep) -> bool {
        self.apply(&Command::Cold { epoch: self.epoch, inode, step }) == CommandReply::Done
    }

    /// Takes the segments of a new file to each stage. Random commands then cut and remove it. Returns whether all steps are made.
    fn cool(&mut self, session: SessionId) -> bool {
        use SegmentStep::{Abandon, Begin, Commit, Drop, Released, Repair, Thaw, Thawed};
        let Some(Attributes { inode, .. }) = self.create(session, FileKind::Regular) else {
            return false;
        };
        let set = SetAttributes { size: Some(6 * SEGMENT_BYTES), ..Default::default() };
        self.as_root(session, Operation::SetAttributes { inode, set });
        let mut are_made = self.cold_step(inode, ColdStep::Mark);
        let sequence = self.confirm_marks(inode);
        let holders = Vec::from_iter((0..4).map(|number| NodeId([number; 32])));
        let [old, new] = [0, 4].map(|at| Fragment { holder: NodeId([at; 32]), serial: at.into() });
        let commit = || Commit(Content { bytes: 9000, blocks: vec![0b101], ..Content::default() });
        let [plan, moved, given_up, deleted] = [
            StripeStep::Plan(0, new),
            StripeStep::Moved(new),
            StripeStep::Abandon(new),
            StripeStep::Deleted(old),
        ]
        .map(Repair);
        let thawed = Thawed { round: 1, is_held: self.source.one_in(2) };
        let stories = [
            vec![commit(), Released, plan.clone(), moved, deleted],
            vec![commit(), plan, given_up],
            vec![commit(), Released, Thaw { round: 1 }],
            vec![commit(), Released, Thaw { round: 1 }, thawed, Drop],
            vec![Abandon],
            vec![],
        ];
        for (number, story) in (0..).zip(stories) {
            let (start, id) = (u64::from(number) * SEGMENT_BYTES, SegmentId([number; 16]));
            let (end, holders) = (start + SEGMENT_BYTES, holders.clone());
            for step in [Begin { end, tier: TierId(1), sequence, holders }].into_iter().chain(story)
            {
                let now = Moment { version: MapVersion(7), time: Timestamp(self.now) };
                let step = ColdStep::Segment(SegmentChange { start, id, step }, now);
                are_made &= self.cold_step(inode, step);
            }
        }
        self.cold_step(inode, ColdStep::Deleted(SegmentId([4; 16]))) && are_made
    }

    fn round(&mut self) {
        let (epoch, session, client) = (self.epoch, self.source.any(), self.source.any());
        for session in SESSIONS {
            self.apply(&Command::OpenSession { epoch, session, client });
        }
        if !self.source.one_in(4) {
            self.apply(&Command::CatchUp { epoch, session });
        }
        if let Some((steps, _)) = self.journal(session) {
            let sequence = self.log.lines.len() as u64;
            self.apply(&Command::Journal { epoch, session, slot: 1, sequence, steps });
        }
        for theme in THEMES {
            for _ in 0..14 {
                self.focus();
                let is_free = self.source.one_in(5);
                let change = self.change(|one| is_free || theme.contains(&one.word()));
                self.apply(&change);
                if self.source.one_in(4) {
                    let command = self.command();
                    if let CommandReply::GivenAway(Ok(record)) = self.apply(&command) {
                        let adopt = Command::Adopt { epoch: Epoch(0), record, generation: 2 };
                        self.other.apply(&adopt.encode());
                    }
                }
                // A client repeats its request.
                if self.source.one_in(25) {
                    self.apply(&change);
                }
            }
        }
    }
}

pub(super) fn generate(seed: u64) -> [Log; 2] {
    let (epoch, time) = (Epoch(1), Timestamp(1 << 60));
    let mut generator = Generator {
        source: source(seed),
        rules: Namespace::new(1, MinistryId::ROOT),
        log: Log::new(GroupId(1)),
        other: Log::new(GroupId(2)),
        epoch,
        now: time.0,
        inodes: vec![InodeId::ROOT],
        snapshots: BTreeMap::new(),
    };
    let node = generator.source.any();
    generator.other.apply(&Command::barrier(Epoch(0)).encode());
    generator.apply(&Command::Reign { epoch, node, time });
    generator.apply(&Command::Found { epoch, time });
    generator.apply(&Command::AddRanges { epoch, ranges: vec![(InodeId(1), InodeId(1 << 40))] });
    // The other logs pass the lower levels at random.
    let is_of_level_4 = seed % 2 == 1;
    if is_of_level_4 {
        generator.apply(&Command::SetLevel { epoch, level: FeatureLevel::SUPPORTED });
        let session = generator.open_session();
        assert!(generator.cool(session), "seed {seed}: a step for cold data is refused");
        let done = generator.return_with_changes(session);
        assert!(done > Some(1), "seed {seed}: {done:?} unsent changes apply");
    }
    while generator.log.lines.len() < ENTRIES {
        generator.round();
        if is_of_level_4 {
            let session = generator.open_session();
            generator.return_with_changes(session);
            let session = generator.open_session();
            generator.cool(session);
        }
        generator.migrate();
        generator.snapshot();
        generator.suspend();
        generator.copy_entries();
    }
    let epoch = generator.epoch.next();
    generator.apply(&Command::Reign { epoch, node, time });
    let revived = Revived { version: MapVersion(seed), first_number: InodeId(1 << 52) };
    generator.apply(&Command::Revival { epoch, step: RevivalStep::Complete(revived) });
    // A replay compares the last state with the snapshot, so its records count as covered.
    generator.other.digest();
    [generator.log, generator.other]
}
