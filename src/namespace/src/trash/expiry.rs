//! Finds and deletes the records of the trash that have expired.

use std::ops::ControlFlow;

use bytes::Bytes;
use ministry_types::Timestamp;
use ministry_types::kv::{Batch, KvError, KvRead, Step};
use ministry_types::trash::TrashedName;

use super::RestoredRecord;
use crate::Namespace;
use crate::keys::{Keys, TrashKey};
use crate::records::{Ruled, Work, read_value};

/// Records that one step of a scan reads, and the expired ones that it collects.
const STEP_RECORDS: u64 = 8192;
const STEP_EXPIRED: usize = 256;

/// A scan of the trash of a ministry, with what it has found so far.
#[derive(Debug, Clone, Default)]
pub struct TrashScan {
    /// Number of records.
    pub records: u64,
    /// Number of names that have not expired.
    pub names: u64,
    /// Allocated bytes of the retained files.
    pub bytes: u64,
    /// The earliest expiry.
    pub earliest: Option<Timestamp>,
    /// Whether all records are read.
    pub has_ended: bool,
    next: Vec<u8>,
}

fn expiry_of(kind: TrashKey, key: &[u8], value: &[u8]) -> Result<Option<Timestamp>, KvError> {
    Ok(match kind {
        TrashKey::Name => Some(read_value::<TrashedName>(key, value)?.expires),
        TrashKey::Backlink => Some(read_value(key, value)?),
        TrashKey::Restored => Some(read_value::<RestoredRecord>(key, value)?.expires),
        TrashKey::Retained | TrashKey::InTrash => None,
    })
}

impl Namespace {
    /// Returns whether these writes change the trash.
    pub fn changes_trash(&self, writes: &Batch) -> bool {
        writes.steps.iter().any(|step| {
            matches!(step, Step::Put(key, _) | Step::Delete(key) if Keys::trash_subject(key).is_some())
        })
    }

    /// Continues a scan. Returns keys for [`crate::Command::ExpireTrash`].
    pub fn scan_trash(
        &self,
        state: &dyn KvRead,
        scan: &mut TrashScan,
        now: Timestamp,
    ) -> Result<Vec<Bytes>, KvError> {
        let ((first, end), mut expired) = (self.keys.all_trash(), Vec::new());
        let (range, before) = ((first.max(std::mem::take(&mut scan.next)), end), scan.records);
        self.records(state).each(&range, |key, value| {
            if scan.records - before == STEP_RECORDS || expired.len() == STEP_EXPIRED {
                scan.next = key.to_vec();
                return Ok(ControlFlow::Break(()));
            }
            scan.records += 1;
            let Some((kind, _)) = Keys::trash_subject(key) else {
                return Ok(ControlFlow::Continue(()));
            };
            let expires = expiry_of(kind, key, value)?;
            scan.earliest = scan.earliest.into_iter().chain(expires).min();
            match kind {
                _ if expires.is_some_and(|at| at <= now) => expired.push(Keys::portable(key)),
                TrashKey::Name => scan.names += 1,
                TrashKey::Retained => {
                    scan.bytes = scan.bytes.saturating_add(read_value(key, value)?)
                }
                _ => {}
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
            let Some(((kind, inode), value)) = Keys::trash_subject(&key).zip(self.state.get(&key)?)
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
                TrashKey::Backlink => self.drop_trash_backlink(key, inode)?,
                _ => self.state.delete(key),
            }
        }
        Ok(())
    }
}
