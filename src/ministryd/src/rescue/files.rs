//! Writes the rescued tree.
//!
//! [`SalvagedChunk`] chooses between the replicas of file data. Each file whose replicas differ is named. It needs
//! attention only if the right data is not known.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use ministry_roles_node::ministry::NamespaceMachine;
use ministry_storage::chunk_store::{Doubts, Placeholder, SalvagedChunk, SalvagedReplica, legacy};
use ministry_storage::{BlockTrust, SalvagedObject};
use ministry_telemetry::progress::Progress;
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES, LISTING_ENTRIES_MAX};
use ministry_types::operations::{AccessTimes, Answer, Entry, Query};
use ministry_types::shadows::Shadow;
use ministry_types::text::{PathText, printable};
use ministry_types::{Attributes, Caller, ChunkNumber, FileKind, InodeId, Layout, TruncateMark};
use rustix::fs::{CWD, FileType, Mode, XattrFlags};

use super::cold::{ColdReader, overlay};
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
    /// One line for each store that has gone back, and each file with a replica that was passed over.
    pub differences: Vec<String>,
    pub lacks_cold_bytes: bool,
}

impl Report {
    /// Prints the result.
    pub fn print(&self) {
        let Report { directories, files, bytes, missing, differences, .. } = self;
        differences.iter().chain(missing).for_each(|line| println!("{}", printable(line)));
        println!("rescued {files} files in {directories} directories, {} MiB", bytes >> 20);
    }

    /// Records what was wrong with the replicas of a file.
    fn add(&mut self, path: &Path, doubts: &Doubts, allocated_bytes: u64) {
        // If nothing lacks, the chunks that were not found are holes.
        let lacks_data = doubts.found_blocks * BLOCK < allocated_bytes;
        let lost = [
            (
                doubts.disputed_blocks,
                "blocks of 4 KiB differ between the folders, without a majority",
            ),
            (doubts.damaged_blocks, "blocks of 4 KiB are damaged in all folders"),
            (
                doubts.unverified_blocks,
                "blocks of 4 KiB have lost their checksums and may be damaged",
            ),
            (doubts.outdated_chunks, "chunks may be outdated, because no member in sync has them"),
            (
                if lacks_data { doubts.absent_chunks } else { 0 },
                "chunks are in none of the folders",
            ),
        ];
        let lost = lost.iter().filter(|(count, _)| *count > 0);
        let lost = Vec::from_iter(lost.map(|(count, what)| format!("{count} {what}")));
        if !lost.is_empty() {
            self.missing.push(format!("/{}: {}", path.text(), lost.join(", ")));
        }
        if !doubts.passed_over.is_empty() {
            let nodes = Vec::from_iter(doubts.passed_over.iter().map(|node| node.short()));
            let (path, nodes) = (path.text(), nodes.join(" and "));
            self.differences.push(format!("note: /{path}: the replica of node {nodes} differs"));
        }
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
    cold: ColdReader,
    target: &Path,
) -> anyhow::Result<Report> {
    let gone_back = sources.iter().filter(|source| source.has_gone_back(sources, &metadata.map));
    let differences = gone_back.map(|source| {
        let (node, path) = (source.node.short(), source.path.text());
        format!("note: the file data of node {node} in {path} is an older copy, or incomplete")
    });
    let (missing, differences) = (metadata.outdated.clone(), differences.collect());
    let report = Report { missing, differences, ..Report::default() };
    let objects = |machine: &NamespaceMachine| machine.namespace().objects(machine.reader()).ok();
    let objects = metadata.ministries.values().filter_map(objects).sum();
    let mut writer = Writer {
        sources,
        metadata,
        cold,
        target,
        report,
        names: HashMap::new(),
        objects,
        progress: Progress::begin("rescuing"),
    };
    let top = metadata.snapshot.as_ref().map_or(InodeId::ROOT, |of| of.volume.root());
    let mut pending = vec![(top, PathBuf::new())];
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
    cold: ColdReader,
    target: &'a Path,
    report: Report,
    /// The first path of each directory, and of each file with several names.
    names: HashMap<InodeId, PathBuf>,
    /// Number of all files and directories.
    objects: u64,
    progress: Progress,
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
        let (rules, live) = (machine.namespace(), machine.reader());
        let answer = match &self.metadata.snapshot {
            Some(snapshot) => rules.query(
                &rules.at(live, snapshot.id, inode)?.context("its ministry lacks the snapshot")?,
                &Caller::root(),
                query,
            )?,
            None => rules.query(live, &Caller::root(), query)?,
        };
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
        if path != Path::new("") {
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
                    Layout::Chunked { chunk_bytes, .. } => {
                        let mut doubts = Doubts::default();
                        for layer in self.layers(&attributes)? {
                            self.chunks(&file, &attributes, *chunk_bytes, layer, &mut doubts)?;
                        }
                        let cold = self.cold_segments(&file, path, &attributes)?;
                        self.report.add(
                            path,
                            &doubts,
                            attributes.allocated_bytes.saturating_sub(cold),
                        );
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

    /// Writes the bytes of a file that a tier has, and reports those that it does not give. Returns the size of both.
    fn cold_segments(&mut self, file: &File, path: &Path, of: &Attributes) -> anyhow::Result<u64> {
        let (machine, sequence) =
            (self.metadata.ministry(of.inode)?, of.layout.truncate_sequence());
        let (mut next, mut all, mut missing) = (Some(0), 0, BTreeMap::<String, u64>::new());
        while let Some(start) = next
            && let Some(chunk) =
                machine.namespace().cold_chunk(machine.reader(), of.inode, start / CHUNK_BYTES)?
        {
            for segment in chunk.segments.iter().filter(|segment| segment.answers(sequence)) {
                let units = self.cold.fetch(of.inode, segment);
                overlay(file, (of.size, sequence), (segment, &units), &mut missing)
                    .context("cannot write it")?;
                all += segment.allocated(sequence);
                self.show(all);
            }
            next = chunk.next;
        }
        for (why, bytes) in missing {
            self.report.lacks_cold_bytes = true;
            self.report.missing.push(format!("/{}: lacks {bytes} bytes {why}", path.text()));
        }
        Ok(all)
    }

    /// Returns the shadows to write over each other, after `None` for the live objects. The oldest has the last word.
    fn layers(&self, of: &Attributes) -> anyhow::Result<Vec<Option<Shadow>>> {
        let (machine, mut layers) = (self.metadata.ministry(of.inode)?, vec![None]);
        if self.metadata.snapshot.is_some() {
            let shadows =
                machine.namespace().shadows(machine.reader(), of.inode)?.into_iter().rev();
            layers.extend(
                shadows.filter(|shadow| shadow.sequence > of.layout.truncate_sequence()).map(Some),
            );
        }
        Ok(layers)
    }

    /// Writes the chunks of a file or of its shadow. Notes what was wrong with their replicas.
    fn chunks(
        &self,
        file: &File,
        of: &Attributes,
        chunk_bytes: u64,
        shadow: Option<Shadow>,
        doubts: &mut Doubts,
    ) -> anyhow::Result<()> {
        let truncates =
            &shadow.map_or_else(|| of.layout.marks().to_vec(), |shadow| vec![shadow.own_mark()]);
        for chunk in 0..of.size.div_ceil(chunk_bytes) {
            let end = of.size.min((chunk + 1) * chunk_bytes).div_ceil(BLOCK);
            let mut at = chunk * chunk_bytes / BLOCK;
            let replicas = self.replicas(of.inode, chunk, shadow, truncates)?;
            let replicas = SalvagedChunk::new(replicas, at..end, doubts);
            while let Some(first) = replicas.next_data(at..end) {
                let count = BLOCKS_AT_ONCE.min(end - first);
                let (data, trust) = replicas.read(first, count as usize, doubts);
                let blocks = (first..).zip(data.chunks(BLOCK_BYTES));
                doubts.damaged_blocks += blocks
                    .filter(|(number, block)| Placeholder::Damaged.is_in(of.inode, *number, block))
                    .count() as u64;
                let length = (count * BLOCK).min(of.size - first * BLOCK) as usize;
                write_data(file, &data[..length], &trust, first).context("cannot write it")?;
                at = first + count;
                self.show(at * BLOCK);
            }
        }
        Ok(())
    }

    /// Opens the replicas of a chunk, in the order of the folders.
    fn replicas(
        &self,
        inode: InodeId,
        chunk: ChunkNumber,
        shadow: Option<Shadow>,
        truncates: &[TruncateMark],
    ) -> anyhow::Result<Vec<SalvagedReplica>> {
        let map = &self.metadata.map;
        let (object, group) = map
            .object_of(inode, chunk)
            .and_then(|object| Some((object, map.pgs.get(map.pools.group_of(object))?)))
            .ok_or_else(|| anyhow!("the cluster has no placement groups"))?;
        let object = shadow.map_or(object, |shadow| object.shadow(shadow.slot));
        let replica = |source: &Source| {
            let chunks = source.path.join("chunks");
            let object = match source.is_legacy {
                true => legacy::salvage(&chunks, inode, chunk, truncates),
                false => SalvagedObject::open(&chunks, object, truncates),
            };
            if let Err(error) = &object {
                warn(&format!("inode {inode} in {} is left out: {error}", chunks.text()));
            }
            let currency = source.currency(self.sources, group);
            SalvagedReplica { node: source.node, currency, object }
        };
        Ok(self.sources.iter().map(replica).collect())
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
        let times = fs::FileTimes::new()
            .set_accessed(attributes.atime.into())
            .set_modified(attributes.mtime.into());
        if let Err(error) = fs::set_times_nofollow(&target, times) {
            failures.push(format!("times: {error}"));
        }
        if !failures.is_empty() {
            let line = format!("/{}: cannot set {}", path.text(), failures.join(", "));
            self.report.missing.push(line);
        }
        Ok(())
    }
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
