//! The fragments on this node's disk, for itself and for the other nodes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use ministry_storage::FragmentStore;
use ministry_types::cold::HolderRoom;
use ministry_wire::fragments::{FragmentError, FragmentName, Fragments, PART_BYTES_MAX};
use parking_lot::Mutex;
use tarpc::context::Context;
use tokio::sync::Semaphore;

use crate::cold::is_intact;
use crate::storekeeper::Threads;

/// Calls of the disk at the same time, so that one that hangs takes few threads.
const CALLS_AT_ONCE: usize = 8;
/// The errors that concern the fragment itself and last: `EIO`, `EACCES`, `EBADMSG` and `EUCLEAN`.
const LASTING_ERRORS: [i32; 4] = [5, 13, 74, 117];
/// Damaged fragments that are remembered. The weekly check finds any further ones.
const DAMAGED_MAX: usize = 4096;

/// See the module.
#[derive(Clone)]
pub(crate) struct LocalFragments {
    store: FragmentStore,
    threads: Threads,
    turns: Arc<Semaphore>,
    /// They fail each check, also of their intact blocks.
    damaged: Arc<Mutex<BTreeSet<FragmentName>>>,
}

fn unavailable(why: impl ToString) -> FragmentError {
    FragmentError::Unavailable(why.to_string())
}

/// What cannot be read is left out, so it counts as damaged.
fn read(
    store: &FragmentStore,
    name: FragmentName,
    offset: u64,
    length: u64,
) -> Result<Vec<u8>, FragmentError> {
    match store.read(name, offset, length.min(PART_BYTES_MAX) as usize) {
        Err(error)
            if error.raw_os_error().is_some_and(|number| LASTING_ERRORS.contains(&number)) =>
        {
            tracing::warn!(piece = %name.0, serial = name.1, %error, "a fragment of cold data cannot be read");
            Ok(Vec::new())
        }
        found => found.map_err(unavailable)?.ok_or(FragmentError::Missing),
    }
}

impl LocalFragments {
    pub fn new(store: FragmentStore, threads: Threads) -> LocalFragments {
        LocalFragments {
            store,
            threads,
            turns: Arc::new(Semaphore::new(CALLS_AT_ONCE)),
            damaged: Arc::default(),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&FragmentStore) -> T + Send + 'static,
    ) -> Result<T, FragmentError> {
        let (turn, store) = (Arc::clone(&self.turns).acquire_owned().await, self.store.clone());
        let done = self.threads.call(move || (call(&store), drop(turn)).0).await;
        done.ok_or_else(|| unavailable("it is stopping"))
    }

    async fn change<T: Send + 'static>(
        &self,
        call: impl FnOnce(&FragmentStore) -> io::Result<T> + Send + 'static,
    ) -> Result<T, FragmentError> {
        self.run(call).await?.map_err(unavailable)
    }

    pub async fn write_part(
        &self,
        name: FragmentName,
        offset: u64,
        bytes: Bytes,
        is_last: bool,
    ) -> Result<(), FragmentError> {
        self.change(move |store| store.write(name, offset, &bytes, is_last)).await
    }

    pub async fn read_part(
        &self,
        name: FragmentName,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, FragmentError> {
        self.run(move |store| read(store, name, offset, length)).await?.map(Bytes::from)
    }

    pub async fn verify_part(
        &self,
        name: FragmentName,
        offset: u64,
        length: u64,
    ) -> Result<(), FragmentError> {
        let bytes = offset..offset.saturating_add(length);
        let verify = move |store: &FragmentStore| {
            Ok(is_intact(name, &bytes, &read(store, name, offset, length)?))
        };
        let is_right = self.run(verify).await??;
        let mut damaged = self.damaged.lock();
        if !is_right && damaged.len() < DAMAGED_MAX && damaged.insert(name) {
            tracing::warn!(piece = %name.0, serial = name.1, offset, "a fragment of cold data is damaged");
        }
        (is_right && !damaged.contains(&name)).then_some(()).ok_or(FragmentError::Missing)
    }

    pub async fn remove(&self, name: FragmentName) -> Result<(), FragmentError> {
        self.damaged.lock().remove(&name);
        self.change(move |store| store.delete(name)).await
    }

    pub async fn free_space(&self) -> Result<HolderRoom, FragmentError> {
        self.change(FragmentStore::room).await
    }
}

impl Fragments for LocalFragments {
    async fn write(
        self,
        _: Context,
        name: FragmentName,
        offset: u64,
        bytes: Bytes,
        is_last: bool,
    ) -> Result<(), FragmentError> {
        self.write_part(name, offset, bytes, is_last).await
    }

    async fn read(
        self,
        _: Context,
        name: FragmentName,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, FragmentError> {
        self.read_part(name, offset, length).await
    }

    async fn verify(
        self,
        _: Context,
        name: FragmentName,
        offset: u64,
        length: u64,
    ) -> Result<(), FragmentError> {
        self.verify_part(name, offset, length).await
    }

    async fn delete(self, _: Context, name: FragmentName) -> Result<(), FragmentError> {
        self.remove(name).await
    }

    async fn room(self, _: Context) -> Result<HolderRoom, FragmentError> {
        self.free_space().await
    }
}
