//! Declares each kind of record: its tag, the parts of its key, and its owner.
//!
//! # Invariants
//!
//! A released declaration never changes, because old log entries are replayed with it.

use ministry_types::snapshots::SnapshotId;
use ministry_types::{ChunkNumber, Epoch, InodeId, SessionId};

use super::{KeyPart, Keys};

/// Whose a record is. Only the records of an inode ever leave their ministry.
enum Owner {
    Ministry,
    Session,
    /// The inode with which the key begins.
    Inode(Traits),
}

/// How records follow their inode. There are no defaults, so that each kind decides each point.
#[derive(Clone, Copy)]
pub(crate) struct Traits {
    /// A lease on the inode covers them: see [`crate::state::leases`].
    pub(crate) leased: bool,
    /// The copy of a client can have them, and drops them when it gives the inode back.
    pub(crate) in_copy: bool,
    /// A migration takes them along.
    pub(crate) migrates: bool,
    /// The removal of the inode deletes them. Others are gone by then, or outlive it.
    pub(crate) dies: bool,
    /// Snapshots keep their old values. They are never deleted by range then, except by a migration.
    pub(crate) versioned: bool,
    pub(crate) travels: Travels,
    pub(crate) handover: Handover,
    pub(crate) watched: Watched,
}

/// What a transaction does with the records of a participant's inode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Travels {
    /// The coordinator's rule must neither read nor write them.
    No,
    /// The rule does not see them. What it writes goes back to the owner.
    Back,
    /// As `Back`, but the rule sees those that the participant's `export` selects.
    Selected,
    /// As `Back`, but the rule sees all of them.
    Whole,
}

/// What the transfer of an empty directory does with its records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handover {
    /// It has none, or they stay.
    Ignored,
    /// The new ministry gets them.
    Goes,
    /// It counts as not empty, because they would stay out of reach.
    Prevents,
}

/// What a write means for the change feed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Watched {
    No,
    Inode,
    Entry,
    /// An extended attribute or an access control list.
    Attribute,
    /// See [`Keys::shipped_events`].
    Shipped,
}

/// Makes a variant of `Kind` and a method of [`Keys`] of each declaration.
macro_rules! kinds {
    ($(
        $(#[$doc:meta])*
        $kind:ident = $tag:literal, $key:ident($($part:ident: $of:ty),*),
        $owner:ident $({ $($traits:tt)* })?;
    )*) => {
        /// A kind of record. Its number is the tag.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub(crate) enum Kind { $($kind = $tag),* }

        impl Kind {
            /// All kinds, in the order of their keys.
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind),*];

            pub(super) fn from_tag(tag: u8) -> Option<Kind> {
                match tag { $($tag => Some(Kind::$kind),)* _ => None }
            }

            const fn owner(self) -> Owner {
                match self { $(Kind::$kind => Owner::$owner $((Traits { $($traits)* }))?),* }
            }

            /// Returns for each part of the key whether it is an inode.
            const fn parts(self) -> &'static [bool] {
                match self { $(Kind::$kind => &[$(<$of as KeyPart>::IS_INODE),*]),* }
            }
        }

        impl Keys {$(
            $(#[$doc])*
            pub(crate) fn $key(self, $($part: $of),*) -> Vec<u8> {
                self.key(Kind::$kind, &[$(KeyPart::bytes($part).as_ref()),*])
            }
        )*}
    };
}

kinds! {
    Applied = 0x01, applied(), Ministry;
    Reign = 0x02, reign(), Ministry;
    Range = 0x03, range(first: InodeId), Ministry;
    Session = 0x04, session(session: SessionId), Session;
    SessionCount = 0x05, session_count(), Ministry;
    Slot = 0x06, slot(session: SessionId, slot: u32), Session;
    /// An orphan that waits for a session.
    Awaited = 0x07, awaited(session: SessionId, inode: InodeId), Session;
    ObjectCount = 0x08, object_count(), Ministry;
    /// The inode numbers that a session has reserved.
    Reserved = 0x09, reserved(session: SessionId), Session;
    /// A file whose content a session has announced.
    Staged = 0x0a, staged(session: SessionId, inode: InodeId), Session;
    Level = 0x0b, level(), Ministry;
    /// All transaction locks.
    Transactions = 0x0c, transactions(), Ministry;
    /// The commit record of a request.
    Commit = 0x0d, commit(request: (SessionId, u32, u64)), Ministry;
    /// The newest batch of a migration.
    Migration = 0x0e, migration(), Ministry;
    /// An interval of owned numbers, by its end.
    Owned = 0x0f, owned(end: InodeId), Ministry;
    Inode = 0x10, inode(inode: InodeId), Inode {
        leased: true, in_copy: true, migrates: true, dies: true, versioned: true,
        travels: Travels::Whole, handover: Handover::Goes, watched: Watched::Inode,
    };
    /// Inline content of a file, or the target of a symbolic link.
    Content = 0x11, content(inode: InodeId), Inode {
        leased: true, in_copy: true, migrates: true, dies: true, versioned: true,
        travels: Travels::Back, handover: Handover::Ignored, watched: Watched::No,
    };
    Dentry = 0x12, dentry(parent: InodeId, cookie: u64), Inode {
        leased: true, in_copy: true, migrates: true, dies: false, versioned: true,
        travels: Travels::Selected, handover: Handover::Ignored, watched: Watched::Entry,
    };
    Backlink = 0x13, backlink(inode: InodeId, parent: InodeId, cookie: u64), Inode {
        leased: true, in_copy: true, migrates: true, dies: false, versioned: true,
        travels: Travels::Back, handover: Handover::Ignored, watched: Watched::No,
    };
    Allocation = 0x15, allocation(inode: InodeId, chunk: ChunkNumber), Inode {
        leased: false, in_copy: true, migrates: true, dies: true, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    Orphan = 0x16, orphan(inode: InodeId), Inode {
        leased: false, in_copy: true, migrates: false, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    Purge = 0x17, purge(inode: InodeId), Inode {
        leased: false, in_copy: true, migrates: false, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// A file with truncations that storage has not confirmed.
    Truncated = 0x18, truncated(inode: InodeId), Inode {
        leased: false, in_copy: true, migrates: true, dies: true, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// A directory that was transferred to another ministry.
    Given = 0x19, given(inode: InodeId), Ministry;
    /// A directory that was taken over from another ministry.
    Adopted = 0x1a, adopted(inode: InodeId), Ministry;
    /// A directory whose tree is being removed.
    Detached = 0x1b, detached(inode: InodeId), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// The places that are in the queue of orphans.
    OrphanQueue = 0x1c, orphan_queue(), Ministry;
    /// The inode at a place of that queue.
    Queued = 0x1d, queued(place: u64), Ministry;
    OrphanWait = 0x1e, orphan_wait(inode: InodeId), Inode {
        leased: false, in_copy: true, migrates: false, dies: true, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// The remote directory whose entries are being copied here.
    EntryCopy = 0x1f, entry_copy(), Ministry;
    AclAccess = 0x20, access_acl(inode: InodeId), Inode {
        leased: true, in_copy: true, migrates: true, dies: true, versioned: true,
        travels: Travels::Whole, handover: Handover::Goes, watched: Watched::Attribute,
    };
    AclDefault = 0x21, default_acl(inode: InodeId), Inode {
        leased: true, in_copy: true, migrates: true, dies: true, versioned: true,
        travels: Travels::Back, handover: Handover::Goes, watched: Watched::Attribute,
    };
    /// An extended attribute of an inode.
    Xattr = 0x22, xattr(inode: InodeId, name: &[u8]), Inode {
        leased: true, in_copy: true, migrates: true, dies: true, versioned: true,
        travels: Travels::Selected, handover: Handover::Goes, watched: Watched::Attribute,
    };
    /// The locks of a file, and the requests that wait for one.
    Locks = 0x30, locks(inode: InodeId), Inode {
        leased: false, in_copy: false, migrates: false, dies: true, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// An inode on which a session holds or waits for a lock.
    Locked = 0x31, locked_inode(session: SessionId, inode: InodeId), Session;
    /// Number of locks and waiting requests of a session.
    LockCount = 0x32, lock_count(session: SessionId), Session;
    /// A waiting lock request, by session, owner number and request number.
    LockWait = 0x33, lock_wait(session: SessionId, owner: u64, request: u64), Session;
    /// Number of locks in the ministry.
    LockTotal = 0x34, lock_total(), Ministry;
    /// A reign that began without the reports of a session.
    Late = 0x38, late(session: SessionId, epoch: Epoch), Session;
    /// A session that has expired, and whose client may return.
    Suspended = 0x39, suspended(session: SessionId), Session;
    /// An inode at which it may keep something.
    KeptBy = 0x3a, kept_by(session: SessionId, inode: InodeId), Session;
    /// What such sessions keep of an inode.
    Kept = 0x3b, kept(inode: InodeId), Ministry;
    /// An encoded claim of a session.
    Claim = 0x3c, claim(session: SessionId, claim: &[u8]), Session;
    /// What feature level 4 adds to a suspension.
    SuspensionDetails = 0x3d, suspension_details(session: SessionId), Session;
    /// The last reign that began without a session whose suspension has ended since, before its client returned.
    ForgottenLate = 0x3e, forgotten_late(), Ministry;
    /// The last completed revival.
    Revived = 0x50, revived(), Ministry;
    /// The owner of an ephemeral dentry.
    Ephemeral = 0x60, ephemeral(parent: InodeId, cookie: u64), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// Ephemeral dentries by owner. `entry` is the directory and the cookie.
    EphemeralIndex = 0x61, ephemeral_by_owner(owner: &[u8], entry: &[u8]), Ministry;
    /// The sequence of the newest ephemeral file that was created here.
    LastSequence = 0x62, last_sequence(), Ministry;
    /// The volume of an inode, unless that is the root volume.
    Label = 0x68, label(inode: InodeId), Inode {
        leased: true, in_copy: true, migrates: true, dies: true, versioned: false,
        travels: Travels::Selected, handover: Handover::Goes, watched: Watched::No,
    };
    VolumeHeader = 0x69, volume_header(), Ministry;
    VolumeRow = 0x6a, volume_row(root: InodeId), Ministry;
    OutboxHead = 0x70, outbox_head(), Ministry;
    Outbox = 0x71, outbox(offset: u64), Ministry;
    FeedHead = 0x72, feed_head(), Ministry;
    FeedPage = 0x73, feed_page(last: u64), Ministry;
    /// How far the feed has the outbox of a ministry.
    Published = 0x74, published(ministry: u64), Ministry;
    /// The events of an inode in the result of a transaction. No state has this record.
    ShippedEvents = 0x75, shipped_events(inode: InodeId), Inode {
        leased: true, in_copy: false, migrates: false, dies: false, versioned: false,
        travels: Travels::Back, handover: Handover::Ignored, watched: Watched::Shipped,
    };
    /// What the ministry has of the volume with this root.
    Usage = 0x78, usage(root: InodeId), Ministry;
    /// The first inode that does not count in the root volume yet.
    UsageCursor = 0x79, usage_cursor(), Ministry;
    /// A removed name.
    Trash = 0x80, trash_at(directory: InodeId, cookie: u64, inode: InodeId), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::Selected, handover: Handover::Prevents, watched: Watched::No,
    };
    /// The expiry of a removed name, at its object.
    TrashBacklink = 0x81, trash_backlink_at(inode: InodeId, directory: InodeId, cookie: u64), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::Selected, handover: Handover::Ignored, watched: Watched::No,
    };
    /// The allocated bytes of a closed orphan when the trash kept it; 0 if only snapshots did. Only earlier releases read the number.
    Retained = 0x82, retained(inode: InodeId), Inode {
        leased: false, in_copy: false, migrates: true, dies: true, versioned: false,
        travels: Travels::Back, handover: Handover::Ignored, watched: Watched::No,
    };
    /// An inode that has backlinks in the trash. Spares the removal of all others a scan.
    InTrash = 0x83, in_trash(inode: InodeId), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::Back, handover: Handover::Ignored, watched: Watched::No,
    };
    /// A name of a removed tree that was restored.
    Restored = 0x84, restored_at(inode: InodeId, directory: InodeId, cookie: u64), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::Back, handover: Handover::Ignored, watched: Watched::No,
    };
    /// It exists from the first table of snapshots on.
    SnapshotHeader = 0x90, snapshot_header(), Ministry;
    /// The volume of a snapshot that was taken here, and is not deleted.
    Snapshot = 0x91, snapshot(id: SnapshotId), Ministry;
    /// Those of the volume with this root.
    SnapshotsOf = 0x92, snapshots_of(root: InodeId), Ministry;
    /// How far the versions of a deleted snapshot are gone.
    Expiring = 0x93, expiring(id: SnapshotId), Ministry;
    /// The versions by their snapshots.
    VersionIndex = 0x94, version_index(id: SnapshotId, inode: InodeId, record: &[u8]), Ministry;
    /// What a record was in a snapshot, and in the earlier ones since its previous version.
    Version = 0x95, version(inode: InodeId, record: &[u8], id: SnapshotId), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// The shadows of a file.
    Shadows = 0x96, shadows(inode: InodeId), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// A file with a shadow that can be pruned.
    Prunable = 0x97, prunable(inode: InodeId), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// The record of a segment that is cold, or is on its way.
    Segment = 0xa0, segment(inode: InodeId, start: u64), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
    /// A piece in a tier that no such record names.
    Garbage = 0xa1, garbage(inode: InodeId, piece: &[u8]), Inode {
        leased: false, in_copy: false, migrates: true, dies: false, versioned: false,
        travels: Travels::No, handover: Handover::Ignored, watched: Watched::No,
    };
}

const _: () = {
    let (mut rest, mut last) = (Kind::ALL, 0);
    while let [kind, others @ ..] = rest {
        let tag = *kind as u8;
        assert!(last < tag && tag < 0xff, "tags ascend, and 0xff ends a keyspace");
        assert!(tag != 0x14, "it held all extended attributes of an inode, up to format 4");
        assert!(kind.traits().is_none() || kind.parts()[0], "a key begins with its inode");
        (rest, last) = (others, tag);
    }
};

/// Stops the build unless exactly these kinds have some traits. It is for code that must treat each of them in its own way.
macro_rules! covers {
    ($($field:ident: $value:pat),+ => $($kind:ident)|+) => {
        const _: () = {
            use $crate::state::keys::{Kind, Traits};
            let mut rest = Kind::ALL;
            while let [kind, others @ ..] = rest {
                let has_them = matches!(kind.traits(), Some(Traits { $($field: $value,)+ .. }));
                let is_listed = matches!(kind, $(Kind::$kind)|+);
                assert!(has_them == is_listed, "this code must handle each kind with these traits");
                rest = others;
            }
        };
    };
}
pub(crate) use covers;

impl Kind {
    /// `None`: no inode owns such records.
    pub(crate) const fn traits(self) -> Option<Traits> {
        if let Owner::Inode(traits) = self.owner() { Some(traits) } else { None }
    }

    /// Returns the kinds of an inode that have a trait, in the order of their keys.
    pub(crate) fn with(has: fn(Traits) -> bool) -> impl Iterator<Item = Kind> {
        Kind::ALL.iter().copied().filter(move |kind| kind.traits().is_some_and(has))
    }

    /// Returns whether an inode has at most one such record.
    pub(crate) fn is_single(self) -> bool {
        self.parts().len() == 1
    }
}
