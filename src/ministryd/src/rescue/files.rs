//! Writes the rescued tree.
//!
//! File data comes from the members of its placement group that were in sync. Of each block, the replica
//! with the best checksum is used ([`BlockTrust`]). Other members are used only if no folder of a member
//! in sync was found, and that is reported.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use ministry_roles::ministry::NamespaceMachine;
use ministry_storage::chunk_store::legacy;
use ministry_storage::{BlockTrust, SalvagedObject};
use ministry_telemetry::progress::Progress;
use ministry_types::limits::{BLOCK_BYTES, LISTING_ENTRIES_MAX};
use ministry_types::operations::{AccessTimes, Answer, Entry, Query};
use ministry_types::text::{PathText, printable};
use ministry_types::{
    Attributes, Caller, ChunkNumber, FileKind, InodeId, Layout, Timestamp, TruncateMark,
};
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

use super::metadata::Metadata;
use super::{Source, warn};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Blocks that are read at a time.
const BLOCKS_AT_ONCE: u64 = 256;

/// What was rescued.
#[derive(Debug, Default)]
pub struct Report {
    directories: u64,
    files: u64,
    bytes: u64,
    /// One line for everything that is missing or may be outdated.
    pub missing: Vec<String>,
}

impl Report {
    /// Prints the result.
    pub fn print(&self) {
        let Report { directories, files, bytes, missing } = self;
        missing.iter().for_each(|line| println!("{}", printable(line)));
        println!("rescued {files} files in {directories} directories, {} MiB", bytes >> 20);
    }

    /// Records a failure. Returns it if the target is full, because everything else would fail too.
    fn note(&mut self, path: &Path, error: anyhow::Error) -> anyhow::Result<()> {
        let is_full = |cause: &(dyn std::error::Error + 'static)| {
            let cause = cause.downcast_ref::<io::Error>().map(io::Error::kind);
            matches!(cause, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
        };
        if error.chain().any(is_full) {
            return Err(error);
        }
        self.missing.push(format!("/{}: {error:#}", path.text()));
        Ok(())
    }
}

/// Writes all files and directories below `target`.
pub fn write_tree(
    sources: &[Source],
    metadata: &Metadata,
    target: &Path,
) -> anyhow::Result<Report> {
    let report = Report { missing: metadata.outdated.clone(), ..Report::default() };
    let objects = |machine: &NamespaceMachine| machine.namespace().objects(machine.reader()).ok();
    let objects = metadata.ministries.values().filter_map(objects).sum();
    let mut writer = Writer {
        sources,
        metadata,
        target,
        report,
        names: HashMap::new(),
        objects,
        progress: Progress::begin("rescuing"),
    };
    let mut pending = vec![(InodeId::ROOT, PathBuf::new())];
    // A directory gets its mode and its times after everything in it.
    let mut written = Vec::new();
    while let Some((directory, path)) = pending.pop() {
        match writer.directory(directory, &path, &mut pending) {
            Ok(attributes) => written.push((path, attributes)),
            Err(error) => writer.report.note(&path, error)?,
        }
    }
    for (path, attributes) in written.iter().rev() {
        if let Err(error) = writer.set_attributes(path, attributes) {
            writer.report.note(path, error)?;
        }
    }
    Ok(writer.report)
}

struct Writer<'a> {
    sources: &'a [Source],
    metadata: &'a Metadata,
    target: &'a Path,
    report: Report,
    /// The first path of each directory, and of each file with several names.
    names: HashMap<InodeId, PathBuf>,
    /// Number of all files and directories.
    objects: u64,
    progress: Progress,
}

/// The replicas of a chunk.
struct Replicas {
    objects: Vec<SalvagedObject>,
    /// No folder of a member in sync was found.
    is_outdated: bool,
}

impl Writer<'_> {
    /// Updates the progress. `begun`: the bytes of the present file that are written.
    fn show(&self, begun: u64) {
        let Report { directories, files, bytes, .. } = self.report;
        let text = format!("{files} files, {}", self.progress.bytes(bytes + begun));
        self.progress.set(directories + files, self.objects, text);
    }

    fn ask(&self, inode: InodeId, query: &Query) -> anyhow::Result<Answer> {
        let machine = self.metadata.ministry(inode)?;
        let answer = machine.namespace().query(machine.reader(), &Caller::root(), query)?;
        answer.map_err(|refusal| anyhow!("{refusal}"))
    }

    fn attributes(&self, inode: InodeId) -> anyhow::Result<Attributes> {
        match self.ask(inode, &Query::GetAttributes { inode })? {
            Answer::Attributes(attributes) => Ok(attributes),
            other => Err(anyhow!("unexpected answer {other:?}")),
        }
    }

    /// Creates a directory and all files in it. Adds its subdirectories to `pending`.
    fn directory(
        &mut self,
        inode: InodeId,
        path: &Path,
        pending: &mut Vec<(InodeId, PathBuf)>,
    ) -> anyhow::Result<Attributes> {
        // States of different ages can show a moved directory twice, or below itself.
        if let Some(first) = self.names.get(&inode) {
            return Err(anyhow!("this directory was moved, and is rescued as /{}", first.text()));
        }
        let attributes = self.attributes(inode)?;
        if inode != InodeId::ROOT {
            fs::create_dir(self.target.join(path)).context("cannot create it")?;
        }
        self.names.insert(inode, path.to_owned());
        self.report.directories += 1;
        let mut after = 0;
        loop {
            let (entries_max, access) = (LISTING_ENTRIES_MAX as u32, AccessTimes::Never);
            // This state can have outdated records of files that have migrated.
            let query = Query::List { inode, after, entries_max, attributes: false, access };
            let Answer::Listing { entries, end, .. } = self.ask(inode, &query)? else {
                return Err(anyhow!("no listing"));
            };
            after = entries.last().map_or(after, |entry| entry.cookie);
            for entry in entries {
                let path = path.join(OsStr::from_bytes(&entry.name));
                if entry.kind == FileKind::Directory {
                    pending.push((entry.inode, path));
                } else if let Err(error) = self.object(&path, &entry) {
                    self.report.note(&path, error)?;
                }
            }
            if end {
                return Ok(attributes);
            }
        }
    }

    /// Writes everything but a directory.
    fn object(&mut self, path: &Path, entry: &Entry) -> anyhow::Result<()> {
        let (inode, target) = (entry.inode, self.target.join(path));
        if let Some(first) = self.names.get(&inode) {
            return fs::hard_link(self.target.join(first), &target).context("cannot link it");
        }
        let attributes = self.attributes(inode)?;
        let access = AccessTimes::Never;
        match attributes.kind {
            FileKind::Regular => {
                let file = File::create_new(&target).context("cannot create it")?;
                file.set_len(attributes.size).context("cannot set its size")?;
                match &attributes.layout {
                    Layout::Chunked { chunk_bytes, truncates } => {
                        let lost = self.chunks(&file, &attributes, *chunk_bytes, truncates)?;
                        if let Some(lost) = lost {
                            self.report.missing.push(format!("/{}: {lost}", path.text()));
                        }
                    }
                    _ => match self.ask(inode, &Query::Read { inode, access })? {
                        Answer::Content { inline: Some(content), .. } => {
                            file.write_all_at(&content, 0)?;
                        }
                        other => return Err(anyhow!("unexpected answer {other:?}")),
                    },
                }
                self.report.bytes += attributes.size;
            }
            FileKind::Symlink => match self.ask(inode, &Query::ReadLink { inode, access })? {
                Answer::Target(to) => symlink(OsStr::from_bytes(&to), &target)?,
                other => return Err(anyhow!("unexpected answer {other:?}")),
            },
            kind => {
                let kind = FileType::from_raw_mode(kind.mode_bits());
                let mode = Mode::from_raw_mode(attributes.permissions);
                rustix::fs::mknodat(CWD, &target, kind, mode, attributes.device)
                    .context("cannot create it")?;
            }
        }
        self.report.files += 1;
        self.show(0);
        if attributes.links > 1 {
            self.names.insert(inode, path.to_owned());
        }
        self.set_attributes(path, &attributes)
    }

    /// Writes the chunks of a file. Returns what is missing, if anything is.
    fn chunks(
        &self,
        file: &File,
        of: &Attributes,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
    ) -> anyhow::Result<Option<String>> {
        let (mut damaged, mut unverified, mut outdated, mut absent) = (0, 0, 0, 0);
        for chunk in 0..of.size.div_ceil(chunk_bytes) {
            let replicas = self.replicas(of.inode, chunk, truncates)?;
            if replicas.is_outdated {
                outdated += u64::from(!replicas.objects.is_empty());
                absent += u64::from(replicas.objects.is_empty() && of.allocated_bytes > 0);
            }
            let end = of.size.min((chunk + 1) * chunk_bytes).div_ceil(BLOCK);
            let mut at = chunk * chunk_bytes / BLOCK;
            while let Some(first) = next_data(&replicas.objects, at).filter(|first| *first < end) {
                let count = BLOCKS_AT_ONCE.min(end - first);
                let (data, trust) = best(&replicas.objects, first, count as usize)?;
                let number = |wanted| trust.iter().filter(|trust| **trust == wanted).count() as u64;
                damaged += number(BlockTrust::Damaged) + number(BlockTrust::Spoiled);
                unverified += number(BlockTrust::Unverified);
                let length = (count * BLOCK).min(of.size - first * BLOCK) as usize;
                write_data(file, &data[..length], &trust, first).context("cannot write it")?;
                at = first + count;
                self.show(at * BLOCK);
            }
        }
        let lost = [
            (damaged, "blocks of 4 KiB are damaged in all folders"),
            (unverified, "blocks of 4 KiB have lost their checksums and may be damaged"),
            (outdated, "chunks may be outdated, because no member in sync was found"),
            (absent, "chunks are in none of the folders"),
        ];
        let lost = lost.iter().filter(|(count, _)| *count > 0);
        let lost: Vec<String> = lost.map(|(count, what)| format!("{count} {what}")).collect();
        Ok((!lost.is_empty()).then(|| lost.join(", ")))
    }

    /// Opens the replicas of a chunk, that of the master first.
    fn replicas(
        &self,
        inode: InodeId,
        chunk: ChunkNumber,
        truncates: &[TruncateMark],
    ) -> anyhow::Result<Replicas> {
        let map = &self.metadata.map;
        let (object, group) = map
            .object_of(inode, chunk)
            .and_then(|object| Some((object, map.pgs.get(map.pools.group_of(object))?)))
            .ok_or_else(|| anyhow!("the cluster has no placement groups"))?;
        let (mut objects, mut others, mut is_outdated) = (Vec::new(), Vec::new(), true);
        for source in self.sources {
            let chunks = source.path.join("chunks");
            let is_in_sync = group.in_sync.contains_key(&source.node);
            let opened = match source.is_legacy {
                true => legacy::salvage(&chunks, inode, chunk, truncates),
                false => SalvagedObject::open(&chunks, object, truncates),
            };
            match opened {
                Ok(found) if is_in_sync => {
                    // A member in sync without the object proves that the chunk is a hole.
                    is_outdated = false;
                    let place = if source.node == group.master { 0 } else { objects.len() };
                    found.into_iter().for_each(|object| objects.insert(place, object));
                }
                Ok(found) => others.extend(found),
                Err(error) => {
                    warn(&format!("inode {inode} in {} is left out: {error}", chunks.text()));
                }
            }
        }
        Ok(Replicas { objects: if is_outdated { others } else { objects }, is_outdated })
    }

    /// Sets the owner, the extended attributes, the mode and the times, in this order: each may change
    /// those that follow.
    fn set_attributes(&mut self, path: &Path, attributes: &Attributes) -> anyhow::Result<()> {
        let (inode, target) = (attributes.inode, self.target.join(path));
        let mut failures = Vec::new();
        if rustix::process::geteuid().is_root() {
            let (uid, gid) = (Some(attributes.uid), Some(attributes.gid));
            if let Err(error) = std::os::unix::fs::lchown(&target, uid, gid) {
                failures.push(format!("owner: {error}"));
            }
        }
        if let Answer::Names(names) = self.ask(inode, &Query::ListXattrs { inode })? {
            for name in names {
                let query = Query::GetXattr { inode, name: name.clone() };
                let Answer::Value(value) = self.ask(inode, &query)? else { continue };
                let name = OsStr::from_bytes(&name);
                let set = rustix::fs::lsetxattr(&target, name, &value, XattrFlags::empty());
                if let Err(error) = set {
                    failures.push(format!("attribute {}: {error}", name.text()));
                }
            }
        }
        if attributes.kind != FileKind::Symlink {
            let mode = fs::Permissions::from_mode(attributes.permissions);
            if let Err(error) = fs::set_permissions(&target, mode) {
                failures.push(format!("mode: {error}"));
            }
        }
        let time = |time: Timestamp| Timespec {
            tv_sec: time.seconds(),
            tv_nsec: time.nanoseconds().into(),
        };
        let times = Timestamps {
            last_access: time(attributes.atime),
            last_modification: time(attributes.mtime),
        };
        if let Err(error) = rustix::fs::utimensat(CWD, &target, &times, AtFlags::SYMLINK_NOFOLLOW) {
            failures.push(format!("times: {error}"));
        }
        if !failures.is_empty() {
            let line = format!("/{}: cannot set {}", path.text(), failures.join(", "));
            self.report.missing.push(line);
        }
        Ok(())
    }
}

/// Returns the first block from `block` on for which a replica may have data.
fn next_data(replicas: &[SalvagedObject], block: u64) -> Option<u64> {
    // A replica that cannot be read does not count. The others have the same data.
    replicas.iter().filter_map(|replica| replica.next_data(block).ok().flatten()).min()
}

/// Writes blocks from `first` on, and leaves out the holes between them.
fn write_data(file: &File, data: &[u8], trust: &[BlockTrust], first: u64) -> io::Result<()> {
    let mut at = 0;
    for run in trust.chunk_by(|one, next| (*one == BlockTrust::Hole) == (*next == BlockTrust::Hole))
    {
        let end = (at + run.len() * BLOCK_BYTES).min(data.len());
        if run[0] != BlockTrust::Hole {
            file.write_all_at(&data[at..end], first * BLOCK + at as u64)?;
        }
        at = end;
    }
    Ok(())
}

/// Reads blocks, each from the replica with the best checksum.
fn best(
    replicas: &[SalvagedObject],
    first: u64,
    count: usize,
) -> anyhow::Result<(Vec<u8>, Vec<BlockTrust>)> {
    let mut best: Option<(Vec<u8>, Vec<BlockTrust>)> = None;
    let mut failure = None;
    for replica in replicas {
        let read = match replica.read(first, count) {
            Ok(read) => read,
            Err(error) => {
                // One block that cannot be read must not hide the others.
                failure = Some(error);
                read_one_by_one(replica, first, count)
            }
        };
        match &mut best {
            None => best = Some(read),
            Some((data, trust)) => {
                let (other, others) = read;
                for (at, better) in others.into_iter().enumerate() {
                    if better > trust[at] {
                        let bytes = at * BLOCK_BYTES..(at + 1) * BLOCK_BYTES;
                        data[bytes.clone()].copy_from_slice(&other[bytes]);
                        trust[at] = better;
                    }
                }
            }
        }
        let is_good = |(_, trust): &(Vec<u8>, Vec<BlockTrust>)| {
            trust.iter().all(|trust| *trust == BlockTrust::Good)
        };
        if best.as_ref().is_some_and(is_good) {
            break;
        }
    }
    best.ok_or_else(|| failure.map_or_else(|| anyhow!("no replica"), Into::into))
}

/// Reads blocks one by one. Those that cannot be read are damaged.
fn read_one_by_one(
    replica: &SalvagedObject,
    first: u64,
    count: usize,
) -> (Vec<u8>, Vec<BlockTrust>) {
    let (mut data, mut trust) = (Vec::new(), Vec::new());
    for block in first..first + count as u64 {
        match replica.read(block, 1) {
            Ok((bytes, one)) => {
                data.extend(bytes);
                trust.extend(one);
            }
            Err(_) => {
                data.resize(data.len() + BLOCK_BYTES, 0);
                trust.push(BlockTrust::Damaged);
            }
        }
    }
    (data, trust)
}
