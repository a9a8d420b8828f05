//! Changes that a client makes itself, in directories that only it uses.
//!
//! The client has a copy of the records of these directories, and changes it with the rules of the
//! ministry ([`Namespace::rehearse`]). It sends the changes later, in order. Every member of the ministry
//! then repeats them ([`Command::Journal`]), with the times and the inode numbers of the client.
//!
//! # Invariants
//!
//! A repeated change has the outcome that the client has got, apart from access times: each step contains
//! a digest of it. The first step with another outcome ends the journal.
//!
//! A client chooses only inode numbers that its session has reserved. They are never assigned again, so
//! file data that was written under such a number never appears in another file.
//!
//! [`Command::Journal`]: crate::Command::Journal

use std::ops::ControlFlow;

use bytes::Bytes;
use ministry_types::format::FeatureLevel;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::leases::{DIRSYNC_XATTR, OwnRecords};
use ministry_types::operations::{JournalStep, Operation, Outcome, Preconditions};
use ministry_types::volumes::VolumeId;
use ministry_types::{
    Caller, ChangeStamp, ClientId, Epoch, FileKind, FsError, InodeId, Layout, SessionId, Timestamp,
    mutant,
};

use crate::posix::data::is_large_inline;
use crate::sessions::Turn;
use crate::sessions::staging::stored_layout;
use crate::state::acl_kinds::AclKind;
use crate::state::claims::Claim;
use crate::state::command::encode;
use crate::state::keys::{self, Kind};
use crate::state::overlay::Overlay;
use crate::state::records::{
    Authorship, DentryRecord, InodeRecord, RangeRecord, Records, Refused, Ruled, SessionRecord,
    Work, read_value,
};
use crate::state::volume_records::VolumeHeader;
use crate::{Affected, CommandReply, Namespace, Scope};

/// Number of inode numbers that a session reserves at a time: enough for the blocks of 4,096 directories.
const RESERVED_AT_ONCE: u64 = 1 << 20;
/// Number of objects that a client's copy counts at the beginning. Removals must not make it negative.
const OBJECTS_IN_COPY: u64 = 1 << 40;

/// Which steps of a journal may be repeated. The first other one ends it.
#[derive(Clone, Copy)]
pub(crate) enum Admission<'a> {
    /// Nobody else has used their inodes.
    All,
    None,
    /// Those whose inodes have not changed since this time.
    UnchangedSince(Timestamp),
    /// Those whose preconditions hold.
    If(&'a [Preconditions]),
}

/// A change that a client has made itself.
#[derive(Debug)]
pub struct Rehearsed {
    /// The reply to the program.
    pub outcome: Outcome,
    /// What the ministry must repeat. `None`: nothing has changed.
    pub step: Option<JournalStep>,
}

/// Returns a number that identifies an outcome. Leaves out what the ministry changes by itself: the access
/// time, and the truncate marks that storage has confirmed. A staged file counts as stored.
fn digest(outcome: &Outcome) -> u64 {
    let mut outcome = outcome.clone();
    if let Outcome::Attributes(of) | Outcome::Written { attributes: of, .. } = &mut outcome {
        of.atime = Timestamp::default();
        if is_large_inline(of) {
            of.layout = stored_layout(of);
        }
        if let Layout::Chunked { truncates, .. } = &mut of.layout {
            truncates.drain(..truncates.len().saturating_sub(1));
        }
    }
    keys::first_cookie(&encode(&outcome))
}

/// Returns the step that announces a staged file. It changes nothing in a copy, and can be sent before earlier steps.
pub fn announcement(inode: InodeId, time: Timestamp) -> JournalStep {
    let (operation, digest) = (Operation::AnnounceStaged { inode }, digest(&Outcome::Done));
    JournalStep { caller: Caller::root(), time, number: None, operation, digest }
}

impl Namespace {
    /// Prepares an empty copy of the state for changes of this session.
    pub fn begin_copy(&self, copy: &mut Overlay<'_>, session: SessionId) {
        let record = SessionRecord { client: ClientId::default() };
        copy.put(self.keys.session(session), encode(&record));
        copy.put(self.keys.object_count(), encode(&OBJECTS_IN_COPY));
        copy.put(self.keys.volume_header(), encode(&VolumeHeader::default()));
    }

    /// Adds inode numbers to a copy.
    pub fn add_numbers(&self, copy: &mut Overlay<'_>, first: InodeId, end: InodeId) {
        copy.put(self.keys.range(first), encode(&RangeRecord { end, next: first }));
    }

    /// Adds the record of a new directory to a copy.
    pub fn add_directory(&self, copy: &mut Overlay<'_>, directory: InodeId, record: Vec<u8>) {
        copy.put(self.keys.inode(directory), record);
    }

    /// Makes a change in a client's copy.
    pub fn rehearse(
        &self,
        copy: &mut Overlay<'_>,
        session: SessionId,
        caller: &Caller,
        time: Timestamp,
        operation: &Operation,
    ) -> Result<Result<Rehearsed, FsError>, KvError> {
        let stamp = ChangeStamp { time, epoch: Epoch(0) };
        let attempt =
            self.attempt(copy, caller, stamp, |work| work.carry_out_step(session, operation))?;
        let outcome = match attempt {
            Ok(outcome) => outcome,
            Err(Refused::Fs(error)) => return Ok(Err(error)),
            Err(Refused::Elsewhere(_)) => return Ok(Err(FsError::Stale)),
        };
        let number = match &outcome {
            Outcome::Attributes(of) if operation.is_creation() => Some(of.inode),
            _ => None,
        };
        let has_changed = !matches!(outcome, Outcome::Conflict { .. } | Outcome::NotInline { .. });
        let step = has_changed.then(|| JournalStep {
            caller: caller.clone(),
            time,
            number,
            operation: operation.clone(),
            digest: digest(&outcome),
        });
        Ok(Ok(Rehearsed { outcome, step }))
    }

    /// Repeats the changes of a client. The third part of `slot` is the sequence number.
    pub(crate) fn journal(
        &self,
        state: &mut Overlay<'_>,
        epoch: Epoch,
        slot: (SessionId, u32, u64),
        steps: &[JournalStep],
        received: Option<Timestamp>,
    ) -> Result<CommandReply, KvError> {
        if !self.records(state).has_session(slot.0)? {
            return Ok(CommandReply::UnknownSession);
        }
        let admission = self.records(state).unless_late(slot.0, Admission::All)?;
        self.repeat_all(state, epoch, slot, steps, received, admission)
    }

    /// Returns what a step needs of the state, so that its client can send it after others have been served.
    pub fn preconditions(
        &self,
        state: &dyn KvRead,
        operation: &Operation,
    ) -> Result<Preconditions, KvError> {
        let mut found = Preconditions::new();
        for inode in self.affected(state, operation)?.inodes() {
            found.extend(self.attributes(state, inode)?.map(|of| (inode, of.ctime)));
        }
        Ok(found)
    }

    /// Returns whether the step at a position may be repeated.
    fn admits(
        &self,
        state: &dyn KvRead,
        admission: Admission<'_>,
        (position, step): (usize, &JournalStep),
    ) -> Result<bool, KvError> {
        let found = || self.preconditions(state, &step.operation);
        let is_unchanged = match admission {
            Admission::All => return Ok(true),
            Admission::None => return Ok(false),
            // Its own steps have earlier times.
            Admission::UnchangedSince(since) => found()?.iter().all(|(_, ctime)| *ctime < since),
            Admission::If(all) => match all.get(position) {
                Some(expected) => self.is_as_expected(state, &step.operation, expected)?,
                None => false,
            },
        };
        Ok(is_unchanged || mutant!("late-journal-overwrites-others"))
    }

    /// Returns whether nobody has changed what an operation affects. Each change raises `ctime`, whatever the clocks say.
    ///
    /// The `ctime` of a directory also rises for other names, so only the objects behind the operation's own names count.
    /// The operation itself then checks the permissions, and that a new name is free.
    fn is_as_expected(
        &self,
        state: &dyn KvRead,
        operation: &Operation,
        expected: &Preconditions,
    ) -> Result<bool, KvError> {
        let found = self.preconditions(state, operation)?;
        if self.records(state).level()? < FeatureLevel::CONFLICTS_BY_NAME {
            return Ok(found == *expected);
        }
        let mut directories = Vec::from_iter(Affected::names(operation).into_iter().map(|of| of.0));
        if let Operation::CreateUnnamed { parent, .. } = operation {
            directories.push(*parent);
        }
        let counted = |(inode, ctime): &(InodeId, Timestamp)| {
            (*inode, (!directories.contains(inode)).then_some(*ctime))
        };
        Ok(found.iter().map(counted).eq(expected.iter().map(counted)))
    }

    /// As [`Namespace::journal`], for a session that is open or suspended.
    pub(crate) fn repeat_all(
        &self,
        state: &mut Overlay<'_>,
        epoch: Epoch,
        (session, slot, sequence): (SessionId, u32, u64),
        steps: &[JournalStep],
        received: Option<Timestamp>,
        admission: Admission<'_>,
    ) -> Result<CommandReply, KvError> {
        let records = self.records(state);
        match records.turn(session, slot, sequence)? {
            Turn::New => {}
            Turn::Again(reply) => return Ok(CommandReply::Change(reply)),
            Turn::Stale => return Ok(CommandReply::StaleSequence),
        }
        let (mut done, mut error) = (0, None);
        let table = self.transactions(state)?;
        let has_locks = !table.locks().is_empty()
            || self.frozen(state)?.is_some()
            || records.labelling()?.is_some();
        for (position, step) in steps.iter().enumerate() {
            // A link by number can lock a new file without a recall of its directory.
            if !self.admits(state, admission, (position, step))?
                || (has_locks && self.scope(state, &table, &step.operation)? == Scope::Locked)
            {
                error = Some(FsError::Stale);
                break;
            }
            let stamp = ChangeStamp { time: step.time, epoch };
            // Step by step, so that a later one sees that no snapshot has a new file.
            let repeated = self.versioning(state, |state| {
                self.attempt(state, &step.caller, stamp, |work| {
                    work.received = received;
                    work.authorship = Authorship::Caller(session);
                    work.repeat(session, step)
                })
            })?;
            match repeated {
                Ok(()) => done += 1,
                Err(Refused::Fs(refused)) => error = Some(refused),
                Err(Refused::Elsewhere(_)) => error = Some(FsError::CrossMinistry),
            }
            if error.is_some() {
                break;
            }
        }
        let reply = Ok(Outcome::Journaled { done, error });
        self.keep_reply(state, session, slot, sequence, &reply);
        Ok(CommandReply::Change(reply))
    }

    /// Returns the record of a directory that a client can have for itself: it is empty, and no records
    /// belong to it. `None` also if the journals of the client are rejected.
    pub fn new_directory(
        &self,
        state: &dyn KvRead,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Option<Vec<u8>>, KvError> {
        if self.records(state).is_late(session)? || self.records(state).is_being_labelled(inode)? {
            return Ok(None);
        }
        let Some(record) = self.records(state).inode_here(inode)? else { return Ok(None) };
        // Numbers from a block of the ministry are not reserved for the client.
        let is_empty = record.directory.as_ref().is_some_and(|directory| {
            directory.entries == 0 && directory.numbers_next >= directory.numbers_end
        });
        let is_plain = record.acls == Default::default() && record.xattr_bytes == 0;
        let is_new = is_empty && is_plain && !record.capability && !record.is_removed();
        Ok(is_new.then(|| encode(&record)))
    }

    /// Returns the kind of an existing object, if a client can get it for itself.
    pub fn ownable_kind(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
    ) -> Result<Option<FileKind>, KvError> {
        Ok(self.ownable(state, inode)?.map(|record| record.attributes.kind))
    }

    fn ownable(&self, state: &dyn KvRead, inode: InodeId) -> Result<Option<InodeRecord>, KvError> {
        let records = self.records(state);
        let record = records.inode_here(inode)?.filter(|record| !record.is_removed());
        let Some(record) = record else { return Ok(None) };
        // Renames may have to wait, which a journal cannot. The copy of a file would lack its flags.
        if records.is_being_labelled(inode)? || records.has_flags(&record)? {
            return Ok(None);
        }
        if !record.is_directory() {
            return Ok(Some(record));
        }
        // All paths lead through the root, so a client that dies with it would delay everybody.
        let is_possible = inode != InodeId::ROOT
            && records.kept_xattr(&record, DIRSYNC_XATTR)?.is_none()
            && !records.holds_ephemerals(&record)?;
        Ok(is_possible.then_some(record))
    }

    /// Returns the records of an existing object for the copy of a client, if it can get the object for itself. A directory
    /// with more than `entries_max` entries comes without them.
    pub fn own_records(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
        entries_max: u32,
    ) -> Result<Option<OwnRecords>, KvError> {
        // An existing object comes without its content and its backlinks.
        crate::state::keys::covers!(leased: true, in_copy: true
            => Inode | Content | Dentry | Backlink | AclAccess | AclDefault | Xattr | Label);
        let Some(mut record) = self.ownable(state, inode)? else { return Ok(None) };
        let (keys, mut records) = (self.keys, Vec::new());
        for kind in AclKind::ALL.into_iter().filter(|kind| record.acls.has(*kind)) {
            let key = keys.acl(inode, kind);
            records.extend(state.get(&key)?.map(|value| (key.into(), value.into())));
        }
        if let Some(directory) = &mut record.directory {
            // Numbers from a block of the ministry are not reserved for the client.
            directory.numbers_next = directory.numbers_end;
            let names = (keys.dentry(inode, 0), keys.dentry(inode, u64::MAX));
            let names = (directory.entries <= entries_max.into()).then_some(names);
            for range in names.into_iter().chain([keys.xattrs(inode)]) {
                self.records(state).each(&range, |key, value| {
                    records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    Ok(ControlFlow::Continue(()))
                })?;
            }
        }
        let volume = Some(self.volume_of(state, inode)?).filter(|of| *of != VolumeId::ROOT);
        records.extend(volume.map(|of| (keys.label(inode).into(), encode(&of).into())));
        records.push((keys.inode(inode).into(), encode(&record).into()));
        Ok(Some(OwnRecords { inode, is_directory: record.is_directory(), records, filter: None }))
    }

    /// Returns the files among the `count` entries of a directory that follow a cookie. The first entry follows the last.
    pub fn files_after(
        &self,
        state: &dyn KvRead,
        directory: InodeId,
        cookie: u64,
        count: usize,
    ) -> Result<Vec<InodeId>, KvError> {
        let (mut files, mut left) = (Vec::new(), count);
        for (from, to) in [(cookie + 1, u64::MAX), (0, cookie)] {
            let names = (self.keys.dentry(directory, from), self.keys.dentry(directory, to));
            self.records(state).each(&names, |key, value| {
                let Some(fewer) = left.checked_sub(1) else { return Ok(ControlFlow::Break(())) };
                left = fewer;
                let dentry: DentryRecord = read_value(key, value)?;
                files.extend((dentry.kind != FileKind::Directory).then_some(dentry.inode));
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(files)
    }

    /// Returns whether a session has reserved an inode number.
    pub fn is_reserved(
        &self,
        state: &dyn KvRead,
        session: SessionId,
        number: InodeId,
    ) -> Result<bool, KvError> {
        self.records(state).is_reserved(session, number)
    }

    /// Returns how many inode numbers are free for the blocks of directories.
    pub fn free_numbers(&self, state: &dyn KvRead) -> Result<u64, KvError> {
        let mut free = 0;
        self.records(state).each(&self.keys.ranges(), |key, value| {
            let range: RangeRecord = read_value(key, value)?;
            free += range.end.0.saturating_sub(range.next.0);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(free)
    }

    /// Returns the objects that have a name in a directory.
    pub fn children(
        &self,
        state: &dyn KvRead,
        directory: InodeId,
    ) -> Result<Vec<(InodeId, FileKind)>, KvError> {
        let names = (self.keys.dentry(directory, 0), self.keys.dentry(directory, u64::MAX));
        let mut found = Vec::new();
        self.records(state).each(&names, |key, value| {
            let dentry: DentryRecord = read_value(key, value)?;
            found.push((dentry.inode, dentry.kind));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Returns the directories that have a name of an object.
    pub fn parents(&self, state: &dyn KvRead, inode: InodeId) -> Result<Vec<InodeId>, KvError> {
        let record = self.records(state).inode_here(inode)?;
        if let Some(directory) = record.and_then(|record| record.directory) {
            return Ok(vec![directory.parent]);
        }
        let mut found = Vec::new();
        self.records(state).each(&self.keys.backlinks(inode), |key, _| {
            found.extend(keys::number_before_last(key).map(InodeId));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Returns the key ranges of all records that a copy can have about an inode.
    pub fn records_about(&self, session: SessionId, inode: InodeId) -> Vec<(Vec<u8>, Vec<u8>)> {
        let awaited = self.keys.awaited(session, inode);
        let end = [awaited.as_slice(), &[0]].concat();
        let of_inode = Kind::with(|of| of.in_copy).map(|kind| self.keys.all_of(kind, inode));
        of_inode.chain([(awaited, end)]).collect()
    }
}

impl Records<'_> {
    /// Others may have used the directories of a late session, and nothing tells whether they have.
    pub(crate) fn unless_late<'a>(
        &self,
        session: SessionId,
        admission: Admission<'a>,
    ) -> Result<Admission<'a>, KvError> {
        Ok(if self.is_late(session)? { Admission::None } else { admission })
    }

    pub(crate) fn is_reserved(&self, session: SessionId, number: InodeId) -> Result<bool, KvError> {
        let reserved: Vec<(InodeId, InodeId)> =
            self.read(&self.keys.reserved(session))?.unwrap_or_default();
        Ok(reserved.iter().any(|(first, end)| (*first..*end).contains(&number)))
    }
}

impl Work<'_> {
    /// Repeats one change of a client. Fails if it has another outcome.
    fn repeat(&mut self, session: SessionId, step: &JournalStep) -> Ruled<()> {
        if let Some(number) = step.number {
            let records = self.records();
            if !records.is_reserved(session, number)? || records.inode_here(number)?.is_some() {
                return Err(FsError::Invalid.into());
            }
            self.number = Some(number);
            if matches!(step.operation, Operation::Create { kind: FileKind::Directory, .. }) {
                self.add_claim(session, Claim::Directory(number))?;
            }
        }
        let outcome = self.carry_out_step(session, &step.operation)?;
        if digest(&outcome) == step.digest { Ok(()) } else { Err(FsError::Damaged.into()) }
    }

    /// Carries out an operation of a journal. Some operations are possible only there.
    fn carry_out_step(&mut self, session: SessionId, operation: &Operation) -> Ruled<Outcome> {
        match *operation {
            Operation::AnnounceStaged { inode } => self.announce_staged(session, inode),
            Operation::WriteStaged { inode, offset, ref data } => {
                self.write_staged(session, inode, offset, data)
            }
            Operation::WriteStored { inode, offset, length } => {
                self.write_stored(session, inode, offset, length)
            }
            Operation::RemoveTree { .. } | Operation::Trash(_) | Operation::Coordination(_) => {
                Err(FsError::Invalid.into())
            }
            _ => self.carry_out(session, operation),
        }
    }

    /// Reserves inode numbers for a session.
    pub(crate) fn reserve_numbers(&mut self, session: SessionId) -> Ruled<Outcome> {
        let key = self.keys.reserved(session);
        let mut reserved: Vec<(InodeId, InodeId)> = self.records().read(&key)?.unwrap_or_default();
        let (first, end) = self.take_block(RESERVED_AT_ONCE)?;
        reserved.push((first, end));
        self.write(key, &reserved);
        Ok(Outcome::Numbers { first, end })
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::kv::{Kv, MemoryKv};
    use ministry_types::operations::{RenameMode, SetAttributes, WriteAt};
    use ministry_types::{MinistryId, NodeId};
    use proptest::prelude::*;

    use super::*;
    use crate::Command;

    const SESSION: SessionId = SessionId([1; 16]);
    const EPOCH: Epoch = Epoch(1);

    /// The state of a ministry, or the copy of a client.
    struct Side {
        rules: Namespace,
        kv: MemoryKv,
    }

    impl Side {
        fn new() -> Side {
            Side { rules: Namespace::new(1, MinistryId(1)), kv: MemoryKv::default() }
        }

        fn edit<T>(&self, edit: impl FnOnce(&Namespace, &mut Overlay<'_>) -> T) -> T {
            let view = self.kv.view();
            let mut overlay = Overlay::new(&*view);
            let result = edit(&self.rules, &mut overlay);
            self.kv.write(overlay.into_batch()).unwrap();
            result
        }

        fn apply(&self, command: &Command) -> CommandReply {
            self.edit(|rules, state| rules.apply(state, command).unwrap())
        }

        fn change(&self, sequence: u64, operation: Operation) -> Outcome {
            let (caller, time) = (Caller::root(), Timestamp(sequence as i64));
            let (epoch, session, slot) = (EPOCH, SESSION, 0);
            let change =
                Command::Change { epoch, session, slot, sequence, caller, time, operation };
            match self.apply(&change) {
                CommandReply::Change(Ok(outcome)) => outcome,
                other => panic!("{other:?}"),
            }
        }

        fn journal(&self, sequence: u64, steps: Vec<JournalStep>) -> (u32, Option<FsError>) {
            let (epoch, session, slot) = (EPOCH, SESSION, 1);
            match self.apply(&Command::Journal { epoch, session, slot, sequence, steps }) {
                CommandReply::Change(Ok(Outcome::Journaled { done, error })) => (done, error),
                other => panic!("{other:?}"),
            }
        }
    }

    /// Returns a ministry with a new directory, and the copy of the client that has created it.
    fn begin() -> (Side, Side, InodeId) {
        let (ministry, copy) = (Side::new(), Side::new());
        let (epoch, session, node) = (EPOCH, SESSION, NodeId([1; 32]));
        for command in [
            Command::Reign { epoch, node, time: Timestamp(1) },
            Command::AddRanges { epoch, ranges: vec![(InodeId(0), InodeId(1 << 40))] },
            Command::Found { epoch, time: Timestamp(1) },
            Command::OpenSession { epoch, session, client: ClientId::default() },
        ] {
            assert_eq!(ministry.apply(&command), CommandReply::Done);
        }
        let Outcome::Attributes(directory) =
            ministry.change(1, create(InodeId::ROOT, 0, FileKind::Directory))
        else {
            panic!("no directory")
        };
        let directory = directory.inode;
        let reserve = Operation::ReserveNumbers { inode: directory };
        let Outcome::Numbers { first, end } = ministry.change(2, reserve) else {
            panic!("no numbers")
        };
        let record =
            ministry.rules.new_directory(&ministry.kv, SESSION, directory).unwrap().unwrap();
        copy.edit(|rules, copy| {
            rules.begin_copy(copy, SESSION);
            rules.add_numbers(copy, first, end);
            rules.add_directory(copy, directory, record);
        });
        (ministry, copy, directory)
    }

    fn name(number: u8) -> Vec<u8> {
        vec![b'a' + number]
    }

    fn create(parent: InodeId, number: u8, kind: FileKind) -> Operation {
        let (permissions, umask, device, target) = (0o755, 0, 0, Vec::new());
        Operation::Create { parent, name: name(number), kind, permissions, umask, device, target }
    }

    /// Picks an object that the copy has.
    fn pick(objects: &[InodeId], number: u8) -> InodeId {
        objects[usize::from(number) % objects.len()]
    }

    /// Returns an operation on the directories and objects of the copy.
    fn operation(objects: &[InodeId], choice: (u8, u8, u8, u8)) -> Operation {
        let (what, one, other, number) = choice;
        let (parent, inode) = (pick(objects, one), pick(objects, other));
        match what % 10 {
            0 | 1 => create(parent, number, FileKind::Regular),
            2 => create(parent, number, FileKind::Directory),
            3 => Operation::Unlink { parent, name: name(number) },
            4 => Operation::RemoveDirectory { parent, name: name(number) },
            5 => {
                let (new_parent, new_name) = (pick(objects, other), name(number / 2));
                let (name, mode) = (name(number), RenameMode::Replace);
                Operation::Rename { parent, name, new_parent, new_name, mode }
            }
            6 => Operation::Link { inode, parent, name: name(number) },
            7 => {
                // Sizes above 4 KiB are in chunks.
                let size = Some(u64::from(number) * 1500);
                Operation::SetAttributes {
                    inode,
                    set: SetAttributes { size, ..Default::default() },
                }
            }
            8 => Operation::WriteInline { inode, at: WriteAt::End, data: vec![number; 9].into() },
            _ => Operation::Access { inode },
        }
    }

    proptest! {
        #[test]
        fn the_ministry_gets_what_the_client_has_made(
            choices in prop::collection::vec(any::<(u8, u8, u8, u8)>(), 1..60), batch in 1usize..20,
        ) {
            let (ministry, copy, directory) = begin();
            let (mut objects, mut steps) = (vec![directory], Vec::new());
            for (time, choice) in choices.into_iter().enumerate() {
                let choice = (choice.0, choice.1, choice.2, choice.3 % 8);
                let (operation, time) = (operation(&objects, choice), Timestamp(10 + time as i64));
                let caller = Caller::root();
                let rehearsed = copy.edit(|rules, copy| {
                    rules.rehearse(copy, SESSION, &caller, time, &operation).unwrap()
                });
                let Ok(Rehearsed { outcome, step }) = rehearsed else { continue };
                if let (Outcome::Attributes(of), Operation::Create { .. }) = (&outcome, &operation) {
                    objects.push(of.inode);
                }
                steps.extend(step);
            }
            for (sequence, steps) in (1..).zip(steps.chunks(batch)) {
                let done = (steps.len() as u32, None);
                // Storage confirms truncations meanwhile.
                let cuts = objects.iter().map(|object| (*object, u64::MAX)).collect();
                ministry.apply(&Command::TruncatesDone { epoch: EPOCH, done: cuts });
                prop_assert_eq!(ministry.journal(sequence, steps.to_vec()), done);
                prop_assert_eq!(ministry.journal(sequence, steps.to_vec()), done, "it is repeated");
            }
            for object in objects {
                let attributes = |side: &Side| {
                    let found = side.rules.attributes(&side.kv, object).unwrap();
                    found.map(|of| digest(&Outcome::Attributes(of)))
                };
                prop_assert_eq!(attributes(&ministry), attributes(&copy));
                let names = copy.rules.children(&copy.kv, object).unwrap();
                prop_assert_eq!(ministry.rules.children(&ministry.kv, object).unwrap(), names);
            }
        }
    }

    #[test]
    fn a_client_that_a_minister_has_not_waited_for_can_send_no_journal_until_it_catches_up() {
        let (ministry, copy, directory) = begin();
        let operation = create(directory, 0, FileKind::Regular);
        let made = copy.edit(|rules, copy| {
            rules.rehearse(copy, SESSION, &Caller::root(), Timestamp(10), &operation).unwrap()
        });
        let without = Command::BeginWithout { epoch: EPOCH, sessions: vec![SESSION] };
        assert_eq!(ministry.apply(&without), CommandReply::Done);
        let steps = vec![made.unwrap().step.unwrap()];
        assert_eq!(ministry.journal(1, steps.clone()), (0, Some(FsError::Stale)));
        let given = ministry.rules.new_directory(&ministry.kv, SESSION, directory);
        assert_eq!(given.unwrap(), None);

        let caught_up = Command::CatchUp { epoch: EPOCH, session: SESSION };
        assert_eq!(ministry.apply(&caught_up), CommandReply::Done);
        assert_eq!(ministry.journal(1, steps.clone()), (0, Some(FsError::Stale)), "a late copy");
        assert_eq!(ministry.journal(2, steps), (1, None));
    }

    #[test]
    fn numbers_that_are_not_reserved_and_other_outcomes_end_the_journal() {
        let (ministry, copy, directory) = begin();
        let caller = Caller::root();
        let mut steps: Vec<JournalStep> = (0..3)
            .map(|number| {
                let operation = create(directory, number, FileKind::Regular);
                let time = Timestamp(10 + i64::from(number));
                let made = copy.edit(|rules, copy| {
                    rules.rehearse(copy, SESSION, &caller, time, &operation).unwrap()
                });
                made.unwrap().step.unwrap()
            })
            .collect();
        let good = steps.clone();
        steps[1].number = Some(InodeId(7));
        assert_eq!(ministry.journal(1, steps.clone()), (1, Some(FsError::Invalid)));
        steps = good[1..].to_vec();
        steps[1].digest ^= 1;
        assert_eq!(ministry.journal(2, steps), (1, Some(FsError::Damaged)));
        assert_eq!(ministry.journal(3, good[1..2].to_vec()), (0, Some(FsError::Invalid)));
        assert_eq!(ministry.journal(4, good[2..].to_vec()), (1, None));
    }
}
