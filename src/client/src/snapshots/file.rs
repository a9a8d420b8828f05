//! The data of a file in a snapshot.
//!
//! Storage cannot know that a snapshot was deleted, and would then answer with later bytes. So each answer counts only when
//! the minister has confirmed the snapshot afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_transport::data_stream::capabilities::CapabilitySource;
use ministry_transport::data_stream::router::{DataFailure, DataRouter};
use ministry_types::capabilities::Capability;
use ministry_types::operations::{Answer, Query};
use ministry_types::snapshots::SnapshotId;
use ministry_types::{Attributes, Caller, FsError, InodeId, mutant};
use ministry_wire::snapshots::{SnapshotAnswer, SnapshotQuery};
use parking_lot::Mutex;

use super::source::SnapshotSource;
use crate::cluster::deadline::timed;
use crate::metadata::unexpected;
use crate::storage::data_path::DataPath;
use crate::storage::file_data::{FileData, Place};

/// An open file of a snapshot.
#[derive(Debug)]
pub struct SnapshotFile {
    origin: Arc<Origin>,
    storage: DataRouter,
    /// Their marks can advance by fences while the live file is unchanged.
    attributes: Mutex<Attributes>,
    inline: Option<Bytes>,
    slots: AtomicU16,
}

#[derive(Debug)]
struct Origin {
    source: SnapshotSource,
    id: SnapshotId,
}

impl CapabilitySource for Origin {
    fn fetch(&self, inode: InodeId) -> BoxFuture<'_, Result<Capability, FsError>> {
        Box::pin(async move {
            match self.source.ask(SnapshotQuery::Capability(self.id, inode)).await? {
                SnapshotAnswer::Capability(capability) => Ok(capability),
                other => Err(unexpected("capability", &other)),
            }
        })
    }
}

impl SnapshotFile {
    pub(super) fn new(
        source: &SnapshotSource,
        id: SnapshotId,
        attributes: Attributes,
        inline: Option<Bytes>,
    ) -> SnapshotFile {
        let origin = Arc::new(Origin { source: source.clone(), id });
        let storage = source.storage.clone().with_capabilities(Arc::clone(&origin) as _);
        SnapshotFile {
            origin,
            storage,
            attributes: attributes.into(),
            inline,
            slots: AtomicU16::new(0),
        }
    }

    /// Returns its size in bytes.
    pub fn size(&self) -> u64 {
        self.attributes.lock().size
    }

    /// Reads up to `length` bytes from `offset`. Returns fewer only at the end of the file.
    pub async fn read(&self, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let length = self.size().saturating_sub(offset).min(length as u64);
        match &self.inline {
            _ if length == 0 => Ok(Bytes::new()),
            Some(inline) => Ok(inline.slice(offset as usize..(offset + length) as usize)),
            None => self.confirmed(|path, place| FileData::read(path, place, offset, length)).await,
        }
    }

    /// Finds the next data or hole. `None`: there is none. A hole that was filled since can count as data.
    pub async fn seek(&self, offset: u64, hole: bool) -> Result<Option<u64>, FsError> {
        let size = self.size();
        let found = match &self.inline {
            _ if offset >= size => return Ok(None),
            Some(_) => (!hole).then_some(offset),
            None => {
                self.confirmed(|path, place| FileData::seek(path, place, offset..size, hole))
                    .await?
            }
        };
        Ok(found.or(hole.then_some(size)))
    }

    /// Returns the bytes in its later shadows up to a sequence. Without one, in all of them and in the live objects.
    pub(super) async fn measure(&self, until: Option<u64>) -> Result<u64, FsError> {
        let size = self.size();
        self.confirmed(|path, place| {
            let chunks = size.div_ceil(place.chunk_bytes);
            Box::pin(path.measure(place.inode, chunks, &place.truncates, until, place.deadline))
        })
        .await
    }

    /// Repeats a call of storage until it has considered all shadows of the file.
    async fn confirmed<T>(
        &self,
        call: impl for<'a> Fn(&'a DataPath, &'a Place) -> BoxFuture<'a, Result<T, DataFailure>>,
    ) -> Result<T, FsError> {
        let Origin { source, id } = &*self.origin;
        timed("read_snapshot", |deadline| async move {
            loop {
                let Attributes { inode, layout, .. } = self.attributes.lock().clone();
                let place = Place::of(inode, layout, deadline).ok_or(FsError::Invalid)?;
                let slots = self.slots.load(Ordering::Relaxed);
                let result =
                    call(&DataPath::for_snapshot(self.storage.clone(), slots), &place).await;
                match (source.ask(SnapshotQuery::Slots(*id, inode)).await, result) {
                    (Err(_), Ok(found)) if mutant!("deleted-snapshot-is-read") => return Ok(found),
                    (Ok(SnapshotAnswer::Slots(more)), _) if more > slots => {
                        _ = self.slots.fetch_max(more, Ordering::Relaxed)
                    }
                    (Ok(_), Err(DataFailure::StaleTruncate { .. })) => {
                        self.renew_marks(inode).await?
                    }
                    (answer, result) => return answer.and(result.map_err(FsError::from)),
                }
            }
        })
        .await
    }

    /// Follows the marks that a capability has.
    async fn renew_marks(&self, inode: InodeId) -> Result<(), FsError> {
        let Origin { source, id } = &*self.origin;
        let caller = source.ministries.grant().ids.caller(&Caller::root()).into_owned();
        match source.ask(SnapshotQuery::At(*id, caller, Query::GetAttributes { inode })).await? {
            SnapshotAnswer::At(Answer::Attributes(now)) => {
                self.attributes.lock().layout = now.layout
            }
            other => return Err(unexpected("getattr", &other)),
        }
        Ok(())
    }
}
