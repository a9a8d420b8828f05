//! Files whose bytes are known exactly. A change is repeated until it is synced, so no fault excuses a wrong byte.

use std::sync::Arc;

use bytes::Bytes;
use ministry_client::{Client, FileHandle, NewObject, OpenFlags};
use ministry_types::government::ClusterMap;
use ministry_types::operations::SetAttributes;
use ministry_types::{Attributes, FsError, InodeId, SpaceChange};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};

use crate::clients::me;
use crate::right_copies::RightCopies;
use crate::run::Run;
use crate::trace;

const FILES: usize = 16;
/// Too large for the inode, and at least two blocks.
const SIZES: std::ops::Range<usize> = 9_000..40_000;
/// Attempts after which an error is a violation.
const ATTEMPTS: usize = 4;
const PROMISED: &str = "a synced file";

/// What a client does with each file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Job {
    Create,
    Overwrite,
    Append,
    /// One of several kinds of change, or none.
    Mix,
    /// Punches a hole from its start on.
    Punch,
    /// Copies it with `copy_file_range`, and reads the copy.
    Copy,
    /// Reads it, and searches for its data.
    Read,
    /// Only notes its layout.
    Inspect,
}

#[derive(Debug, Clone)]
pub struct File {
    pub attributes: Attributes,
    pub bytes: Vec<u8>,
    /// How often it was truncated.
    pub cuts: usize,
}

/// Clones share the files.
#[derive(Debug, Clone)]
pub struct Files {
    pub all: Arc<Mutex<Vec<File>>>,
    copies: RightCopies,
    /// Names the objects, which no later map changes.
    map: Arc<ClusterMap>,
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Write { offset: usize, length: usize },
    Resize(usize),
    Punch { offset: usize, length: usize },
}

fn random_bytes(rng: &mut SmallRng, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    rng.fill_bytes(&mut bytes);
    bytes.into()
}

impl Files {
    pub fn new(run: &Run) -> Files {
        let (copies, map) = (run.world.right_copies.clone(), Arc::new(run.map().clone()));
        Files { all: Arc::default(), copies, map }
    }

    pub async fn run(&self, job: Job, client: &Client, rng: &mut SmallRng) {
        for number in 0..FILES {
            let result = match job {
                Job::Create => self.create(client, rng).await,
                _ => {
                    let mut file = self.all.lock()[number].clone();
                    let result = self.work(job, client, &mut file, rng).await;
                    self.all.lock()[number] = file;
                    result
                }
            };
            if let Err(error) = result {
                return trace::breach(format_args!("{job:?} of file {number} fails: {error}"));
            }
        }
    }

    async fn create(&self, client: &Client, rng: &mut SmallRng) -> Result<(), FsError> {
        let mut file = File { attributes: create(client, rng).await?, bytes: Vec::new(), cuts: 0 };
        let length = rng.random_range(SIZES);
        change(client, &mut file, Change::Write { offset: 0, length }, rng).await?;
        self.promise(&file);
        self.all.lock().push(file);
        Ok(())
    }

    async fn work(
        &self,
        job: Job,
        client: &Client,
        file: &mut File,
        rng: &mut SmallRng,
    ) -> Result<(), FsError> {
        if matches!(job, Job::Copy | Job::Read | Job::Inspect) {
            return work(job, client, file, rng).await;
        }
        self.copies.withdraw(file.attributes.inode, PROMISED);
        work(job, client, file, rng).await.map(|()| self.promise(file))
    }

    fn promise(&self, file: &File) {
        let object = self.map.object_of(file.attributes.inode, 0).expect("its pool exists");
        self.copies.promise(object, PROMISED, &file.bytes);
    }
}

async fn create(client: &Client, rng: &mut SmallRng) -> Result<Attributes, FsError> {
    let name = format!("{:x}", rng.next_u64());
    client.create(&me(), InodeId::ROOT, name.as_bytes(), NewObject::file(0o644)).await
}

async fn work(
    job: Job,
    client: &Client,
    file: &mut File,
    rng: &mut SmallRng,
) -> Result<(), FsError> {
    let size = file.bytes.len();
    let offset = rng.random_range(0..size);
    let length = rng.random_range(1..=size - offset);
    let wanted = match (job, rng.random_range(0..6)) {
        (Job::Overwrite, _) | (Job::Mix, 0) => Change::Write { offset: 0, length: size },
        (Job::Append, _) | (Job::Mix, 1) => Change::Write { offset: size, length: 4 },
        (Job::Mix, 2) => Change::Write { offset, length },
        (Job::Mix, 3) => Change::Resize(rng.random_range(SIZES)),
        (Job::Mix, 4) => Change::Punch { offset, length },
        (Job::Punch, _) => Change::Punch { offset: 0, length },
        (Job::Copy, _) => return copy(client, file, rng).await,
        (Job::Read, _) => return read(client, file).await,
        _ => {
            file.attributes = client.getattr(&me(), file.attributes.inode).await?;
            return Ok(());
        }
    };
    change(client, file, wanted, rng).await
}

async fn open(client: &Client, file: &File) -> Result<FileHandle, FsError> {
    client.open(&me(), file.attributes.inode, OpenFlags::READ_WRITE).await
}

async fn change(
    client: &Client,
    file: &mut File,
    change: Change,
    rng: &mut SmallRng,
) -> Result<(), FsError> {
    let inode = file.attributes.inode;
    let data =
        random_bytes(rng, if let Change::Write { length, .. } = change { length } else { 0 });
    let attempt = async || {
        let handle = open(client, file).await?;
        match change {
            Change::Write { offset, .. } => {
                _ = client.write(&handle, offset as u64, data.clone()).await?
            }
            Change::Resize(size) => {
                let size = Some(size as u64);
                client.setattr(&me(), inode, SetAttributes { size, ..Default::default() }).await?;
            }
            Change::Punch { offset, length } => {
                client
                    .fallocate(&handle, offset as u64, length as u64, SpaceChange::Punch, true)
                    .await?;
            }
        }
        client.fsync(&handle, false).await
    };
    for number in 1.. {
        let result = attempt().await;
        trace::note(format_args!("{change:?} of inode {inode}: {result:?}"));
        match result {
            Ok(()) => break,
            Err(error) if number == ATTEMPTS => return Err(error),
            Err(_) => {}
        }
    }
    match change {
        Change::Write { offset, length } => {
            file.bytes.resize(file.bytes.len().max(offset + length), 0);
            file.bytes[offset..offset + length].copy_from_slice(&data);
        }
        Change::Resize(size) => {
            file.bytes.resize(size, 0);
            file.cuts += 1;
        }
        Change::Punch { offset, length } => file.bytes[offset..offset + length].fill(0),
    }
    Ok(())
}

async fn read(client: &Client, file: &File) -> Result<(), FsError> {
    let (handle, inode) = (open(client, file).await?, file.attributes.inode);
    // First, because a read would repair what a search must not take for a hole.
    let found = client.seek(&handle, 0, false).await?.map_or(file.bytes.len(), |at| at as usize);
    if file.bytes[..found].iter().any(|byte| *byte != 0) {
        trace::breach(format_args!("a search in inode {inode} skips data, up to {found}"));
    }
    let read = client.read(&handle, 0, 2 * SIZES.end).await?;
    if read != file.bytes {
        let at = read.iter().zip(&file.bytes).position(|(one, other)| one != other);
        trace::breach(format_args!("inode {inode} has {} bytes, wrong from {at:?} on", read.len()));
    }
    Ok(())
}

async fn copy(client: &Client, file: &File, rng: &mut SmallRng) -> Result<(), FsError> {
    let copy = File { attributes: create(client, rng).await?, ..file.clone() };
    let (source, target) = (open(client, file).await?, open(client, &copy).await?);
    let mut done = 0;
    while done < file.bytes.len() as u64 {
        done += client
            .copy_range((&source, done), (&target, done), file.bytes.len() as u64 - done)
            .await?;
    }
    client.fsync(&target, false).await?;
    trace::note(format_args!(
        "inode {} is a copy of {}",
        copy.attributes.inode, file.attributes.inode
    ));
    read(client, &copy).await
}
