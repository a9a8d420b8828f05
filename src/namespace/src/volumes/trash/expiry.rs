//! Finds and deletes the records of the trash that have expired.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::trash::{TrashShare, TrashedName};
use ministry_types::volumes::VolumeId;
use ministry_types::{FileKind, InodeId, Timestamp};

use super::census::Census;
use super::{RestoredRecord, later};
use crate::state::keys::{Keys, Kind};
use crate::state::records::{InodeRecord, Ruled, Work, read_number, read_value};
use crate::{ChangeSet, Namespace};

/// Records that one step of a scan reads, and the expired ones that it collects.
const STEP_RECORDS: u64 = 8192;
const STEP_EXPIRED: usize = 256;
/// The longest time until a postponed record is looked at again.
const POSTPONED_MAX: Duration = Duration::from_secs(3600);

/// A scan of the trash of a ministry, with what it has found so far.
#[derive(Debug, Clone, Default)]
pub struct TrashScan {
    /// Number of records.
    pub records: u64,
    /// Number of names that have not expired.
    pub names: u64,
    /// Allocated bytes of the retained files.
    pub bytes: u64,
    /// When the next record is due.
    pub earliest: Option<Timestamp>,
    /// Whether all records are read.
    pub has_ended: bool,
    next: Vec<u8>,
    census: Census,
}

/// A record whose time has passed.
#[derive(Debug, Clone)]
pub struct DueRecord {
    /// Its key for [`crate::Command::ExpireTrash`].
    pub key: Bytes,
    /// The removed directory that it keeps. The record must stay while that [leads to trash](Namespace::leads_to_trash).
    pub directory: Option<InodeId>,
    kind: Kind,
    expires: Timestamp,
}

impl TrashScan {
    fn note_due(&mut self, at: Timestamp) {
        self.earliest = Some(self.earliest.map_or(at, |earliest| earliest.min(at)));
    }

    /// Returns, once, what a scan that has ended has found of each volume.
    pub fn take_shares(&mut self) -> BTreeMap<VolumeId, TrashShare> {
        std::mem::take(&mut self.census).end()
    }

    /// Notes a record that is to be deleted. `apply` may skip it, so another scan must follow.
    pub fn expire(&mut self, record: DueRecord) -> Bytes {
        self.note_due(record.expires);
        record.key
    }

    /// Counts a record that stays. Another ministry does not tell when that ends, so it is asked at growing intervals.
    pub fn postpone(&mut self, record: &DueRecord, now: Timestamp) {
        self.names += u64::from(record.kind == Kind::Trash);
        let overdue = Duration::from_nanos(now.0.abs_diff(record.expires.0));
        self.note_due(later(now, (overdue / 4).min(POSTPONED_MAX)));
    }
}

fn expiry_of(kind: Kind, key: &[u8], value: &[u8]) -> Result<Option<Timestamp>, KvError> {
    Ok(match kind {
        Kind::Trash => Some(read_value::<TrashedName>(key, value)?.expires),
        Kind::TrashBacklink => Some(read_value(key, value)?),
        Kind::Restored => Some(read_value::<RestoredRecord>(key, value)?.expires),
        _ => None,
    })
}

impl ChangeSet<'_> {
    /// Returns whether these writes change the trash, or a file in it.
    pub fn changes_trash(&self) -> bool {
        self.written.iter().any(|of| of.kind.is_trash())
            || self.of_kinds(&[Kind::Inode]).any(|of| {
                // Most inodes have a name, which spares the reading.
                let record =
                    of.value.and_then(|value| read_value::<InodeRecord>(of.key, value).ok());
                record.is_some_and(|of| {
                    of.is_orphan() && self.before.is_retained(of.attributes.inode).unwrap_or(true)
                })
            })
    }
}

impl Namespace {
    /// Returns whether a removed directory has names in the trash, or may get some. Also if this ministry cannot tell.
    pub fn leads_to_trash(&self, state: &dyn KvRead, directory: InodeId) -> Result<bool, KvError> {
        let records = self.records(state);
        Ok(records.has_frozen([&directory])?
            || records.is_remote(directory)?
            || records.inode_here(directory)?.is_some_and(|of| of.entries() > 0)
            || records.trash_count(directory, 1)? > 0)
    }

    /// Returns the removed directory that a record keeps.
    fn kept_directory(
        &self,
        state: &dyn KvRead,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<InodeId>, KvError> {
        Ok(match self.keys.subject(key) {
            Some((Kind::Trash, _)) => {
                let kind = read_value::<TrashedName>(key, value)?.kind;
                (kind == FileKind::Directory).then_some(InodeId(read_number(key)?))
            }
            Some((Kind::TrashBacklink, inode)) => {
                // A batch that is being imported may lack the inode.
                let record = self.records(state).inode_here(inode)?;
                record.is_none_or(|of| of.is_directory()).then_some(inode)
            }
            _ => None,
        })
    }

    /// Continues a scan. Each returned record must go to [`TrashScan::expire`] or [`TrashScan::postpone`].
    pub fn scan_trash(
        &self,
        state: &dyn KvRead,
        scan: &mut TrashScan,
        now: Timestamp,
    ) -> Result<Vec<DueRecord>, KvError> {
        let ((first, end), mut expired) = (self.keys.all_trash(), Vec::new());
        let (range, before) = ((first.max(std::mem::take(&mut scan.next)), end), scan.records);
        self.records(state).each(&range, |key, value| {
            if scan.records - before == STEP_RECORDS || expired.len() == STEP_EXPIRED {
                scan.next = key.to_vec();
                return Ok(ControlFlow::Break(()));
            }
            scan.records += 1;
            let Some((kind, subject)) = self.keys.subject(key) else {
                return Ok(ControlFlow::Continue(()));
            };
            match expiry_of(kind, key, value)? {
                Some(expires) if expires <= now => {
                    let directory = self.kept_directory(state, key, value)?;
                    expired.push(DueRecord { key: Keys::portable(key), directory, kind, expires });
                }
                Some(expires) => {
                    scan.note_due(expires);
                    if kind == Kind::Trash {
                        scan.names += 1;
                        let removed = read_value::<TrashedName>(key, value)?.removed;
                        scan.census.note_name(key, subject, removed)?;
                    } else if kind == Kind::TrashBacklink {
                        scan.census.note_backlink(self.records(state), (key, subject), expires)?;
                    }
                }
                None if kind == Kind::Retained => {
                    let bytes = self.records(state).allocated_in_trash(subject)?;
                    scan.bytes = scan.bytes.saturating_add(bytes);
                }
                None => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
        scan.has_ended = scan.next.is_empty();
        Ok(expired)
    }
}

impl Work<'_> {
    /// Applies [`crate::Command::ExpireTrash`].
    pub(crate) fn expire_trash(&mut self, keys: &[Bytes], now: Timestamp) -> Ruled<()> {
        for key in keys {
            let key = self.keys.local(key);
            let Some(((kind, inode), value)) = self.keys.subject(&key).zip(self.state.get(&key)?)
            else {
                continue;
            };
            // The name may have been restored and removed again, or another ministry may be restoring it.
            if expiry_of(kind, &key, &value)?.is_none_or(|at| at > now)
                || self.is_in_transaction(inode)?
                || self.records().has_frozen([&inode])?
            {
                continue;
            }
            match kind {
                Kind::TrashBacklink => self.drop_trash_backlink(key, inode)?,
                _ => self.state.delete(key),
            }
        }
        Ok(())
    }
}
