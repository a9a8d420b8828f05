//! Access control lists as in acl(5): encoding, validation, permission checks, and their relation
//! to the mode bits.
//!
//! `permissions` and `acl_attributes` use this module. It does no I/O.
//!
//! # Invariants
//!
//! A stored list is valid according to Linux's `posix_acl_valid`. Its entries for the owner, the
//! mask (or the group, if there is no mask) and the others are equal to the three digits of the
//! mode. The entries keep the order in which they were set. If a user has two entries, the first
//! counts, as in Linux.

use std::collections::BTreeMap;

use ministry_types::limits::ACL_ENTRIES_MAX;
use ministry_types::{Attributes, Caller, FsError};
use serde::{Deserialize, Serialize};

/// The version in the first four bytes of the kernel's binary format.
const XATTR_VERSION: u32 = 2;
const HEADER_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;
/// The id in entries without a named user or group.
const NO_ID: u32 = u32::MAX;

const TAG_USER_OBJECT: u16 = 0x01;
const TAG_USER: u16 = 0x02;
const TAG_GROUP_OBJECT: u16 = 0x04;
const TAG_GROUP: u16 = 0x08;
const TAG_MASK: u16 = 0x10;
const TAG_OTHER: u16 = 0x20;

/// The user or group of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AclSubject {
    /// The owner.
    Owner,
    /// A named user.
    User(u32),
    /// The group of the inode.
    OwningGroup,
    /// A named group.
    Group(u32),
    /// Upper limit for all entries except the owner and the others.
    Mask,
    /// All other users.
    Others,
}

/// One entry, with three permission bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AclEntry {
    pub(crate) subject: AclSubject,
    pub(crate) permissions: u32,
}

/// A valid list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acl {
    pub(crate) entries: Vec<AclEntry>,
}

fn little_u16(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn little_u32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

impl AclEntry {
    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Option<AclEntry> {
        let tag = little_u16(bytes, 0)?;
        let permissions = u32::from(little_u16(bytes, 2)?);
        let id = little_u32(bytes, 4)?;
        let named = (id != NO_ID).then_some(id);
        let subject = match tag {
            TAG_USER_OBJECT => AclSubject::Owner,
            TAG_USER => AclSubject::User(named?),
            TAG_GROUP_OBJECT => AclSubject::OwningGroup,
            TAG_GROUP => AclSubject::Group(named?),
            TAG_MASK => AclSubject::Mask,
            TAG_OTHER => AclSubject::Others,
            _ => return None,
        };
        Some(AclEntry { subject, permissions })
    }

    fn encode(self) -> [u8; ENTRY_BYTES] {
        let (tag, id) = match self.subject {
            AclSubject::Owner => (TAG_USER_OBJECT, NO_ID),
            AclSubject::User(id) => (TAG_USER, id),
            AclSubject::OwningGroup => (TAG_GROUP_OBJECT, NO_ID),
            AclSubject::Group(id) => (TAG_GROUP, id),
            AclSubject::Mask => (TAG_MASK, NO_ID),
            AclSubject::Others => (TAG_OTHER, NO_ID),
        };
        let mut bytes = [0; ENTRY_BYTES];
        bytes[..2].copy_from_slice(&tag.to_le_bytes());
        bytes[2..4].copy_from_slice(&(self.permissions as u16).to_le_bytes());
        bytes[4..].copy_from_slice(&id.to_le_bytes());
        bytes
    }
}

impl Acl {
    /// Decodes the kernel's binary format. A value without entries removes the list.
    pub(crate) fn from_xattr(value: &[u8]) -> Result<Option<Acl>, FsError> {
        if value.is_empty() {
            return Ok(None);
        }
        let version = little_u32(value, 0).ok_or(FsError::Invalid)?;
        if version != XATTR_VERSION {
            return Err(FsError::NotSupported);
        }
        let entries = value.get(HEADER_BYTES..).unwrap_or_default();
        if !entries.len().is_multiple_of(ENTRY_BYTES) {
            return Err(FsError::Invalid);
        }
        if entries.len() / ENTRY_BYTES > ACL_ENTRIES_MAX {
            return Err(FsError::TooLarge);
        }
        let entries = entries.as_chunks().0.iter().map(AclEntry::decode);
        let entries: Vec<AclEntry> = entries.collect::<Option<_>>().ok_or(FsError::Invalid)?;
        if entries.is_empty() {
            return Ok(None);
        }
        let acl = Acl { entries };
        if acl.is_valid() { Ok(Some(acl)) } else { Err(FsError::Invalid) }
    }

    /// Encodes the list in the kernel's binary format.
    pub(crate) fn to_xattr(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + self.entries.len() * ENTRY_BYTES);
        bytes.extend_from_slice(&XATTR_VERSION.to_le_bytes());
        for entry in &self.entries {
            bytes.extend_from_slice(&entry.encode());
        }
        bytes
    }

    /// Implements Linux's `posix_acl_valid`. Entries are sorted by type. Each type without a name
    /// occurs once. A mask is required if there are named entries.
    fn is_valid(&self) -> bool {
        let mut rest = self.entries.iter().peekable();
        let mut takes = |wanted: fn(&AclSubject) -> bool| {
            let taken = rest.next_if(|entry| wanted(&entry.subject));
            taken.is_some()
        };
        if self.entries.iter().any(|entry| entry.permissions & !0o7 != 0) {
            return false;
        }
        let mut needs_mask = false;
        if !takes(|subject| *subject == AclSubject::Owner) {
            return false;
        }
        while takes(|subject| matches!(subject, AclSubject::User(_))) {
            needs_mask = true;
        }
        if !takes(|subject| *subject == AclSubject::OwningGroup) {
            return false;
        }
        while takes(|subject| matches!(subject, AclSubject::Group(_))) {
            needs_mask = true;
        }
        let has_mask = takes(|subject| *subject == AclSubject::Mask);
        (has_mask || !needs_mask)
            && takes(|subject| *subject == AclSubject::Others)
            && rest.next().is_none()
    }

    fn permissions_of(&self, subject: AclSubject) -> Option<u32> {
        self.entries.iter().find(|entry| entry.subject == subject).map(|entry| entry.permissions)
    }

    fn entry_mut(&mut self, subject: AclSubject) -> Option<&mut u32> {
        let entry = self.entries.iter_mut().find(|entry| entry.subject == subject)?;
        Some(&mut entry.permissions)
    }

    /// Returns the entry that equals the group digit of the mode.
    fn group_class(&self) -> AclSubject {
        let masked = self.permissions_of(AclSubject::Mask).is_some();
        if masked { AclSubject::Mask } else { AclSubject::OwningGroup }
    }

    /// Returns whether the mode alone expresses the whole list.
    pub(crate) fn is_minimal(&self) -> bool {
        self.entries.iter().all(|entry| {
            matches!(
                entry.subject,
                AclSubject::Owner | AclSubject::OwningGroup | AclSubject::Others
            )
        })
    }

    /// Returns the three digits of the mode that correspond to the list.
    pub(crate) fn mode(&self) -> u32 {
        let digit = |subject| self.permissions_of(subject).unwrap_or(0);
        digit(AclSubject::Owner) << 6 | digit(self.group_class()) << 3 | digit(AclSubject::Others)
    }

    /// Updates the list after a `chmod`.
    pub(crate) fn set_mode(&mut self, permissions: u32) {
        let group_class = self.group_class();
        let digits = [(AclSubject::Owner, 6), (group_class, 3), (AclSubject::Others, 0)];
        for (subject, shift) in digits {
            if let Some(entry) = self.entry_mut(subject) {
                *entry = permissions >> shift & 0o7;
            }
        }
        debug_assert_eq!(self.mode(), permissions & 0o777);
    }

    /// Returns the list and the mode of a new inode, from the default list of its directory. Both
    /// have only the permissions that the default list and the requested mode have in common.
    pub(crate) fn inherited(&self, wanted: u32) -> (Acl, u32) {
        let mut acl = self.clone();
        let permissions = wanted & (acl.mode() | !0o777);
        acl.set_mode(permissions);
        (acl, permissions)
    }

    /// Returns whether the list gives the caller all permissions in `mask`. In a valid list, the
    /// owner is first and the others are last. Unknown groups get what any groups would get.
    pub(crate) fn lets(&self, caller: &Caller, of: &Attributes, mask: u32) -> bool {
        let mut in_a_group = false;
        for entry in &self.entries {
            let has_all = entry.permissions & mask == mask;
            let is_meant = match entry.subject {
                AclSubject::Owner if caller.uid == of.uid => return has_all,
                AclSubject::User(uid) if caller.uid == uid => {
                    return has_all && self.masks_in(mask);
                }
                AclSubject::OwningGroup => caller.in_group(of.gid),
                AclSubject::Group(gid) => caller.in_group(gid),
                AclSubject::Others => {
                    return has_all
                        && !in_a_group
                        && (!caller.has_unknown_groups() || self.lets_each_group(of, mask));
                }
                AclSubject::Owner | AclSubject::User(_) | AclSubject::Mask => false,
            };
            if is_meant && has_all {
                return self.masks_in(mask);
            }
            in_a_group |= is_meant;
        }
        false
    }

    /// Returns whether no membership takes these permissions away. A group can have several entries.
    fn lets_each_group(&self, of: &Attributes, mask: u32) -> bool {
        let mut groups = BTreeMap::<u32, bool>::new();
        for entry in &self.entries {
            let gid = match entry.subject {
                AclSubject::OwningGroup => of.gid,
                AclSubject::Group(gid) => gid,
                _ => continue,
            };
            *groups.entry(gid).or_default() |= entry.permissions & mask == mask;
        }
        self.masks_in(mask) && groups.into_values().all(|has_all| has_all)
    }

    fn masks_in(&self, mask: u32) -> bool {
        self.permissions_of(AclSubject::Mask).is_none_or(|most| most & mask == mask)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use ministry_types::{FileKind, InodeId, Layout, Timestamp};

    /// Encodes entries in the given order.
    pub(crate) fn bytes(entries: &[(AclSubject, u32)]) -> Vec<u8> {
        let entries = entries.iter().map(|(subject, permissions)| AclEntry {
            subject: *subject,
            permissions: *permissions,
        });
        Acl { entries: entries.collect() }.to_xattr()
    }

    fn acl(entries: &[(AclSubject, u32)]) -> Acl {
        Acl::from_xattr(&bytes(entries)).unwrap().unwrap()
    }

    fn object(uid: u32, gid: u32) -> Attributes {
        let zero = Timestamp(0);
        Attributes {
            inode: InodeId(9),
            kind: FileKind::Regular,
            permissions: 0,
            uid,
            gid,
            links: 1,
            size: 0,
            allocated_bytes: 0,
            atime: zero,
            mtime: zero,
            ctime: zero,
            btime: zero,
            device: 0,
            layout: Layout::None,
        }
    }

    fn caller(uid: u32, gid: u32, groups: &[u32]) -> Caller {
        Caller { uid, gid, groups: groups.to_vec() }
    }

    #[test]
    fn the_binary_form_is_the_kernels() {
        // The value that `setfacl -m u:1000:rw,g:5:r` sets for a file with mode 0644.
        let value = [
            2, 0, 0, 0, // version
            1, 0, 6, 0, 255, 255, 255, 255, // user::rw-
            2, 0, 6, 0, 0xe8, 3, 0, 0, // user:1000:rw-
            4, 0, 4, 0, 255, 255, 255, 255, // group::r--
            8, 0, 4, 0, 5, 0, 0, 0, // group:5:r--
            16, 0, 6, 0, 255, 255, 255, 255, // mask::rw-
            32, 0, 4, 0, 255, 255, 255, 255, // other::r--
        ];
        let acl = Acl::from_xattr(&value).unwrap().unwrap();
        assert_eq!(acl.permissions_of(AclSubject::User(1000)), Some(6));
        assert_eq!(acl.mode(), 0o664);
        assert!(!acl.is_minimal());
        assert_eq!(acl.to_xattr(), value);
    }

    #[test]
    fn a_list_that_makes_no_sense_is_refused_as_by_the_kernel() {
        use AclSubject::*;
        let refused = |value: &[u8]| Acl::from_xattr(value).unwrap_err();
        let minimal = [(Owner, 7), (OwningGroup, 5), (Others, 5)];
        assert!(acl(&minimal).is_minimal());
        assert_eq!(Acl::from_xattr(b""), Ok(None));
        assert_eq!(Acl::from_xattr(&[2, 0, 0, 0]), Ok(None), "no entries");
        assert_eq!(refused(&[2, 0, 0]), FsError::Invalid);
        assert_eq!(refused(&[1, 0, 0, 0]), FsError::NotSupported, "an older version");
        let mut cut = bytes(&minimal);
        cut.pop();
        assert_eq!(refused(&cut), FsError::Invalid);
        let mut unknown = bytes(&minimal);
        unknown[4] = 0x40;
        assert_eq!(refused(&unknown), FsError::Invalid);
        let invalid: &[&[(AclSubject, u32)]] = &[
            &[(OwningGroup, 5), (Others, 5)],
            &[(Owner, 7), (Others, 5)],
            &[(Owner, 7), (OwningGroup, 5)],
            &[(Owner, 7), (Owner, 7), (OwningGroup, 5), (Others, 5)],
            &[(Owner, 7), (Others, 5), (OwningGroup, 5)],
            &[(Owner, 8), (OwningGroup, 5), (Others, 5)],
            &[(Owner, 7), (User(1), 7), (OwningGroup, 5), (Others, 5)],
            &[(Owner, 7), (OwningGroup, 5), (Group(1), 7), (Others, 5)],
            &[(Owner, 7), (OwningGroup, 5), (User(1), 7), (Mask, 7), (Others, 5)],
            &[(Owner, 7), (Group(1), 7), (OwningGroup, 5), (Mask, 7), (Others, 5)],
            &[(Owner, 7), (OwningGroup, 5), (Mask, 7), (Mask, 7), (Others, 5)],
            &[(Owner, 7), (OwningGroup, 5), (Mask, 7), (Others, 5), (Others, 5)],
            &[(Owner, 7), (User(NO_ID), 7), (OwningGroup, 5), (Mask, 7), (Others, 5)],
        ];
        for entries in invalid {
            assert_eq!(refused(&bytes(entries)), FsError::Invalid, "{entries:?}");
        }
        let masked = [(Owner, 7), (OwningGroup, 5), (Mask, 1), (Others, 5)];
        assert_eq!(acl(&masked).mode(), 0o715, "a mask without named entries is allowed");
        let mut many = vec![(Owner, 7)];
        many.extend((0..ACL_ENTRIES_MAX as u32).map(|uid| (User(uid), 7)));
        many.extend([(OwningGroup, 5), (Mask, 7), (Others, 5)]);
        assert_eq!(refused(&bytes(&many)), FsError::TooLarge);
    }

    #[test]
    fn the_first_kind_of_entry_that_fits_decides_and_groups_add_up() {
        use AclSubject::*;
        let list = acl(&[
            (Owner, 0),
            (User(2), 6),
            (OwningGroup, 4),
            (Group(20), 3),
            (Mask, 5),
            (Others, 1),
        ]);
        let file = object(1, 10);
        let may = |who: &Caller, mask| list.lets(who, &file, mask);
        assert!(!may(&caller(1, 10, &[20]), 4), "the owner's entry counts for the owner alone");
        assert!(may(&caller(2, 2, &[]), 4));
        assert!(!may(&caller(2, 2, &[]), 2), "the mask takes the w");
        assert!(!may(&caller(2, 10, &[20]), 1), "a named user is not asked for groups");
        assert!(may(&caller(3, 10, &[]), 4));
        assert!(may(&caller(3, 9, &[20]), 1));
        assert!(may(&caller(3, 10, &[20]), 4) && may(&caller(3, 10, &[20]), 1));
        assert!(!may(&caller(3, 10, &[20]), 5), "no single group has both");
        assert!(!may(&caller(3, 10, &[]), 1), "who is in a group is not one of the others");
        assert!(may(&caller(4, 4, &[]), 1) && !may(&caller(4, 4, &[]), 4));
    }

    #[test]
    fn chmod_sets_the_mask_and_leaves_the_groups_entry() {
        use AclSubject::*;
        let mut list = acl(&[(Owner, 6), (User(2), 6), (OwningGroup, 4), (Mask, 6), (Others, 0)]);
        list.set_mode(0o4751);
        assert_eq!(list.mode(), 0o751);
        assert_eq!(list.permissions_of(OwningGroup), Some(4));
        assert_eq!(list.permissions_of(User(2)), Some(6));
    }

    fn entries() -> impl Strategy<Value = Vec<(AclSubject, u32)>> {
        let named = prop::collection::vec((0u32..3, 0u32..8), 0..3);
        (named.clone(), named, prop::option::of(0u32..8), prop::array::uniform3(0u32..8)).prop_map(
            |(users, groups, mask, [owner, group, others])| {
                let mut entries = vec![(AclSubject::Owner, owner)];
                entries.extend(users.iter().map(|(id, bits)| (AclSubject::User(*id), *bits)));
                entries.push((AclSubject::OwningGroup, group));
                entries.extend(groups.iter().map(|(id, bits)| (AclSubject::Group(*id), *bits)));
                let needs_mask = !users.is_empty() || !groups.is_empty();
                let mask = mask.or(needs_mask.then_some(7));
                entries.extend(mask.map(|mask| (AclSubject::Mask, mask)));
                entries.push((AclSubject::Others, others));
                entries
            },
        )
    }

    proptest! {
        #[test]
        fn unknown_groups_get_from_a_list_what_any_groups_get(entries in entries(), group in 0u32..4) {
            let (list, file) = (acl(&entries), object(9, group));
            for (uid, gid) in [(1, 1), (1, 8), (8, 1), (8, 8)] {
                for mask in 0..8 {
                    let is_certain = (0..16).all(|set| {
                        let groups = Vec::from_iter((0..4).filter(|gid| set >> gid & 1 == 1));
                        list.lets(&caller(uid, gid, &groups), &file, mask)
                    });
                    let unseen = Caller::with_unknown_groups(uid, gid);
                    prop_assert_eq!(list.lets(&unseen, &file, mask), is_certain);
                }
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(value in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = Acl::from_xattr(&value);
        }

        #[test]
        fn a_list_comes_back_as_it_went(entries in entries()) {
            let value = bytes(&entries);
            let list = Acl::from_xattr(&value).unwrap().unwrap();
            prop_assert_eq!(list.to_xattr(), value);
        }

        #[test]
        fn what_is_inherited_is_valid_and_never_more_than_was_asked_for(
            entries in entries(), wanted in 0u32..0o10000
        ) {
            let parent = acl(&entries);
            let (own, permissions) = parent.inherited(wanted);
            prop_assert!(own.is_valid());
            prop_assert_eq!(own.mode(), permissions & 0o777);
            prop_assert_eq!(permissions & !wanted, 0);
            prop_assert_eq!(permissions & 0o7000, wanted & 0o7000);
            prop_assert_eq!(own.is_minimal(), parent.is_minimal());
        }
    }
}
