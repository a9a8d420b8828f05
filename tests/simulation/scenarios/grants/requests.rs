//! One request of each kind. The kinds come from the types, so a new one fails the test until it is here.

use bytes::Bytes;
use ministry_types::coordination::{Coordination, Version};
use ministry_types::locks::{LockKind, LockMode, LockOwner, LockRange};
use ministry_types::operations::{
    AccessTimes, LockWait, Operation, Query, RenameMode, SetAttributes, WriteAt, XattrMode,
};
use ministry_types::trash::{TrashChange, TrashId, TrashQuery};
use ministry_types::volumes::VolumeId;
use ministry_types::{FileKind, InodeId, SessionId, SpaceChange, Timestamp};
use serde::de::DeserializeOwned;

/// The name of [`Place::file`].
pub const FILE: &[u8] = b"file";
const OWNER: LockOwner = LockOwner { kind: LockKind::Posix, number: 1 };

/// A directory with a file, at which requests are aimed.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    pub volume: VolumeId,
    pub directory: InodeId,
    pub file: InodeId,
}

/// Returns the variants of an enum, which serde lists in its error.
pub fn kinds<T: DeserializeOwned>() -> Vec<String> {
    let error =
        serde_json::from_str::<T>("\"?\"").err().expect("no variant has this name").to_string();
    let kinds = Vec::from_iter(error.split('`').skip(3).step_by(2).map(str::to_owned));
    assert!(kinds.len() > 1, "{error}");
    kinds
}

/// Returns the kinds of operations that clients may send.
pub fn operation_kinds() -> Vec<String> {
    let mut all = [kinds::<Operation>(), kinds::<Coordination>(), kinds::<TrashChange>()].concat();
    all.retain(|kind| !["Coordination", "Trash"].contains(&kind.as_str()));
    all.push("SharedLock".to_owned());
    all
}

/// Returns an operation in `at`. If it names a second inode, that is in `second`.
pub fn operation(kind: &str, at: Place, second: Place) -> Operation {
    let (parent, inode, name) = (at.directory, at.file, b"user.new".to_vec());
    let (permissions, umask, data, time) = (0o644, 0, Bytes::from("changed"), Timestamp(0));
    let (owner, range) = (OWNER, LockRange::WHOLE);
    let lock = |mode| Operation::Lock { inode, owner, pid: 1, range, mode, wait: LockWait::No };
    let set = SetAttributes { size: Some(3), size_by_handle: true, ..Default::default() };
    match kind {
        "Create" => Operation::Create {
            parent,
            name,
            kind: FileKind::Fifo,
            permissions,
            umask,
            device: 0,
            target: Vec::new(),
        },
        "Put" => Operation::Put { parent, name, permissions, umask, data },
        "CreateUnnamed" => Operation::CreateUnnamed { parent, permissions, umask },
        "Link" => Operation::Link { inode: second.file, parent, name },
        "LinkUnnamed" => Operation::LinkUnnamed { inode: second.file, parent, name },
        "Unlink" => Operation::Unlink { parent, name },
        "RemoveDirectory" => Operation::RemoveDirectory { parent, name },
        "RemoveTree" => Operation::RemoveTree { parent, name },
        "Rename" => Operation::Rename {
            parent,
            name,
            new_parent: second.directory,
            new_name: b"moved".to_vec(),
            mode: RenameMode::Replace,
        },
        "SetAttributes" => Operation::SetAttributes { inode, set },
        "SetXattr" => Operation::SetXattr { inode, name, value: data, mode: XattrMode::Either },
        "RemoveXattr" => Operation::RemoveXattr { inode, name },
        "Lock" => lock(LockMode::Exclusive),
        "SharedLock" => lock(LockMode::Shared),
        "Unlock" => Operation::Unlock { inode, owner, range, waiting_too: true },
        "CancelLock" => Operation::CancelLock { inode, request: 1 },
        "InsistLock" => Operation::InsistLock { inode, request: 1 },
        "LeaseLocks" => Operation::LeaseLocks { inode, lease: 1 },
        "ReturnLocks" => Operation::ReturnLocks { inode, lease: 1, held: None },
        "WriteInline" => Operation::WriteInline { inode, at: WriteAt::Offset(0), data },
        "MoveOut" => Operation::MoveOut {
            inode,
            mtime: time,
            ctime: time,
            chunk_bytes: 1 << 26,
            allocated_bytes: 0,
        },
        "ReportWrite" => Operation::ReportWrite {
            inode,
            truncate_sequence: 0,
            offset: 0,
            end: 1,
            allocated: Vec::new(),
            turn: 0,
        },
        "Extend" => Operation::Extend { inode, size: 100 },
        "Settle" => Operation::Settle { inode, data_only: false },
        "SpaceInline" => Operation::SpaceInline {
            inode,
            offset: 0,
            length: 1,
            change: SpaceChange::Punch,
            keep_size: true,
        },
        "RenewMark" => Operation::RenewMark { inode },
        "ReserveNumbers" => Operation::ReserveNumbers { inode },
        "Access" => Operation::Access { inode },
        "AnnounceMove" => Operation::AnnounceMove { inode },
        "AnnounceStaged" => Operation::AnnounceStaged { inode },
        "WriteStaged" => Operation::WriteStaged { inode, offset: 0, data },
        "WriteStored" => Operation::WriteStored { inode, offset: 0, length: 5_000 },
        _ => wrapped_operation(kind, at, second),
    }
}

fn wrapped_operation(kind: &str, at: Place, second: Place) -> Operation {
    let (parent, name, expected) = (at.directory, FILE.to_vec(), Version::removed(at.file));
    let id = |of: Place| TrashId { directory: of.directory, cookie: 1, inode: of.file };
    Operation::Coordination(match kind {
        "Restore" => {
            return Operation::Trash(TrashChange::Restore {
                id: id(second),
                parent,
                name,
                rewinds_mtime: false,
            });
        }
        "Purge" => return Operation::Trash(TrashChange::Purge(id(at))),
        "RenameIf" => Coordination::RenameIf {
            from: (parent, b"user.new".to_vec()),
            to: (second.directory, name),
            expected,
        },
        "UnlinkIf" => Coordination::UnlinkIf { parent, name, expected },
        "WriteIf" => Coordination::WriteIf { expected, data: Bytes::new() },
        "SetEphemeral" => Coordination::SetEphemeral { directory: parent, is_on: false },
        "Expire" => Coordination::Expire { parent, name },
        _ => panic!("the operation {kind} is not tested against grants"),
    })
}

pub fn query(kind: &str, at: Place) -> Query {
    let (parent, inode, name, access) = (at.directory, at.file, FILE.to_vec(), AccessTimes::Never);
    match kind {
        "Lookup" => Query::Lookup { parent, name },
        "Get" => Query::Get { parent, name },
        "List" => Query::List { inode: parent, after: 0, entries_max: 9, attributes: true, access },
        "GetAttributes" => Query::GetAttributes { inode },
        "Read" => Query::Read { inode, access },
        "Open" => Query::Open { inode, read: true, write: false, execute: false },
        "Access" => Query::Access { inode, mask: 4 },
        "ReadLink" => Query::ReadLink { inode, access },
        "GetXattr" => Query::GetXattr { inode, name: b"user.new".to_vec() },
        "ListXattrs" => Query::ListXattrs { inode },
        "Parent" => Query::Parent { inode },
        "TestLock" => Query::TestLock {
            inode,
            session: SessionId::default(),
            owner: OWNER,
            range: LockRange::WHOLE,
            mode: LockMode::Shared,
        },
        "AnnounceClose" => Query::AnnounceClose { inode },
        "Volume" => Query::Volume { inode },
        "Trash" => Query::Trash(TrashQuery { directory: parent, name: None, from: None }),
        _ => panic!("the query {kind} is not tested against grants"),
    }
}
