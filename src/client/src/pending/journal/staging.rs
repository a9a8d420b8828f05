//! Keeps the content of new files in the journal, until it goes to storage with that of others.
//!
//! [`crate::io::writer`] stages writes here. The task that sends the journal announces the files, writes their content to
//! storage, and reports the results ([`Journal::stored`]).
//!
//! # Invariants
//!
//! A staged write is sent without its data only when storage has all content of the file. Later changes wait behind
//! it, so the log always has a prefix of the changes, with their data.
//!
//! Storage gets the content of a file only after the log has its announcement.
//!
//! While a file is staged, its content changes by staged writes only.
//!
//! # Failure modes
//!
//! If storage does not accept the content in time, the writes are sent with their data. Nothing is lost, and the
//! journal goes on. No file is staged for [`PAUSE`] after that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ministry_namespace::{Overlay, StagedContent, announcement};
use ministry_transport::trace::{self, Stage};
use ministry_types::kv::KvError;
use ministry_types::limits::{STAGED_BYTES_MAX, STAGED_FILES_MAX};
use ministry_types::operations::{JournalStep, Operation, Outcome};
use ministry_types::{Attributes, Caller, InodeId, Timestamp, TruncateMark};
use tokio::time::Instant;

use super::{COPY_BYTES_MAX, Here, Inner, Journal};
use crate::cache::record_cache::RecordCache;

/// How long no file is staged after storage has not accepted one.
const PAUSE: Duration = Duration::from_secs(10);

/// The staged files of a journal.
#[derive(Debug, Default)]
pub(super) struct Staging {
    files: BTreeMap<InodeId, StagedFile>,
    /// The files whose content storage has just got, and the number of changes until the log knows that.
    stored: BTreeMap<InodeId, u64>,
    paused_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct StagedFile {
    /// Bytes of its staged writes, which may overlap.
    bytes: usize,
    is_announced: bool,
    /// It was written to since its content was last taken for storage.
    has_changed: bool,
    /// Its content has to go to storage a second time. It accepts no further writes, so that the journal can go on.
    is_final: bool,
    /// A later step lets it replace another file, so storage must sync its content.
    needs_sync: bool,
}

/// The content of a staged file, on its way to storage.
#[derive(Debug, Clone)]
pub(crate) struct Upload {
    pub inode: InodeId,
    pub mark: TruncateMark,
    pub data: Bytes,
    /// It counts as stored only when it is durable.
    pub needs_sync: bool,
}

/// Replaces a staged write by one without data, if storage has the content of its file.
pub(crate) fn drop_data_if(step: &mut JournalStep, is_stored: impl FnOnce(InodeId) -> bool) {
    if let Operation::WriteStaged { inode, offset, ref data } = step.operation
        && is_stored(inode)
    {
        step.operation = Operation::WriteStored { inode, offset, length: data.len() as u64 };
    }
}

impl Staging {
    /// Returns whether a write to this file must wait.
    fn is_full(&self, inode: InodeId) -> bool {
        let bytes: usize = self.files.values().map(|file| file.bytes).sum();
        bytes >= STAGED_BYTES_MAX
            || (self.files.len() >= STAGED_FILES_MAX && !self.files.contains_key(&inode))
    }

    /// Returns whether a step cannot be sent yet.
    pub fn holds_back(&self, step: &JournalStep) -> bool {
        matches!(&step.operation, Operation::WriteStaged { inode, .. } if self.files.contains_key(inode))
    }

    /// Returns whether an operation must wait until the log has the staged writes of its file. `ended`: number of changes
    /// that it has.
    ///
    /// A spool has these writes with their data. After its replay the file is inline, and would refuse a change of its chunks.
    pub fn delays(&self, operation: &Operation, ended: u64) -> bool {
        let keeps_content = match operation {
            Operation::SetAttributes { set, .. } => set.size.is_none(),
            Operation::SetXattr { .. } | Operation::RemoveXattr { .. } => true,
            _ => false,
        };
        let inode = operation.routing_inode();
        let is_unlogged = || self.stored.get(&inode).is_some_and(|until| *until > ended);
        !keeps_content && (self.files.contains_key(&inode) || is_unlogged())
    }

    /// Returns the steps that announce the new files. They count as sent.
    pub fn announce(&mut self, time: Timestamp) -> Vec<JournalStep> {
        let new = self.files.iter_mut().filter(|(_, file)| !file.is_announced);
        let announce = |(inode, file): (&InodeId, &mut StagedFile)| {
            file.is_announced = true;
            announcement(*inode, time)
        };
        new.map(announce).collect()
    }

    pub fn forget_announcements(&mut self) {
        self.files.values_mut().for_each(|file| file.is_announced = false);
    }

    /// Forgets all files, because their steps are lost.
    pub fn clear(&mut self) {
        self.files.clear();
    }
}

impl Journal {
    /// Writes to a new file that outgrows its inode, at the end without an offset. The caller guarantees that nobody
    /// has synced the file. Returns [`Here::Done`], [`Here::Wait`], or [`Here::Elsewhere`] for an ordinary write.
    pub fn stage(
        &self,
        caller: &Caller,
        inode: InodeId,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Here<Attributes> {
        let mut inner = self.inner.write();
        if !inner.owns(inode) || inner.closing > 0 || inner.bytes >= COPY_BYTES_MAX {
            return Here::Elsewhere;
        }
        self.stage_in(&mut inner, caller, inode, offset, data).unwrap_or_else(|error| {
            tracing::error!(%inode, %error, "a write cannot be staged");
            Here::Elsewhere
        })
    }

    fn stage_in(
        &self,
        inner: &mut Inner,
        caller: &Caller,
        inode: InodeId,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Result<Here<Attributes>, KvError> {
        let is_paused = inner.staging.paused_until.is_some_and(|until| Instant::now() < until);
        let is_possible = match inner.staging.files.get(&inode) {
            Some(file) => !file.is_final,
            None => !is_paused && self.rules.may_stage(&inner.copy, inode)?,
        };
        if !is_possible {
            return Ok(Here::Elsewhere);
        }
        if inner.staging.is_full(inode) || inner.steps.is_full(Instant::now()) {
            self.urgent.notify_one();
            return Ok(Here::Wait);
        }
        let offset = match offset {
            Some(offset) => offset,
            None => self.rules.attributes(&inner.copy, inode)?.map_or(0, |of| of.size),
        };
        let operation = Operation::WriteStaged { inode, offset, data: data.clone() };
        let Ok(Outcome::Written { attributes, .. }) = self.rehearse(inner, caller, &operation)?
        else {
            return Ok(Here::Elsewhere);
        };
        let file = inner.staging.files.entry(inode).or_default();
        file.bytes += data.len();
        file.has_changed = true;
        Ok(Here::Done(attributes))
    }

    /// Lets no later step into the log before the content of a staged file is durable. `false`: it is too late for that.
    pub fn sync_with_upload(&self, inode: InodeId) -> bool {
        let mut inner = self.inner.write();
        let Some(file) = inner.staging.files.get_mut(&inode) else { return false };
        // Its last upload may be under way, and a recall has no time for a third one.
        if file.is_final {
            return file.needs_sync;
        }
        // An upload that is under way lacks the sync.
        file.has_changed |= !std::mem::replace(&mut file.needs_sync, true);
        true
    }

    /// Waits until a file is not staged any more. Returns whether it was.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn unstage(&self, inode: InodeId) -> bool {
        let mut was_staged = false;
        loop {
            let progress = self.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            {
                let inner = self.inner.read();
                if inner.has_ended || !inner.staging.files.contains_key(&inode) {
                    return was_staged;
                }
            }
            was_staged = true;
            let _waiting = trace::waiting(Stage::WriteBehind);
            self.urgent.notify_one();
            progress.await;
        }
    }

    /// Returns the content of the announced files, if no change can be sent before. The caller must report the results
    /// to [`Journal::stored`].
    pub fn uploads(&self) -> Vec<Upload> {
        let mut inner = self.inner.write();
        let Inner { staging, copy, steps, .. } = &mut *inner;
        let mut uploads = Vec::new();
        if !steps.iter().next().is_some_and(|step| staging.holds_back(step)) {
            return uploads;
        }
        staging.files.retain(|&inode, file| {
            if !file.is_announced {
                return true;
            }
            file.has_changed = false;
            match self.rules.staged_content(copy, inode) {
                Ok(StagedContent { mark, data }) => {
                    let needs_sync = file.needs_sync;
                    uploads.push(Upload { inode, mark, data: data.into(), needs_sync });
                    true
                }
                Err(error) => {
                    tracing::error!(%inode, %error, "staged content cannot be read");
                    false
                }
            }
        });
        uploads
    }

    /// Records which content storage has now. If `has_failed`, all other staged files are sent with their data.
    pub fn stored(&self, stored: &[Upload], has_failed: bool, cache: &RecordCache) {
        let mut inner = self.inner.write();
        let inner = &mut *inner;
        let mut complete = BTreeSet::new();
        for upload in stored {
            match inner.staging.files.get_mut(&upload.inode) {
                Some(file) if file.has_changed => file.is_final = true,
                Some(_) => {
                    inner.staging.files.remove(&upload.inode);
                    match self.mark_stored(inner, upload, cache) {
                        Ok(()) => drop(complete.insert(upload.inode)),
                        Err(error) => tracing::error!(%error, "a staged file stays inline"),
                    }
                }
                // Its steps are lost.
                None => {}
            }
        }
        for step in inner.steps.iter_mut() {
            drop_data_if(step, |inode| complete.contains(&inode));
        }
        if self.spool.get().is_some() {
            let (ended, until) = (inner.ended, inner.until());
            inner.staging.stored.retain(|_, logged| *logged > ended);
            inner.staging.stored.extend(complete.iter().map(|inode| (*inode, until)));
        }
        count("storage", complete.len());
        if has_failed {
            count("log", inner.staging.files.len());
            inner.staging.files.clear();
            inner.staging.paused_until = Some(Instant::now() + PAUSE);
        }
        self.progress.notify_waiters();
    }

    /// Moves the content of a file from the copy to the cache of data.
    fn mark_stored(
        &self,
        inner: &mut Inner,
        Upload { inode, mark, data, .. }: &Upload,
        cache: &RecordCache,
    ) -> Result<(), KvError> {
        let mut copy = Overlay::new(&inner.copy);
        self.rules.mark_stored(&mut copy, *inode)?;
        let changes = copy.into_batch().steps;
        inner.write(changes);
        // While the journal is locked, so that no later write comes first.
        if inner.owns(*inode) {
            cache.data().allow(cache.ministry(), *inode);
            cache.data().begin_change(*inode, 0..data.len() as u64).written(mark.sequence, 0, data);
        }
        Ok(())
    }
}

fn count(to: &'static str, files: usize) {
    metrics::counter!("ministry_client_staged_files_total", "to" => to).increment(files as u64);
}
