//! Applies commands to the state.
//!
//! Every member of a ministry calls this for each log entry, in order.
//!
//! # Invariants
//!
//! The reply and the new records depend only on the command and the old records. A rejected command
//! changes no records except the reply in its slot. If the state cannot be read, the result is an
//! error, and the caller must not write anything of the batch.

use std::ops::ControlFlow;

use ministry_types::format::FeatureLevel;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::KvError;
use ministry_types::locks::LockLease;
use ministry_types::operations::{Operation, Outcome};
use ministry_types::{
    Attributes, Caller, ChangeStamp, Epoch, FileKind, FsError, InodeId, Layout, SessionId,
    Timestamp,
};

use crate::locks::lock_table::{Holder, Wanted};
use crate::locks::ranges::Span;
use crate::posix::create::New;
use crate::posix::data::{MovedOut, WriteOrigin};
use crate::posix::rename::Target;
use crate::sessions::Turn;
use crate::state::acl_kinds::AclsKept;
use crate::state::claims::Claim;
use crate::state::command::{Command, CommandReply, encode};
use crate::state::overlay::Overlay;
use crate::state::records::{
    Authorship, DirectoryRecord, Fault, InodeRecord, RangeRecord, Refused, ReignRecord, Remote,
    Ruled, Work, read_number, read_value,
};
use crate::{Namespace, RequestKey, Scope, SuspensionStep};

/// A change of the name space, with its session, slot and sequence.
struct Change<'a> {
    session: SessionId,
    slot: u32,
    sequence: u64,
    caller: &'a Caller,
    stamp: ChangeStamp,
    operation: &'a Operation,
    /// Whether the disk has space for a change that adds to the state.
    has_room: bool,
}

/// Separates rejections, which are replies, from a state that cannot be read, which is an error.
fn settle<T>(ruled: Ruled<T>) -> Result<Result<T, Refused>, KvError> {
    match ruled {
        Ok(value) => Ok(Ok(value)),
        Err(Fault::Fs(error)) => Ok(Err(Refused::Fs(error))),
        Err(Fault::Elsewhere(owner)) => Ok(Err(Refused::Elsewhere(owner))),
        Err(Fault::Kv(error)) => Err(error),
    }
}

impl Namespace {
    /// Applies a command. The next command sees its changes in `state`.
    pub fn apply(
        &self,
        state: &mut Overlay<'_>,
        command: &Command,
    ) -> Result<CommandReply, KvError> {
        self.counting_usage(state, |state| match command.untraced() {
            // Its records bring their versions along.
            Command::Migration { .. } => self.dispatch(state, command),
            _ => self.versioning(state, |state| self.dispatch(state, command)),
        })
    }

    fn dispatch(
        &self,
        state: &mut Overlay<'_>,
        command: &Command,
    ) -> Result<CommandReply, KvError> {
        if let Command::Traced { command, .. } = command {
            return self.dispatch(state, command);
        }
        let current = self.reign(state)?.map_or(Epoch(0), |(epoch, _)| epoch);
        if let Command::Reign { epoch, node, time } = command {
            if *epoch <= current {
                return Ok(CommandReply::StaleReign { current });
            }
            let reign = ReignRecord { epoch: *epoch, node: *node, since: *time };
            state.put(self.keys.reign(), encode(&reign));
            return Ok(CommandReply::Done);
        }
        if command.epoch() != current {
            return Ok(CommandReply::StaleReign { current });
        }
        if let Command::Settle { unlogged, then, .. } | Command::SettleBy { unlogged, then, .. } =
            command
        {
            let users =
                if let Command::SettleBy { users, .. } = command { &users[..] } else { &[] };
            self.settle(state, unlogged, users)?;
            return match then {
                Some(command) => self.dispatch(state, command),
                None => Ok(CommandReply::Done),
            };
        }
        let (change, has_room) = match command {
            Command::WithoutRoom { change, .. } => (&**change, false),
            other => (other, true),
        };
        if let Command::Change { session, slot, sequence, caller, time, operation, .. } = change {
            let (session, slot, sequence) = (*session, *slot, *sequence);
            let stamp = ChangeStamp { time: *time, epoch: current };
            let change = Change { session, slot, sequence, caller, stamp, operation, has_room };
            return self.change(state, &change);
        }
        if let Command::SetLevel { level, .. }
        | Command::JournalAt { level, .. }
        | Command::JournalReceived { level, .. } = command
        {
            self.check_level(*level)?;
        }
        if let Command::Journal { session, slot, sequence, steps, .. } = command {
            return self.at_level(state, FeatureLevel::UNRECORDED, |rules, state| {
                rules.journal(state, current, (*session, *slot, *sequence), steps, None)
            });
        }
        if let Command::JournalAt { level, request, steps, .. } = command {
            return self.at_level(state, *level, |rules, state| {
                rules.journal(state, current, *request, steps, None)
            });
        }
        if let Command::JournalReceived { level, request, steps, time, .. } = command {
            return self.at_level(state, *level, |rules, state| {
                rules.journal(state, current, *request, steps, Some(*time))
            });
        }
        if let Command::Suspension {
            session,
            step:
                step @ (SuspensionStep::Journal { level, slot, steps, time, .. }
                | SuspensionStep::ConditionalJournal { level, slot, steps, time, .. }),
            ..
        } = command
        {
            self.check_level(*level)?;
            let (root, stamp) = (&Caller::root(), ChangeStamp { time: *time, epoch: current });
            let begun =
                self.attempt(state, root, stamp, |work| work.change_suspension(*session, step))?;
            if !matches!(begun, Ok(CommandReply::Done)) {
                return Ok(CommandReply::UnknownSession);
            }
            let admission = self.records(state).admission(*session, step)?;
            let reply = self.at_level(state, *level, |rules, state| {
                rules.repeat_all(
                    state,
                    current,
                    (*session, slot.0, slot.1),
                    steps,
                    Some(*time),
                    admission,
                )
            })?;
            return self
                .attempt(state, root, stamp, |work| work.stop_waiting_for(*session))
                .map(|_| reply);
        }
        if let Command::WriteAgain { caller, stamp, operation, session, .. } = command {
            let again = self.attempt(state, caller, *stamp, |work| {
                work.authorship = Authorship::Caller(*session);
                work.write_again(*session, operation)
            })?;
            return Ok(match again {
                Ok(()) => CommandReply::Done,
                Err(Refused::Fs(error)) => CommandReply::Change(Err(error)),
                Err(Refused::Elsewhere(owner)) => CommandReply::Elsewhere { owner },
            });
        }
        if let Command::Transaction { step, .. } = command {
            return self.apply_transaction(state, current, step);
        }
        if let Command::Redirect { request, .. } = command {
            let known = self.known_reply(state, *request)?;
            return Ok(known.unwrap_or_else(|| self.redirect(state, *request)));
        }
        if let Command::GiveAway { inode, .. } = command
            && (self.transactions(state)?.is_locked(*inode) || self.frozen(state)?.is_some())
        {
            return Ok(CommandReply::Retry);
        }
        let root = Caller::root();
        let transfers = matches!(command, Command::GiveAway { .. } | Command::Adopt { .. });
        let stamp = ChangeStamp { time: Timestamp::default(), epoch: current };
        let attempt = self.attempt(state, &root, stamp, |work| work.administer(command));
        Ok(match attempt? {
            Ok(reply) => reply,
            Err(Refused::Fs(error)) if transfers => CommandReply::GivenAway(Err(error)),
            Err(Refused::Fs(error)) => CommandReply::Change(Err(error)),
            Err(Refused::Elsewhere(owner)) => CommandReply::Elsewhere { owner },
        })
    }

    /// Runs `carry_out` in an overlay, and keeps its changes only if it succeeds.
    pub(crate) fn attempt<T>(
        &self,
        state: &mut Overlay<'_>,
        caller: &Caller,
        ChangeStamp { time, epoch }: ChangeStamp,
        carry_out: impl FnOnce(&mut Work<'_>) -> Ruled<T>,
    ) -> Result<Result<T, Refused>, KvError> {
        let (keys, state_after) = (self.keys, Overlay::new(state));
        let mut work = Work {
            keys,
            state: state_after,
            caller,
            time,
            epoch: self.rules.recorded_epoch(epoch),
            rules: self.rules,
            number: None,
            received: None,
            authorship: Authorship::Cluster,
            remote: Remote::default(),
        };
        let settled = settle(carry_out(&mut work))?;
        if settled.is_ok() {
            work.post_events(self.hidden_level)?;
            let changes = work.state.into_changes();
            state.take(changes);
        }
        Ok(settled)
    }

    /// Returns the reply to a request that is not new.
    fn known_reply(
        &self,
        state: &Overlay<'_>,
        request: RequestKey,
    ) -> Result<Option<CommandReply>, KvError> {
        let ((session, slot, sequence), records) = (request, self.records(state));
        if !records.has_session(session)? {
            return Ok(Some(CommandReply::UnknownSession));
        }
        Ok(match records.turn(session, slot, sequence)? {
            Turn::New => None,
            Turn::Again(_) if self.is_unfinished(state, request)? => Some(CommandReply::Retry),
            Turn::Again(reply) => Some(CommandReply::Change(reply)),
            Turn::Stale => Some(CommandReply::StaleSequence),
        })
    }

    /// Uses the slot, so that a late copy of the request has no effect when the inode is back.
    fn redirect(
        &self,
        state: &mut Overlay<'_>,
        (session, slot, sequence): RequestKey,
    ) -> CommandReply {
        self.keep_reply(state, session, slot, sequence, &Ok(Outcome::NotHere));
        CommandReply::Change(Ok(Outcome::NotHere))
    }

    fn change(
        &self,
        state: &mut Overlay<'_>,
        change: &Change<'_>,
    ) -> Result<CommandReply, KvError> {
        let Change { session, slot, sequence, .. } = *change;
        let has_slot = !change.operation.is_sessionless();
        if has_slot && let Some(reply) = self.known_reply(state, (session, slot, sequence))? {
            return Ok(reply);
        }
        let records = self.records(state);
        if self.scope(state, &self.transactions(state)?, change.operation)? != Scope::Local
            && records.level()? >= FeatureLevel::TRANSACTIONS
        {
            return Ok(CommandReply::Retry);
        }
        if self.is_misrouted(state, change.operation)?
            && records.level()? >= FeatureLevel::TRANSACTIONS
        {
            return Ok(match has_slot {
                true => self.redirect(state, (session, slot, sequence)),
                false => CommandReply::Retry,
            });
        }
        let attempt = self.attempt(state, change.caller, change.stamp, |work| {
            work.authorship = Authorship::of(session, change.operation);
            let outcome = match change.has_room {
                true => work.carry_out(session, change.operation)?,
                false => work.carry_out_without_room(session, change.operation)?,
            };
            if Claim::comes_with(change.operation)
                && let Some(claim) = Claim::of_outcome(&outcome)
            {
                work.add_claim(session, claim)?;
            }
            Ok(outcome)
        });
        let reply = match attempt? {
            Ok(outcome) => Ok(outcome),
            Err(Refused::Fs(error)) => Err(error),
            // The slot keeps no reply: the client repeats the change at the owner, with another
            // number.
            Err(Refused::Elsewhere(owner)) => return Ok(CommandReply::Elsewhere { owner }),
        };
        if has_slot {
            self.keep_reply(state, session, slot, sequence, &reply);
        }
        Ok(CommandReply::Change(reply))
    }
}

impl Work<'_> {
    /// Applies all commands except reigns, changes and unlogged writes.
    fn administer(&mut self, command: &Command) -> Ruled<CommandReply> {
        self.remote.is_copy = matches!(
            command,
            Command::Migration { .. } | Command::GiveAway { .. } | Command::Adopt { .. }
        );
        match command {
            Command::Reign { .. }
            | Command::Change { .. }
            | Command::Settle { .. }
            | Command::SettleBy { .. }
            | Command::WithoutRoom { .. }
            | Command::Traced { .. }
            | Command::WriteAgain { .. }
            | Command::Transaction { .. }
            | Command::Redirect { .. }
            | Command::JournalAt { .. }
            | Command::JournalReceived { .. }
            | Command::Journal { .. } => {
                unreachable!("`Namespace::apply` handles these")
            }
            Command::CompareStates { .. } => {}
            Command::CountUsage { inodes, .. } => self.count_usage(*inodes)?,
            Command::ExpireTrash { time, keys, .. } => self.expire_trash(keys, *time)?,
            Command::Migration { step, .. } => return self.migrate(step),
            Command::Removal { time, step, .. } => {
                self.time = *time;
                return self.take_apart(step);
            }
            Command::Feed { step, .. } => self.feed(step)?,
            Command::Revival { step, .. } => self.revive(step)?,
            Command::Volume { step, .. } => return self.change_volumes(step),
            Command::Snapshot { step, .. } => return self.change_snapshots(step),
            Command::Cold { inode, step, .. } => return self.change_cold(*inode, step),
            Command::Suspension { session, step, .. } => {
                return self.change_suspension(*session, step);
            }
            Command::SetLevel { level, .. } => self.set_level(*level)?,
            Command::Found { time, .. } => self.found(*time)?,
            Command::AddRanges { ranges, .. } => self.add_ranges(ranges)?,
            Command::OpenSession { session, client, .. } => {
                if !self.open_session(*session, *client)? {
                    return Ok(CommandReply::UnknownSession);
                }
            }
            Command::EndSession { session, .. } => self.end_session(*session)?,
            Command::ConfirmClosed { session, inodes, .. } => {
                for inode in inodes {
                    self.close_orphan(*session, *inode)?;
                }
            }
            Command::ReleaseOrphans { end, open, .. } => self.release_orphans(*end, open)?,
            Command::TruncatesDone { done, .. } => {
                for (inode, sequence) in done {
                    // Otherwise the minister confirms them again.
                    if self.store_cuts(*inode)? {
                        self.confirm_cuts(*inode, *sequence)?;
                    }
                }
            }
            Command::PurgesDone { inodes, .. } => {
                for inode in inodes {
                    self.state.delete(self.keys.purge(*inode));
                }
            }
            Command::GiveAway { inode, to, generation, .. } => {
                let record = self.give_away(*inode, *to, *generation)?;
                return Ok(CommandReply::GivenAway(Ok(record)));
            }
            Command::Adopt { record, generation, .. } => self.adopt(record, *generation)?,
            Command::Fence { inode, .. } => self.fence(*inode)?,
            Command::Claims { session, add, remove, .. } => {
                if !self.records().has_session(*session)? {
                    return Ok(CommandReply::UnknownSession);
                }
                add.iter().try_for_each(|claim| self.add_claim(*session, *claim))?;
                remove.iter().for_each(|claim| self.remove_claim(*session, *claim));
            }
            Command::CatchUp { session, .. } => self.catch_up(*session)?,
            Command::BeginWithout { epoch, sessions } => {
                for session in sessions {
                    self.write(self.keys.late(*session, *epoch), &());
                }
            }
        }
        Ok(CommandReply::Done)
    }

    /// Creates the root directory.
    fn found(&mut self, time: Timestamp) -> Ruled<()> {
        let inode = InodeId::ROOT;
        if self.records().inode_here(inode)?.is_some() {
            return Ok(());
        }
        self.count_objects(1)?;
        self.write_inode(&InodeRecord {
            attributes: Attributes {
                inode,
                kind: FileKind::Directory,
                permissions: 0o755,
                uid: 0,
                gid: 0,
                links: 2,
                size: 0,
                allocated_bytes: 0,
                atime: time,
                mtime: time,
                ctime: time,
                btime: time,
                device: 0,
                layout: Layout::None,
            },
            directory: Some(DirectoryRecord::new(inode, 0)),
            capability: false,
            acls: AclsKept::default(),
            data_end: 0,
            cuts_confirmed: 0,
            newest_write: Timestamp(0),
            atime_until: Timestamp(0),
            xattr_bytes: 0,
            changed_in: self.epoch,
        });
        Ok(())
    }

    /// Adds inode numbers. A range that overlaps a known range is a repetition of it. Adding it
    /// again would assign its numbers twice.
    fn add_ranges(&mut self, ranges: &[(InodeId, InodeId)]) -> Ruled<()> {
        for (first, end) in ranges {
            let mut known = false;
            self.records().each(&self.keys.ranges(), |key, value| {
                let range: RangeRecord = read_value(key, value)?;
                known = *end > InodeId(read_number(key)?) && *first < range.end;
                Ok(if known { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            if first < end && !known {
                // 0 is not a valid inode number, and 1 is the root directory.
                let next = RangeRecord::first_usable(*first);
                self.write(self.keys.range(*first), &RangeRecord { end: *end, next });
                self.set_owned(&InodeSet::from_iter([*first..*end]), true)?;
            }
        }
        Ok(())
    }

    /// Does the same as [`Work::carry_out`], but rejects changes that add to the state. Other
    /// errors take precedence.
    pub(crate) fn carry_out_without_room(
        &mut self,
        session: SessionId,
        operation: &Operation,
    ) -> Ruled<Outcome> {
        if !operation.may_add() {
            return self.carry_out(session, operation);
        }
        let before = self.held(operation.routing_inode())?;
        let outcome = self.carry_out(session, operation)?;
        let added = match operation {
            Operation::Create { .. }
            | Operation::Put { .. }
            | Operation::Link { .. }
            | Operation::CreateUnnamed { .. }
            | Operation::LinkUnnamed { .. }
            | Operation::Trash(_)
            | Operation::Rename { .. } => true,
            _ => self.held(operation.routing_inode())? > before,
        };
        if added { Err(FsError::NoSpace.into()) } else { Ok(outcome) }
    }

    /// Returns the bytes of an inode's inline content and extended attributes. Access control lists
    /// do not count: they are small, and a user may need to set one for security.
    fn held(&self, inode: InodeId) -> Ruled<u64> {
        let Some(record) = self.records().inode_here(inode)? else { return Ok(0) };
        let Attributes { layout, size, .. } = &record.attributes;
        let content = if *layout == Layout::Inline { *size } else { 0 };
        Ok(content + u64::from(record.xattr_bytes))
    }

    /// Carries out a change of the name space for a session.
    pub(crate) fn carry_out(
        &mut self,
        session: SessionId,
        operation: &Operation,
    ) -> Ruled<Outcome> {
        match operation {
            Operation::Create { parent, name, kind, permissions, umask, device, target } => {
                let (kind, permissions) = (*kind, *permissions);
                let (umask, device) = (*umask, *device);
                let made =
                    self.create(*parent, name, &New { kind, permissions, umask, device, target })?;
                self.bind_if_ephemeral(session, *parent, name).map(|()| made)
            }
            Operation::Put { parent, name, permissions, umask, data } => {
                let made = self.put(*parent, name, (*permissions, *umask), data)?;
                self.bind_if_ephemeral(session, *parent, name).map(|()| made)
            }
            Operation::Link { inode, parent, name } => self.link(*inode, *parent, name, false),
            Operation::CreateUnnamed { parent, permissions, umask } => {
                self.create_unnamed(session, *parent, (*permissions, *umask))
            }
            Operation::LinkUnnamed { inode, parent, name } => {
                self.link(*inode, *parent, name, true)
            }
            Operation::Coordination(of) => self.carry_out_if(session, of),
            Operation::Unlink { parent, name } => self.unlink(*parent, name),
            Operation::RemoveDirectory { parent, name } => self.remove_directory(*parent, name),
            Operation::RemoveTree { parent, name } => self.remove_tree(*parent, name),
            Operation::Trash(change) => self.change_trash(change),
            Operation::Rename { parent, name, new_parent, new_name, mode } => {
                let target = Target { parent: *new_parent, name: new_name, mode: *mode };
                self.rename(*parent, name, &target)
            }
            Operation::SetAttributes { inode, set } => self.set_attributes(*inode, set),
            Operation::SetXattr { inode, name, value, mode } => {
                self.set_xattr(*inode, name, value, *mode)
            }
            Operation::RemoveXattr { inode, name } => self.remove_xattr(*inode, name),
            Operation::Lock { inode, owner, pid, range, mode, wait } => {
                let holder = Holder { session, owner: *owner };
                let span = Span { range: *range, mode: *mode };
                self.lock(*inode, &Wanted { holder, pid: *pid, span }, *wait)
            }
            Operation::Unlock { inode, owner, range, waiting_too } => {
                self.unlock(*inode, session, *owner, *range, *waiting_too)
            }
            Operation::CancelLock { inode, request } => self.cancel_lock(*inode, session, *request),
            Operation::InsistLock { inode, request } => self.insist_lock(*inode, session, *request),
            Operation::LeaseLocks { inode, lease } => {
                self.lease_locks(*inode, LockLease { session, number: *lease })
            }
            Operation::ReturnLocks { inode, lease, held } => {
                self.return_locks(*inode, LockLease { session, number: *lease }, held.as_deref())
            }
            Operation::WriteInline { .. } | Operation::ReportWrite { .. } => {
                self.carry_out_write(operation, WriteOrigin::Client)
            }
            Operation::MoveOut { inode, mtime, ctime, chunk_bytes, allocated_bytes } => {
                let (chunk_bytes, allocated_bytes) = (*chunk_bytes, *allocated_bytes);
                let (mtime, ctime) = (*mtime, *ctime);
                self.move_out(*inode, &MovedOut { mtime, ctime, chunk_bytes, allocated_bytes })
            }
            Operation::Extend { inode, size } => self.extend(*inode, *size),
            Operation::Settle { inode, .. } => {
                Ok(Outcome::Attributes(self.records().inode(*inode)?.attributes))
            }
            Operation::SpaceInline { inode, offset, length, change, keep_size } => {
                let end = offset.checked_add(*length).ok_or(FsError::FileTooLarge)?;
                self.space_inline(*inode, *offset..end, *change, *keep_size)
            }
            Operation::RenewMark { inode } => self.renew_mark(*inode),
            Operation::AnnounceMove { inode } => self.announce_move(*inode),
            // See `carry_out_step`.
            Operation::AnnounceStaged { .. }
            | Operation::WriteStaged { .. }
            | Operation::WriteStored { .. } => Err(FsError::Invalid.into()),
            Operation::ReserveNumbers { .. } => self.reserve_numbers(session),
            Operation::Access { inode } => {
                let time = self.time;
                self.edit_inode(*inode, |record| {
                    record.attributes.atime = time;
                    record.atime_until = record.atime_until.max(time);
                })?;
                Ok(Outcome::Done)
            }
        }
    }
}
