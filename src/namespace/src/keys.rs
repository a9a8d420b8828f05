//! Keys of the records in a ministry's state.
//!
//! A key consists of the keyspace (eight bytes), a tag for the type of record (one byte), and the
//! subject. Numbers are big endian, so keys sort by number.
//!
//! # Invariants
//!
//! A tag is never reused for another type. All records of one subject are adjacent, so that one
//! range lists or removes them.

use std::ops::Range;

use bytes::Bytes;
use ministry_types::inode_set::InodeSet;
use ministry_types::{ChunkNumber, Epoch, InodeId, SessionId};

use crate::acl_attributes::AclKind;
use crate::leases::Covered;
pub(crate) use trash::TrashKey;

mod trash;

const APPLIED: u8 = 0x01;
const REIGN: u8 = 0x02;
const RANGE: u8 = 0x03;
const SESSION: u8 = 0x04;
const SESSION_COUNT: u8 = 0x05;
const SLOT: u8 = 0x06;
const AWAITED: u8 = 0x07;
const OBJECT_COUNT: u8 = 0x08;
const RESERVED: u8 = 0x09;
const STAGED: u8 = 0x0a;
const LEVEL: u8 = 0x0b;
const TRANSACTIONS: u8 = 0x0c;
const COMMIT: u8 = 0x0d;
const MIGRATION: u8 = 0x0e;
const OWNED: u8 = 0x0f;
const INODE: u8 = 0x10;
const CONTENT: u8 = 0x11;
const DENTRY: u8 = 0x12;
const BACKLINK: u8 = 0x13;
// 0x14 held all extended attributes of an inode, up to format 4.
const ALLOCATION: u8 = 0x15;
const ORPHAN: u8 = 0x16;
const PURGE: u8 = 0x17;
const TRUNCATED: u8 = 0x18;
const GIVEN: u8 = 0x19;
const ADOPTED: u8 = 0x1a;
const DETACHED: u8 = 0x1b;
const ORPHAN_QUEUE: u8 = 0x1c;
const QUEUED: u8 = 0x1d;
const ORPHAN_WAIT: u8 = 0x1e;
const ACL_ACCESS: u8 = 0x20;
const ACL_DEFAULT: u8 = 0x21;
const XATTR: u8 = 0x22;
const LOCKS: u8 = 0x30;
const LOCKED: u8 = 0x31;
const LOCK_COUNT: u8 = 0x32;
const LOCK_WAIT: u8 = 0x33;
const LOCK_TOTAL: u8 = 0x34;
const LATE: u8 = 0x38;
const CLAIM: u8 = 0x3c;
const REVIVED: u8 = 0x50;
const EPHEMERAL: u8 = 0x60;
const EPHEMERAL_INDEX: u8 = 0x61;
const LAST_SEQUENCE: u8 = 0x62;
const LABEL: u8 = 0x68;
const VOLUME_HEADER: u8 = 0x69;
const VOLUME_ROW: u8 = 0x6a;
const OUTBOX_HEAD: u8 = 0x70;
const OUTBOX: u8 = 0x71;
const FEED_HEAD: u8 = 0x72;
const FEED_PAGE: u8 = 0x73;
const PUBLISHED: u8 = 0x74;
const SHIPPED_EVENTS: u8 = 0x75;
const USAGE: u8 = 0x78;
const USAGE_CURSOR: u8 = 0x79;
const TRASH: u8 = 0x80;
const TRASH_BACKLINK: u8 = 0x81;
const RETAINED: u8 = 0x82;
const IN_TRASH: u8 = 0x83;
const RESTORED: u8 = 0x84;

/// The records that migrate with their inode, in the order of their keys.
const MIGRATING: [u8; 17] = [
    INODE,
    CONTENT,
    DENTRY,
    BACKLINK,
    ALLOCATION,
    TRUNCATED,
    DETACHED,
    ACL_ACCESS,
    ACL_DEFAULT,
    XATTR,
    EPHEMERAL,
    LABEL,
    TRASH,
    TRASH_BACKLINK,
    RETAINED,
    IN_TRASH,
    RESTORED,
];

/// Bytes of the keyspace at the start of a key. The tag follows.
const KEYSPACE_BYTES: usize = 8;

/// Bits of a cookie that distinguish names with the same hash.
const ORDINAL_BITS: u32 = 8;
/// Maximum number of names in one directory with the same hash.
pub(crate) const ORDINALS: u64 = 1 << ORDINAL_BITS;
/// Number of hash values in use. The smallest and the largest of 55 bits are not used: a cookie
/// must not be a small number with a special meaning for programs, nor the largest `off_t`.
const HASHES: u64 = (1 << 55) - 2;

/// Returns the smallest cookie that `name` can have. The others follow it directly.
///
/// The hash is FNV-1a with the final mix of MurmurHash3. It needs no key. It must never change,
/// because cookies are on disk and in programs that are listing a directory.
pub(crate) fn first_cookie(name: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in name {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^= hash >> 33;
    (hash % HASHES + 1) << ORDINAL_BITS
}

/// The subject of a key, for records that can have unlogged changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The record of an inode.
    Inode(InodeId),
    /// The inline content of an inode.
    Content(InodeId),
    /// The allocated bytes of a chunk.
    Allocation(InodeId, ChunkNumber),
}

/// A record of an inode from which events are derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Watched {
    Inode,
    /// The entry with this cookie.
    Entry(u64),
    /// An extended attribute or an access control list.
    Attribute,
    /// See [`Keys::shipped_events`].
    Shipped,
}

impl Watched {
    pub(crate) fn cookie(self) -> Option<u64> {
        if let Watched::Entry(cookie) = self { Some(cookie) } else { None }
    }
}

/// The keys of one keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) keyspace: u64,
}

impl Keys {
    fn key(self, tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let length = parts.iter().map(|part| part.len()).sum::<usize>();
        let mut key = Vec::with_capacity(KEYSPACE_BYTES + 1 + length);
        key.extend_from_slice(&self.keyspace.to_be_bytes());
        key.push(tag);
        for part in parts {
            key.extend_from_slice(part);
        }
        key
    }

    /// Returns the subject of a key from [`Keys::inode`], [`Keys::content`] or
    /// [`Keys::allocation`].
    pub(crate) fn subject(self, key: &[u8]) -> Option<Subject> {
        let rest = key.strip_prefix(&self.keyspace.to_be_bytes())?;
        let (tag, rest) = rest.split_first()?;
        let (number, rest) = rest.split_first_chunk::<8>()?;
        let inode = InodeId(u64::from_be_bytes(*number));
        match (*tag, rest) {
            (INODE, []) => Some(Subject::Inode(inode)),
            (CONTENT, []) => Some(Subject::Content(inode)),
            (ALLOCATION, rest) => {
                let chunk = <[u8; 8]>::try_from(rest).ok()?;
                Some(Subject::Allocation(inode, u64::from_be_bytes(chunk)))
            }
            _ => None,
        }
    }

    /// Returns which lease covers the record of a key: see [`crate::leases`].
    pub(crate) fn covered(self, key: &[u8]) -> Option<Covered> {
        let rest = key.strip_prefix(&self.keyspace.to_be_bytes())?;
        let (tag, rest) = rest.split_first()?;
        let inode = InodeId(u64::from_be_bytes(*rest.first_chunk::<8>()?));
        match *tag {
            INODE => Some(Covered::Inode(inode)),
            // So that a transaction sends it to the owner.
            SHIPPED_EVENTS => Some(Covered::Part(inode)),
            CONTENT | DENTRY | BACKLINK | ACL_ACCESS | ACL_DEFAULT | XATTR | LABEL => {
                Some(Covered::Part(inode))
            }
            _ => None,
        }
    }

    fn numbered(self, tag: u8, number: u64) -> Vec<u8> {
        self.key(tag, &[&number.to_be_bytes()])
    }

    fn tag_range(self, tag: u8) -> (Vec<u8>, Vec<u8>) {
        (self.key(tag, &[]), self.key(tag + 1, &[]))
    }

    /// Returns the range of all records of the keyspace.
    pub(crate) fn everything(self) -> (Vec<u8>, Vec<u8>) {
        let from = self.keyspace.to_be_bytes().to_vec();
        // All tags are smaller than 0xff, so the end does not need the next keyspace, which may not
        // exist.
        (from, self.key(0xff, &[]))
    }

    pub(crate) fn applied(self) -> Vec<u8> {
        self.key(APPLIED, &[])
    }

    pub(crate) fn reign(self) -> Vec<u8> {
        self.key(REIGN, &[])
    }

    pub(crate) fn level(self) -> Vec<u8> {
        self.key(LEVEL, &[])
    }

    /// Returns a key without its keyspace, for another ministry.
    pub(crate) fn portable(key: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&key[KEYSPACE_BYTES..])
    }

    /// Reverses [`Keys::portable`], with this keyspace.
    pub(crate) fn local(self, portable: &[u8]) -> Vec<u8> {
        [&self.keyspace.to_be_bytes(), portable].concat()
    }

    /// The volume of an inode, unless that is the root volume.
    pub(crate) fn label(self, inode: InodeId) -> Vec<u8> {
        self.numbered(LABEL, inode.0)
    }

    pub(crate) fn volume_header(self) -> Vec<u8> {
        self.key(VOLUME_HEADER, &[])
    }

    pub(crate) fn volume_row(self, root: InodeId) -> Vec<u8> {
        self.numbered(VOLUME_ROW, root.0)
    }

    pub(crate) fn volume_rows(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(VOLUME_ROW)
    }

    /// Returns what a key means for the change feed.
    pub(crate) fn watched(self, key: &[u8]) -> Option<(InodeId, Watched)> {
        let what = match *key.get(KEYSPACE_BYTES)? {
            INODE => Watched::Inode,
            DENTRY => Watched::Entry(last_number(key)?),
            ACL_ACCESS | ACL_DEFAULT | XATTR => Watched::Attribute,
            SHIPPED_EVENTS => Watched::Shipped,
            _ => return None,
        };
        Some((self.covered(key)?.inode(), what))
    }

    pub(crate) fn outbox_head(self) -> Vec<u8> {
        self.key(OUTBOX_HEAD, &[])
    }

    pub(crate) fn outbox(self, offset: u64) -> Vec<u8> {
        self.numbered(OUTBOX, offset)
    }

    pub(crate) fn feed_head(self) -> Vec<u8> {
        self.key(FEED_HEAD, &[])
    }

    pub(crate) fn feed_page(self, last: u64) -> Vec<u8> {
        self.numbered(FEED_PAGE, last)
    }

    /// How far the feed has the outbox of a ministry.
    pub(crate) fn published(self, ministry: u64) -> Vec<u8> {
        self.numbered(PUBLISHED, ministry)
    }

    /// The events of an inode in the result of a transaction. No state has this record.
    pub(crate) fn shipped_events(self, inode: InodeId) -> Vec<u8> {
        self.numbered(SHIPPED_EVENTS, inode.0)
    }

    /// The last completed revival.
    pub(crate) fn revived(self) -> Vec<u8> {
        self.key(REVIVED, &[])
    }

    /// The announced files of all sessions.
    pub(crate) fn all_staged(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(STAGED)
    }

    /// The newest batch of a migration.
    pub(crate) fn migration(self) -> Vec<u8> {
        self.key(MIGRATION, &[])
    }

    /// An interval of owned numbers, by its end.
    pub(crate) fn owned(self, end: InodeId) -> Vec<u8> {
        self.numbered(OWNED, end.0)
    }

    /// All records that migrate with these numbers, in order.
    pub(crate) fn migrating(self, numbers: &InodeSet) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        MIGRATING.into_iter().flat_map(move |tag| {
            let key = move |inode: InodeId| self.numbered(tag, inode.0);
            numbers.intervals().iter().map(move |of| (key(of.start), key(of.end)))
        })
    }

    /// A directory whose tree is being removed.
    pub(crate) fn detached(self, inode: InodeId) -> Vec<u8> {
        self.numbered(DETACHED, inode.0)
    }

    pub(crate) fn is_detached(key: &[u8]) -> bool {
        key.get(KEYSPACE_BYTES) == Some(&DETACHED)
    }

    /// The owner of an ephemeral dentry.
    pub(crate) fn ephemeral(self, parent: InodeId, cookie: u64) -> Vec<u8> {
        self.key(EPHEMERAL, &[&parent.0.to_be_bytes(), &cookie.to_be_bytes()])
    }

    pub(crate) fn is_ephemeral(key: &[u8]) -> bool {
        key.get(KEYSPACE_BYTES) == Some(&EPHEMERAL)
    }

    /// The entry for a key of [`Keys::ephemeral`] in the index by owner.
    pub(crate) fn indexed_ephemeral(self, key: &[u8], owner: &[u8]) -> Vec<u8> {
        self.key(EPHEMERAL_INDEX, &[owner, &key[KEYSPACE_BYTES + 1..]])
    }

    /// Returns the owner from such an entry.
    pub(crate) fn ephemeral_owner(key: &[u8]) -> &[u8] {
        key.get(KEYSPACE_BYTES + 1..key.len().saturating_sub(16)).unwrap_or_default()
    }

    pub(crate) fn is_ephemeral_index(key: &[u8]) -> bool {
        key.get(KEYSPACE_BYTES) == Some(&EPHEMERAL_INDEX)
    }

    pub(crate) fn ephemeral_index(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(EPHEMERAL_INDEX)
    }

    pub(crate) fn ephemerals_of(self, owner: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.key(EPHEMERAL_INDEX, &[owner]), self.key(EPHEMERAL_INDEX, &[owner, &[0xff; 16]]))
    }

    /// The sequence of the newest ephemeral file that was created here.
    pub(crate) fn last_sequence(self) -> Vec<u8> {
        self.key(LAST_SEQUENCE, &[])
    }

    /// The sessions whose ids begin with these bytes.
    pub(crate) fn sessions_of(self, instance: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.key(SESSION, &[instance]), self.key(SESSION, &[instance, &[0xff; 16]]))
    }

    pub(crate) fn is_session(key: &[u8]) -> bool {
        key.get(KEYSPACE_BYTES) == Some(&SESSION)
    }

    /// All transaction locks.
    pub(crate) fn transactions(self) -> Vec<u8> {
        self.key(TRANSACTIONS, &[])
    }

    /// The commit record of a request.
    pub(crate) fn commit(self, (session, slot, sequence): (SessionId, u32, u64)) -> Vec<u8> {
        self.key(COMMIT, &[&session.0, &slot.to_be_bytes(), &sequence.to_be_bytes()])
    }

    pub(crate) fn commits(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(COMMIT)
    }

    pub(crate) fn range(self, first: InodeId) -> Vec<u8> {
        self.numbered(RANGE, first.0)
    }

    pub(crate) fn ranges(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(RANGE)
    }

    pub(crate) fn session(self, session: SessionId) -> Vec<u8> {
        self.key(SESSION, &[&session.0])
    }

    pub(crate) fn sessions(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(SESSION)
    }

    /// A reign that began without the reports of a session.
    pub(crate) fn late(self, session: SessionId, epoch: Epoch) -> Vec<u8> {
        self.key(LATE, &[&session.0, &epoch.0.to_be_bytes()])
    }

    /// All reigns that began without the reports of a session.
    pub(crate) fn late_all(self, session: SessionId) -> (Vec<u8>, Vec<u8>) {
        (self.late(session, Epoch(0)), self.late(session, Epoch(u64::MAX)))
    }

    pub(crate) fn late_sessions(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(LATE)
    }

    /// An encoded claim of a session.
    pub(crate) fn claim(self, session: SessionId, claim: &[u8]) -> Vec<u8> {
        self.key(CLAIM, &[&session.0, claim])
    }

    pub(crate) fn claims_of(self, session: SessionId) -> (Vec<u8>, Vec<u8>) {
        (self.claim(session, &[]), self.claim(session, &[0xff]))
    }

    pub(crate) fn claims(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(CLAIM)
    }

    pub(crate) fn session_count(self) -> Vec<u8> {
        self.key(SESSION_COUNT, &[])
    }

    pub(crate) fn object_count(self) -> Vec<u8> {
        self.key(OBJECT_COUNT, &[])
    }

    /// What the ministry has of the volume with this root.
    pub(crate) fn usage(self, root: InodeId) -> Vec<u8> {
        self.numbered(USAGE, root.0)
    }

    /// The first inode that does not count in the root volume yet.
    pub(crate) fn usage_cursor(self) -> Vec<u8> {
        self.key(USAGE_CURSOR, &[])
    }

    pub(crate) fn slot(self, session: SessionId, slot: u32) -> Vec<u8> {
        self.key(SLOT, &[&session.0, &slot.to_be_bytes()])
    }

    /// Returns the range of all slots of a session.
    pub(crate) fn slots(self, session: SessionId) -> (Vec<u8>, Vec<u8>) {
        (self.slot(session, 0), self.slot(session, u32::MAX))
    }

    /// An orphan that waits for a session.
    pub(crate) fn awaited(self, session: SessionId, inode: InodeId) -> Vec<u8> {
        self.key(AWAITED, &[&session.0, &inode.0.to_be_bytes()])
    }

    /// The inode numbers that a session has reserved.
    pub(crate) fn reserved(self, session: SessionId) -> Vec<u8> {
        self.key(RESERVED, &[&session.0])
    }

    pub(crate) fn reservations(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(RESERVED)
    }

    /// All orphans that wait for a session.
    pub(crate) fn awaited_all(self, session: SessionId) -> (Vec<u8>, Vec<u8>) {
        let from = self.awaited(session, InodeId(0));
        // The largest number is never assigned, so it can be the excluded end.
        (from, self.awaited(session, InodeId(u64::MAX)))
    }

    /// A file whose content a session has announced.
    pub(crate) fn staged(self, session: SessionId, inode: InodeId) -> Vec<u8> {
        self.key(STAGED, &[&session.0, &inode.0.to_be_bytes()])
    }

    /// The files below a number whose content a session has announced.
    pub(crate) fn staged_below(self, session: SessionId, end: InodeId) -> (Vec<u8>, Vec<u8>) {
        (self.staged(session, InodeId(0)), self.staged(session, end))
    }

    pub(crate) fn inode(self, inode: InodeId) -> Vec<u8> {
        self.numbered(INODE, inode.0)
    }

    pub(crate) fn inodes(self, numbers: &Range<InodeId>) -> (Vec<u8>, Vec<u8>) {
        (self.inode(numbers.start), self.inode(numbers.end))
    }

    /// Inline content of a file, or the target of a symbolic link.
    pub(crate) fn content(self, inode: InodeId) -> Vec<u8> {
        self.numbered(CONTENT, inode.0)
    }

    pub(crate) fn dentry(self, parent: InodeId, cookie: u64) -> Vec<u8> {
        self.key(DENTRY, &[&parent.0.to_be_bytes(), &cookie.to_be_bytes()])
    }

    pub(crate) fn backlink(self, inode: InodeId, parent: InodeId, cookie: u64) -> Vec<u8> {
        let (inode, parent) = (inode.0.to_be_bytes(), parent.0.to_be_bytes());
        self.key(BACKLINK, &[&inode, &parent, &cookie.to_be_bytes()])
    }

    /// Returns the directory and the cookie of a dentry or a backlink.
    pub(crate) fn entry_of(self, key: &[u8]) -> Option<(InodeId, u64)> {
        let [DENTRY | BACKLINK, ..] = key.strip_prefix(&self.keyspace.to_be_bytes())? else {
            return None;
        };
        Some((InodeId(number_before_last(key)?), last_number(key)?))
    }

    pub(crate) fn backlinks(self, inode: InodeId) -> (Vec<u8>, Vec<u8>) {
        let from = self.key(BACKLINK, &[&inode.0.to_be_bytes()]);
        (from, self.backlink(inode, InodeId(u64::MAX), u64::MAX))
    }

    /// An extended attribute of an inode.
    pub(crate) fn xattr(self, inode: InodeId, name: &[u8]) -> Vec<u8> {
        self.key(XATTR, &[&inode.0.to_be_bytes(), name])
    }

    /// All extended attributes of an inode, sorted by name.
    pub(crate) fn xattrs(self, inode: InodeId) -> (Vec<u8>, Vec<u8>) {
        // The largest number is never assigned, so every inode number has a successor.
        (self.xattr(inode, &[]), self.xattr(InodeId(inode.0.saturating_add(1)), &[]))
    }

    /// Returns the name from the key of an extended attribute.
    pub(crate) fn xattr_name(key: &[u8]) -> Option<&[u8]> {
        key.get(KEYSPACE_BYTES + 1 + 8..)
    }

    pub(crate) fn acl(self, inode: InodeId, kind: AclKind) -> Vec<u8> {
        let tag = match kind {
            AclKind::Access => ACL_ACCESS,
            AclKind::Default => ACL_DEFAULT,
        };
        self.numbered(tag, inode.0)
    }

    pub(crate) fn allocation(self, inode: InodeId, chunk: ChunkNumber) -> Vec<u8> {
        self.key(ALLOCATION, &[&inode.0.to_be_bytes(), &chunk.to_be_bytes()])
    }

    pub(crate) fn orphan(self, inode: InodeId) -> Vec<u8> {
        self.numbered(ORPHAN, inode.0)
    }

    /// The places that are in the queue of orphans.
    pub(crate) fn orphan_queue(self) -> Vec<u8> {
        self.key(ORPHAN_QUEUE, &[])
    }

    /// The inode at a place of that queue.
    pub(crate) fn queued(self, place: u64) -> Vec<u8> {
        self.numbered(QUEUED, place)
    }

    pub(crate) fn orphan_wait(self, inode: InodeId) -> Vec<u8> {
        self.numbered(ORPHAN_WAIT, inode.0)
    }

    pub(crate) fn purge(self, inode: InodeId) -> Vec<u8> {
        self.numbered(PURGE, inode.0)
    }

    pub(crate) fn is_purge(key: &[u8]) -> bool {
        key.get(KEYSPACE_BYTES) == Some(&PURGE)
    }

    pub(crate) fn purges(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(PURGE)
    }

    /// A file with truncations that storage has not confirmed.
    pub(crate) fn truncated(self, inode: InodeId) -> Vec<u8> {
        self.numbered(TRUNCATED, inode.0)
    }

    pub(crate) fn truncated_all(self) -> (Vec<u8>, Vec<u8>) {
        self.tag_range(TRUNCATED)
    }

    /// A directory that was transferred to another ministry.
    pub(crate) fn given(self, inode: InodeId) -> Vec<u8> {
        self.numbered(GIVEN, inode.0)
    }

    /// A directory that was taken over from another ministry.
    pub(crate) fn adopted(self, inode: InodeId) -> Vec<u8> {
        self.numbered(ADOPTED, inode.0)
    }

    /// The locks of a file, and the requests that wait for one.
    pub(crate) fn locks(self, inode: InodeId) -> Vec<u8> {
        self.numbered(LOCKS, inode.0)
    }

    /// An inode on which a session holds or waits for a lock.
    pub(crate) fn locked_inode(self, session: SessionId, inode: InodeId) -> Vec<u8> {
        self.key(LOCKED, &[&session.0, &inode.0.to_be_bytes()])
    }

    /// All inodes on which a session holds or waits for a lock.
    pub(crate) fn locked_inodes(self, session: SessionId) -> (Vec<u8>, Vec<u8>) {
        // The largest number is never assigned, so it can be the excluded end.
        let from = self.locked_inode(session, InodeId(0));
        (from, self.locked_inode(session, InodeId(u64::MAX)))
    }

    /// Number of locks and waiting requests of a session.
    pub(crate) fn lock_count(self, session: SessionId) -> Vec<u8> {
        self.key(LOCK_COUNT, &[&session.0])
    }

    /// A waiting lock request, by session, owner number and request number.
    pub(crate) fn lock_wait(self, session: SessionId, owner: u64, request: u64) -> Vec<u8> {
        self.key(LOCK_WAIT, &[&session.0, &owner.to_be_bytes(), &request.to_be_bytes()])
    }

    /// All waiting lock requests of an owner.
    pub(crate) fn lock_waits(self, session: SessionId, owner: u64) -> (Vec<u8>, Vec<u8>) {
        let end = self.lock_wait(session, owner, u64::MAX);
        // Clients number their requests from 1, and never reach the largest number.
        (self.lock_wait(session, owner, 0), end)
    }

    /// Number of locks in the ministry.
    pub(crate) fn lock_total(self) -> Vec<u8> {
        self.key(LOCK_TOTAL, &[])
    }
}

/// Returns the number at the end of a key.
pub(crate) fn last_number(key: &[u8]) -> Option<u64> {
    key.last_chunk::<8>().map(|bytes| u64::from_be_bytes(*bytes))
}

/// Returns the second last number of a key.
pub(crate) fn number_before_last(key: &[u8]) -> Option<u64> {
    key.split_last_chunk::<8>().and_then(|(rest, _)| last_number(rest))
}

/// Returns the session from the key of a session record.
pub(crate) fn session_of(key: &[u8]) -> Option<SessionId> {
    key.last_chunk::<16>().map(|bytes| SessionId(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_kind_of_record_either_migrates_or_stays() {
        let of_sessions = [
            SESSION,
            SESSION_COUNT,
            SLOT,
            AWAITED,
            RESERVED,
            STAGED,
            ORPHAN,
            LATE,
            CLAIM,
            EPHEMERAL_INDEX,
            LAST_SEQUENCE,
        ];
        let of_locks = [LOCKS, LOCKED, LOCK_COUNT, LOCK_WAIT, LOCK_TOTAL, TRANSACTIONS, COMMIT];
        let of_numbers = [RANGE, OWNED, GIVEN, ADOPTED, MIGRATION, REVIVED];
        let others =
            [APPLIED, REIGN, OBJECT_COUNT, LEVEL, PURGE, ORPHAN_QUEUE, QUEUED, ORPHAN_WAIT];
        let mut listed = [&MIGRATING[..], &of_sessions, &of_locks, &of_numbers, &others].concat();
        listed.extend([VOLUME_HEADER, VOLUME_ROW, USAGE, USAGE_CURSOR]);
        listed.extend([OUTBOX_HEAD, OUTBOX, FEED_HEAD, FEED_PAGE, PUBLISHED, SHIPPED_EVENTS]);
        listed.sort_unstable();
        let tag =
            |line: &str| u8::from_str_radix(line.split_once(": u8 = 0x")?.1.get(..2)?, 16).ok();
        let declared: Vec<u8> = include_str!("keys.rs").lines().filter_map(tag).collect();
        assert_eq!(listed, declared);
        assert!(MIGRATING.is_sorted());
    }

    proptest! {
        #[test]
        fn a_cookie_fits_an_off_t_and_is_no_number_with_a_meaning(
            name in prop::collection::vec(any::<u8>(), 1..40)
        ) {
            let first = first_cookie(&name);
            prop_assert!(first > 2);
            prop_assert!(first + ORDINALS - 1 < i64::MAX as u64);
            prop_assert_eq!(first % ORDINALS, 0);
        }

        #[test]
        fn every_key_lies_in_its_keyspace(keyspace: u64, inode: u64, parent: u64, cookie: u64) {
            let keys = Keys { keyspace };
            let (from, to) = keys.everything();
            for key in [
                keys.applied(),
                keys.reign(),
                keys.dentry(InodeId(parent), cookie),
                keys.backlink(InodeId(inode), InodeId(parent), cookie),
                keys.adopted(InodeId(inode)),
            ] {
                prop_assert!(from <= key && key < to);
            }
            let inode_id = InodeId(inode);
            prop_assert_eq!(keys.subject(&keys.inode(inode_id)), Some(Subject::Inode(inode_id)));
            prop_assert_eq!(
                keys.subject(&keys.content(inode_id)),
                Some(Subject::Content(inode_id))
            );
            prop_assert_eq!(
                keys.subject(&keys.allocation(inode_id, cookie)),
                Some(Subject::Allocation(inode_id, cookie))
            );
            let xattr = keys.xattr(inode_id, b"user.name");
            let dentry = keys.dentry(inode_id, cookie);
            prop_assert_eq!(keys.covered(&keys.inode(inode_id)), Some(Covered::Inode(inode_id)));
            for key in [&xattr, &dentry, &keys.content(inode_id)] {
                prop_assert_eq!(keys.covered(key), Some(Covered::Part(inode_id)));
            }
            prop_assert_eq!(keys.covered(&keys.locks(inode_id)), None);
            prop_assert_eq!(keys.subject(&xattr), None);
            prop_assert_eq!(Keys::xattr_name(&xattr), Some(b"user.name".as_slice()));
            let (from, to) = keys.xattrs(inode_id);
            prop_assert!(inode == u64::MAX || (from..to).contains(&xattr));
            let backlink = keys.backlink(InodeId(inode), InodeId(parent), cookie);
            prop_assert_eq!(keys.subject(&backlink), None);
            prop_assert_eq!(number_before_last(&backlink), Some(parent));
            prop_assert_eq!(last_number(&backlink), Some(cookie));
        }
    }

    #[test]
    fn the_hash_of_a_name_is_what_it_was_when_it_was_written() {
        assert_eq!([first_cookie(b"hello") >> 8, first_cookie(b"") >> 8], HASHES_ON_DISK);
    }

    /// Computed once by another program.
    const HASHES_ON_DISK: [u64; 2] = [19530354422593003, 22552498444774629];
}
