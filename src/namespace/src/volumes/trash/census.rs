//! Finds out during a scan what the trash holds of each volume, and which files a bound would take first.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::trash::{Evictable, TrashId, TrashShare, TrashedName};
use ministry_types::volumes::VolumeId;
use ministry_types::{InodeId, Timestamp};

use crate::state::keys::{self, Keys, Kind};
use crate::state::records::{Records, read_number};
use crate::{ChangeSet, Namespace, hash_of_cookie};

/// Number of files that a census names, and the least for each volume.
const NAMED: usize = 16_384;
const NAMED_MIN: usize = 32;
/// Number of names with several versions that it remembers. The versions of further ones go by their age.
const VERSIONED_MAX: usize = 1 << 16;

/// A directory, and the hash of a name in it.
type Name = (InodeId, u64);

/// The state of a scan, which passes all names in their order, and then all backlinks.
#[derive(Debug, Clone, Default)]
pub(super) struct Census {
    shares: BTreeMap<VolumeId, TrashShare>,
    /// The newest version of each name that has several.
    newest: BTreeMap<Name, InodeId>,
    /// The name that is being passed, with its newest version so far.
    name: Option<(Name, (Timestamp, InodeId))>,
    /// The file whose backlinks are being passed.
    file: Option<(VolumeId, Evictable)>,
}

/// Returns the two numbers with which the key of a name or of a backlink ends.
fn last_two(key: &[u8]) -> Result<(u64, u64), KvError> {
    Ok((keys::number_before_last(key).unwrap_or(0), read_number(key)?))
}

fn id_of_backlink(key: &[u8], inode: InodeId) -> Result<TrashId, KvError> {
    last_two(key).map(|(directory, cookie)| TrashId {
        directory: InodeId(directory),
        cookie,
        inode,
    })
}

impl Census {
    pub(super) fn note_name(
        &mut self,
        key: &[u8],
        directory: InodeId,
        removed: Timestamp,
    ) -> Result<(), KvError> {
        let (cookie, inode) = last_two(key)?;
        let (name, mut version) = ((directory, hash_of_cookie(cookie)), (removed, InodeId(inode)));
        if let Some((_, other)) = self.name.filter(|(last, _)| *last == name) {
            version = version.max(other);
            if self.newest.len() < VERSIONED_MAX || self.newest.contains_key(&name) {
                self.newest.insert(name, version.1);
            }
        }
        self.name = Some((name, version));
        Ok(())
    }

    pub(super) fn note_backlink(
        &mut self,
        records: Records<'_>,
        (key, inode): (&[u8], InodeId),
        expires: Timestamp,
    ) -> Result<(), KvError> {
        // The two owners of a frozen file would both count it.
        if !records.is_evictable(inode)? || records.has_frozen([&inode])? {
            return Ok(());
        }
        let (id, volume) = (id_of_backlink(key, inode)?, records.volume_of(inode)?);
        let removed = match records.read::<TrashedName>(&records.keys.trash(id))? {
            Some(name) => name.removed,
            // Another ministry has the directory. The removal was the last change of the file, unless it was open.
            None => {
                records.inode_here(inode)?.map_or(expires, |of| of.attributes.ctime.min(expires))
            }
        };
        let newest = self.newest.get(&(id.directory, hash_of_cookie(id.cookie)));
        let is_last_version = newest.is_none_or(|newest| *newest == inode);
        if let Some((_, file)) = self.file.as_mut().filter(|(_, file)| file.inode == inode) {
            file.is_last_version |= is_last_version;
            (file.removed, file.expires) = (file.removed.max(removed), file.expires.max(expires));
            return Ok(());
        }
        self.count_file();
        let bytes = records.bytes_in_trash(inode)?;
        self.file = Some((volume, Evictable { is_last_version, removed, expires, inode, bytes }));
        Ok(())
    }

    fn count_file(&mut self) {
        let Some((volume, file)) = self.file.take() else { return };
        let max = (NAMED / self.shares.len().max(1)).max(NAMED_MIN);
        self.shares.entry(volume).or_default().add(file, max);
    }

    pub(super) fn end(mut self) -> BTreeMap<VolumeId, TrashShare> {
        self.count_file();
        self.shares
    }
}

impl ChangeSet<'_> {
    /// Returns the bytes that a census may have counted for the files which these writes take out of the trash.
    pub fn trash_bytes_gone(&self) -> Result<u64, KvError> {
        let deleted =
            self.of_kinds(&[Kind::InTrash, Kind::Retained]).filter(|of| of.value.is_none());
        let mut gone = 0u64;
        for inode in BTreeSet::from_iter(deleted.filter_map(|of| of.inode)) {
            if self.before.is_in_trash(inode)? && self.before.is_retained(inode)? {
                gone = gone.saturating_add(self.before.bytes_in_trash(inode)?);
            }
        }
        Ok(gone)
    }
}

impl Records<'_> {
    /// Returns the space that the trash keeps for a retained inode. Its record `Retained` lacks the writes that were logged later.
    pub(super) fn allocated_in_trash(&self, inode: InodeId) -> Result<u64, KvError> {
        if !self.is_in_trash(inode)? {
            return Ok(0);
        }
        Ok(self.inode_here(inode)?.map_or(0, |of| of.attributes.allocated_bytes))
    }

    /// Each file takes room in the ministry, however small it is.
    fn bytes_in_trash(&self, inode: InodeId) -> Result<u64, KvError> {
        Ok(self.allocated_in_trash(inode)?.max(BLOCK_BYTES as u64))
    }

    /// A directory is the way to other names. A file that has a name or is open would keep its space.
    fn is_evictable(&self, inode: InodeId) -> Result<bool, KvError> {
        Ok(self.is_retained(inode)? && self.inode_here(inode)?.is_some_and(|of| !of.is_directory()))
    }
}

impl Namespace {
    /// Returns at most `max` names that a file has in the trash, if it can be evicted.
    pub fn evictable_names(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
        max: usize,
    ) -> Result<Vec<TrashId>, KvError> {
        let records = self.records(state);
        if !records.is_evictable(inode)? {
            return Ok(Vec::new());
        }
        let backlinks = records.present(Kind::TrashBacklink, inode, max)?;
        backlinks.iter().map(|key| id_of_backlink(key, inode)).collect()
    }

    /// Returns the key of a name for [`crate::Command::ExpireTrash`]. It belongs to the owner of the directory.
    pub fn trash_name_key(&self, id: TrashId) -> Bytes {
        Keys::portable(&self.keys.trash(id))
    }

    /// The same for its backlink, which belongs to the owner of the file.
    pub fn trash_backlink_key(&self, id: TrashId) -> Bytes {
        Keys::portable(&self.keys.trash_backlink(id))
    }

    /// Returns when a name expires, if it is in the trash.
    pub fn trash_name_expiry(
        &self,
        state: &dyn KvRead,
        id: TrashId,
    ) -> Result<Option<Timestamp>, KvError> {
        Ok(self.records(state).read::<TrashedName>(&self.keys.trash(id))?.map(|name| name.expires))
    }

    /// The same for its backlink.
    pub fn trash_backlink_expiry(
        &self,
        state: &dyn KvRead,
        id: TrashId,
    ) -> Result<Option<Timestamp>, KvError> {
        self.records(state).read(&self.keys.trash_backlink(id))
    }

    /// Returns whether the record of a name is in this ministry alone, if there is one.
    pub fn has_trash_name_here(&self, state: &dyn KvRead, id: TrashId) -> Result<bool, KvError> {
        let records = self.records(state);
        Ok(!records.has_frozen([&id.directory])? && !records.is_remote(id.directory)?)
    }
}
