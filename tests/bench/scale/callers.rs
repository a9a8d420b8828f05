//! Library calls that keep a cluster saturated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use anyhow::Result;
use ministry_client::{Client, NewObject};
use ministry_tests::tree;
use ministry_types::{Caller, FsError, InodeId};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// Files in each directory of a populated tree.
pub const FILES_PER_DIRECTORY: usize = 1000;
/// A file of this size is a part of the metadata.
pub const SMALL_FILE_BYTES: usize = 4000;
/// Parallel calls of each client.
const CALLERS: usize = 24;

/// Running callers.
pub struct Callers {
    runtime: Handle,
    tasks: JoinSet<Result<()>>,
    calls: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
}

impl Callers {
    /// Each client makes calls with the numbers from 0 on, `callers` at a time.
    pub fn start<F: Future<Output = Result<()>> + Send>(
        runtime: &Handle,
        clients: &[Client],
        callers: usize,
        call: impl Fn(Client, usize, usize) -> F + Clone + Send + 'static,
    ) -> Callers {
        let (calls, is_stopped) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let mut tasks = JoinSet::new();
        for (place, client) in clients.iter().enumerate() {
            for first in 0..callers {
                let (client, call) = (client.clone(), call.clone());
                let (calls, is_stopped) = (Arc::clone(&calls), Arc::clone(&is_stopped));
                let caller = async move {
                    let mut number = first;
                    while !is_stopped.load(Relaxed) {
                        call(client.clone(), place, number).await?;
                        calls.fetch_add(1, Relaxed);
                        number += callers;
                    }
                    Ok(())
                };
                tasks.spawn_on(caller, runtime);
            }
        }
        Callers { runtime: runtime.clone(), tasks, calls, is_stopped }
    }

    /// Each client creates empty files in its own tree, and each caller in its own directories.
    pub fn create(runtime: &Handle, clients: &[Client], trees: &[InodeId]) -> Callers {
        let places = trees.iter().map(|tree| (*tree, [const { AtomicU64::new(0) }; CALLERS]));
        let places: Arc<[_]> = places.collect();
        Callers::start(runtime, clients, CALLERS, move |client, place, number| {
            let places = Arc::clone(&places);
            async move {
                let (tree, directory) = (places[place].0, &places[place].1[number % CALLERS]);
                let name = format!("new-{number}");
                if (number / CALLERS).is_multiple_of(FILES_PER_DIRECTORY) {
                    directory.store(mkdir(&client, tree, &name).await?.0, Relaxed);
                    return Ok(());
                }
                touch(&client, InodeId(directory.load(Relaxed)), &name).await
            }
        })
    }

    /// Each client looks the files of these populated directories up, one after the other.
    pub fn look_up(runtime: &Handle, clients: &[Client], directories: &[InodeId]) -> Callers {
        let directories: Arc<[InodeId]> = directories.into();
        Callers::start(runtime, clients, CALLERS, move |client, place, number| {
            let directory = directories[(number + place) % directories.len()];
            let file = number / directories.len() % FILES_PER_DIRECTORY;
            async move {
                client
                    .lookup(&Caller::root(), directory, format!("file-{file}").as_bytes())
                    .await?;
                Ok(())
            }
        })
    }

    /// Returns the number of completed calls.
    pub fn calls(&self) -> u64 {
        self.calls.load(Relaxed)
    }

    /// Fails if any call has failed.
    pub fn stop(self) -> Result<()> {
        self.is_stopped.store(true, Relaxed);
        self.runtime.block_on(self.tasks.join_all()).into_iter().collect()
    }
}

pub async fn mkdir(client: &Client, parent: InodeId, name: &str) -> Result<InodeId> {
    let new = NewObject::directory(0o755);
    Ok(client.create(&Caller::root(), parent, name.as_bytes(), new).await?.inode)
}

pub async fn touch(client: &Client, parent: InodeId, name: &str) -> Result<()> {
    client.create(&Caller::root(), parent, name.as_bytes(), NewObject::file(0o644)).await?;
    Ok(())
}

/// Creates a small file that cannot be compressed.
pub async fn put(client: &Client, parent: InodeId, number: u64) -> Result<(), FsError> {
    let (name, content) = (number.to_string(), tree::bytes(number, SMALL_FILE_BYTES));
    client.put(&Caller::root(), parent, name.as_bytes(), 0o644, content.into()).await.map(drop)
}
