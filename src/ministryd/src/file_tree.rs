//! Keeps the folder `files`: hard links to the node's file data, under the names of the files.
//!
//! An operator can copy files from there when no program of Ministry is at hand. [`crate::run`] runs this beside the
//! node. A pass walks the node's own objects, and asks clerks for their paths. At its end, it removes the links that it has
//! not confirmed.
//!
//! # Invariants
//!
//! The node never reads data through these links. A file in several objects is a folder of parts, so that a part is not
//! mistaken for the file. Links use no space after a removal, because the store empties a file that it removes.
//!
//! # Failure modes
//!
//! An object whose path is unknown keeps its links, because a rescue needs them just then. Nothing is synced.

mod links;
mod pass_log;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use ministry_check::paths::{NoPath, Paths};
use ministry_roles_node::node::Node;
use ministry_storage::chunk_store::{data_path, object_of_file};
use ministry_types::check::{BATCH, InodeFacts, Probe, Probed};
use ministry_types::cold::is_marked;
use ministry_types::government::ClusterMap;
use ministry_types::settings::NodeSettings;
use ministry_types::tiers::Tiers;
use ministry_types::volumes::VolumeId;
use ministry_types::{NodeId, ObjectId};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::folder::DataFolder;
use links::{Sweep, Wanted, if_present, remove};
use pass_log::PassLog;

/// A step is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u32 = 19;
/// The longest such pause, for example after a request that was not answered.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Probes a second of all nodes together.
const PROBE_RATE: u32 = 20_000;

/// Updates the folder until dropped, which is always safe.
pub async fn run(node: &Node, folder: &DataFolder, settings: &NodeSettings) -> ! {
    let (top, log) = (folder.store("files"), folder.store("files-pass"));
    let every = settings.link_files_every.get();
    if every.is_zero() {
        if let Err(error) = blocking(move || remove(&log).and(remove(&top))).await {
            tracing::warn!(%error, "the folder 'files' could not be removed");
        }
        std::future::pending::<!>().await;
    }
    let tree = FileTree { me: folder.node, chunks: folder.store("chunks"), top, log: PassLog(log) };
    let mut maps = node.routing();
    loop {
        let policies = cooled(&maps.borrow().tiers);
        let passes = async {
            let first = policies.clone();
            if let Err(error) = tree.on_disk(move |tree| tree.begin_with(&first)).await {
                tracing::warn!(%error, "the folder 'files' may have files that lack their cold bytes");
            }
            loop {
                sleep(every).await;
                metrics::counter!("ministry_node_link_passes_total").increment(1);
                if let Err(error) = tree.pass(node).await {
                    tracing::warn!(%error, "the folder 'files' is not complete");
                }
            }
        };
        let changed = async { maps.wait_for(|map| cooled(&map.tiers) != policies).await.is_ok() };
        tokio::select! {
            () = passes => {}
            true = changed => {}
        }
    }
}

/// Returns a text that changes whenever further files can cool. It is empty if none can.
fn cooled(tiers: &Tiers) -> String {
    let all = tiers.policies().iter().map(|(volume, policy)| (volume, policy.tier().is_some()));
    let lines = all.clone().map(|(volume, cools)| format!("{volume} {cools}\n"));
    if all.into_iter().any(|(_, cools)| cools) { lines.collect() } else { String::new() }
}

/// What a pass asks of the cluster.
trait Metadata {
    fn cluster_map(&self) -> Arc<ClusterMap>;
    /// Returns whether the files of a volume can cool.
    fn cools(&self, volume: VolumeId) -> bool;
    async fn ask(&self, probes: Vec<Probe>) -> Vec<Probed>;
}

impl Metadata for Node {
    fn cools(&self, volume: VolumeId) -> bool {
        let map = Arc::clone(&self.routing().borrow());
        map.tiers.policy(&map.volumes, volume).is_some_and(|policy| policy.tier().is_some())
    }

    fn cluster_map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map().borrow())
    }

    async fn ask(&self, probes: Vec<Probe>) -> Vec<Probed> {
        let share = probes.len() * self.cluster_map().nodes.len();
        sleep(Duration::from_secs(share as u64) / PROBE_RATE).await;
        paced(self.probe(probes)).await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    paced(async { spawn_blocking(work).await? }).await
}

/// Does a step of a pass, and then pauses.
async fn paced<T>(step: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let result = step.await;
    sleep(PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR)).await;
    result
}

#[derive(Clone)]
struct FileTree {
    me: NodeId,
    /// The folder of the chunk store.
    chunks: PathBuf,
    top: PathBuf,
    log: PassLog,
}

impl FileTree {
    /// Removes all links at once if they were made under other policies. A pass would be too late for the first release.
    fn begin_with(&self, policies: &str) -> io::Result<()> {
        let (known, old) = (self.top.with_extension("policies"), self.top.with_extension("old"));
        if if_present(fs::read(&known))?.unwrap_or_default() != policies.as_bytes() {
            if !policies.is_empty() {
                remove(&old)?;
                if_present(fs::rename(&self.top, &old))?;
                remove(&self.log.0)?;
            }
            fs::write(known, policies)?;
        }
        remove(&old)
    }

    /// Makes a pass, or completes an interrupted one.
    async fn pass(&self, metadata: &impl Metadata) -> io::Result<()> {
        let (mut next, mut failure) = (self.on_disk(|tree| tree.log.position()).await?, None);
        while let Some((objects, end)) = self.on_disk(move |tree| tree.objects_from(next)).await? {
            for batch in objects.chunks(BATCH) {
                let wanted = self.locate(metadata, batch).await?;
                let linked =
                    self.on_disk(move |tree| links::update(&tree.chunks, &wanted, &tree.log));
                failure = linked.await?.or(failure);
            }
            self.on_disk(move |tree| tree.log.advance(end)).await?;
            next = end;
        }
        let mut sweep = self.on_disk(|tree| Sweep::new(&tree.top, tree.log.end()?)).await?;
        while let Some(rest) = blocking(move || sweep.step()).await? {
            sweep = rest;
        }
        failure.map_or(Ok(()), Err)
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&FileTree) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let tree = self.clone();
        blocking(move || work(&tree)).await
    }

    /// Returns the objects of some folders of the store, and the number of the next. Neighbours there share directories.
    fn objects_from(&self, first: u32) -> io::Result<Option<(Vec<ObjectId>, u32)>> {
        let number = |name: &str| u8::from_str_radix(name, 16).ok().map(u32::from);
        let (top, mut objects, mut next) = (self.chunks.join("objects"), Vec::new(), first);
        for high in parsed_names(&top, number)?.range(first >> 8..) {
            let upper = top.join(format!("{high:02x}"));
            for low in parsed_names(&upper, number)?.range(first.saturating_sub(high << 8)..) {
                let found = parsed_names(&upper.join(format!("{low:02x}")), object_of_file)?;
                objects.extend(found.into_iter().filter(|object| !object.inode.is_shadow()));
                next = (high << 8) + low + 1;
                if objects.len() >= BATCH / 2 {
                    return Ok(Some((objects, next)));
                }
            }
        }
        Ok((!objects.is_empty()).then_some((objects, next)))
    }

    async fn locate(
        &self,
        metadata: &impl Metadata,
        objects: &[ObjectId],
    ) -> io::Result<Vec<Wanted>> {
        let map = metadata.cluster_map();
        let mut mine = Vec::new();
        for object in objects {
            let group = map.pgs.get(map.pools.group_of(*object));
            let group =
                group.ok_or_else(|| io::Error::other("the cluster map is not known yet"))?;
            // Objects of a group that this node has left are outdated.
            mine.extend(group.members.contains(&self.me).then_some(*object));
        }
        let mut files = metadata.ask(mine.iter().map(|of| Probe::Inode(of.inode)).collect()).await;
        // `cp` would take the holes of cold segments for zeros.
        let can_be_cold =
            |of: &InodeFacts| is_marked(of.truncate_sequence) || metadata.cools(of.label.volume);
        files
            .iter_mut()
            .filter(|of| of.facts().is_some_and(can_be_cold))
            .for_each(|of| *of = Probed::Absent);
        let names = files.iter().filter_map(Probed::facts).flat_map(|of| &of.backlinks);
        let paths =
            Paths::read(names.copied().collect(), async |probes| metadata.ask(probes).await).await;
        Ok(mine.iter().zip(&files).map(|(of, file)| self.wanted(&map, &paths, *of, file)).collect())
    }

    fn wanted(&self, map: &ClusterMap, paths: &Paths, object: ObjectId, file: &Probed) -> Wanted {
        let is_unknown = matches!(file, Probed::Unknown | Probed::Unreadable);
        let mut wanted =
            Wanted { object: self.chunks.join(data_path(object)), links: Vec::new(), is_unknown };
        let Some(file) = file.facts() else { return wanted };
        let parts = map.objects_of(object.inode, 0..file.chunks.unwrap_or(0));
        for link in file.backlinks.iter().filter(|_| parts.contains(&object)) {
            match paths.get(*link).map(|path| self.top.join(OsString::from_vec(path))) {
                Ok(path) if parts.len() == 1 => wanted.links.push(path),
                Ok(path) => wanted.links.push(path.join(format!("ministry-part-{}", object.shard))),
                Err(why) => wanted.is_unknown |= why == NoPath::Unknown,
            }
        }
        wanted
    }
}

fn parsed_names<T: Ord>(
    folder: &Path,
    parse: impl Fn(&str) -> Option<T>,
) -> io::Result<BTreeSet<T>> {
    let mut found = BTreeSet::new();
    for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
        found.extend(entry?.file_name().to_str().and_then(&parse));
    }
    Ok(found)
}
