//! `scrub`: verifies the stored data of the cluster, of a node, or of a path.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use anyhow::anyhow;
use ministry_client::{AccessRules, Client};
use ministry_report::schema::{ScrubOut, ScrubbedOut};
use ministry_telemetry::progress::Progress;
use ministry_types::government::ClusterMap;
use ministry_types::operations::AccessTimes;
use ministry_types::{Attributes, Caller, FileKind, FsError, Layout, NodeId, ObjectId};
use ministry_wire::admin::{OBJECTS_PER_REQUEST_MAX, ScrubPart, ScrubReport};
use tokio::time::{Instant, sleep};

use super::{node, place, print};
use crate::access::Access;
use crate::cli::{Global, ScrubArgs};
use crate::failure::{Failure, Kind};
use crate::render;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The reports of the nodes that are alive. `None`: the node has not answered.
type Reports = BTreeMap<NodeId, Option<ScrubReport>>;

/// `scrub`.
pub async fn run(global: &Global, args: &ScrubArgs) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    let map = access.status().await?.map;
    access.wait_long(global);
    let mut scrub = Scrub { access, map, progress: Progress::begin("scrubbing") };
    let reports = match (&args.path, &args.node) {
        (Some(path), _) => {
            scrub.path(place::path_inside(path, args.fs_path)?.as_os_str().as_bytes()).await?
        }
        (_, Some(node)) => scrub.parts(&[ScrubPart::Node(node::find(&scrub.map, node)?)]).await?,
        (None, None) => scrub.whole(args).await?,
    };
    scrub.access.renew(global);
    let now = scrub.access.status().await?.map;
    let groups = scrub.map.pgs.groups.iter().zip(&now.pgs.groups);
    let disturbed_groups =
        groups.filter(|(before, now)| before.epoch != now.epoch || !now.is_whole()).count();
    drop(scrub);
    let out = ScrubOut { nodes: reports.into_iter().map(scrubbed).collect(), disturbed_groups };
    print(global, &out, |out| match out.disturbed_groups {
        0 => render::scrub(&out.nodes),
        count => format!(
            "{}{count} placement groups lacked a replica or changed meanwhile: scrub again later\n",
            render::scrub(&out.nodes)
        ),
    })
}

struct Scrub {
    access: Access,
    map: ClusterMap,
    progress: Progress,
}

impl Scrub {
    async fn whole(&self, args: &ScrubArgs) -> Result<Reports, Failure> {
        let ask = |start| {
            self.access.ask_all(&self.map, move |client, context| async move {
                client.scrub(context, start).await
            })
        };
        let mut reports = ask(!args.progress).await;
        let earlier = bytes(&reports);
        while args.wait && is_running(&reports) {
            self.pause(permille(&reports), bytes(&reports).saturating_sub(earlier)).await?;
            reports = ask(false).await;
        }
        Ok(reports)
    }

    async fn path(&self, path: &[u8]) -> Result<Reports, Failure> {
        let walk = async |client: &Client| objects_below(client, &self.map, path).await;
        let objects = Vec::from_iter(place::with_client(&self.access, path, walk).await?.0);
        let parts =
            objects.chunks(OBJECTS_PER_REQUEST_MAX).map(|part| ScrubPart::Objects(part.to_vec()));
        self.parts(&parts.collect::<Vec<_>>()).await
    }

    /// Scrubs one part after the other, and returns the sums.
    async fn parts(&self, parts: &[ScrubPart]) -> Result<Reports, Failure> {
        let (access, mut sums) = (&self.access, Reports::new());
        for (done, part) in (0..).zip(parts) {
            let started = access.ask_all(&self.map, |client, context| async move {
                client.scrub_part(context, part.clone()).await
            });
            if let Some((node, started)) =
                started.await.into_iter().find(|(_, started)| *started != Some(true))
            {
                let why =
                    started.map_or("does not answer", |_| "is scrubbing another path or node");
                return Err(anyhow!("node {} {why}: try again later", node.short()).into());
            }
            let ask = || {
                access.ask_all(&self.map, |client, context| async move {
                    client.scrubbed_part(context).await
                })
            };
            let mut reports = ask().await;
            while is_running(&reports) {
                let permille = (1000 * done + permille(&reports)) / parts.len() as u64;
                self.pause(permille, bytes(&sums) + bytes(&reports)).await?;
                reports = ask().await;
            }
            for (node, report) in reports {
                let sum = sums.entry(node).or_insert_with(|| Some(ScrubReport::default()));
                *sum = sum.take().zip(report).map(|(sum, more)| add(sum, &more));
            }
        }
        Ok(sums)
    }

    /// Shows the progress and waits a moment.
    async fn pause(&self, permille: u64, bytes: u64) -> Result<(), Failure> {
        self.progress.set(permille, 1000, format!("verified {}", self.progress.bytes(bytes)));
        if Instant::now() >= self.access.deadline() {
            let text = "the scrub is not complete: use a longer --timeout to wait for the end";
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
        Ok(())
    }
}

/// Returns the objects of a file, or of all files below a directory.
async fn objects_below(
    client: &Client,
    map: &ClusterMap,
    path: &[u8],
) -> Result<BTreeSet<ObjectId>, FsError> {
    client.set_access_rules(AccessRules {
        files: AccessTimes::Never,
        directories: AccessTimes::Never,
    });
    let top = client.resolve(&Caller::root(), path).await?;
    let mut objects = objects_of(map, &top);
    let mut todo = Vec::from_iter((top.kind == FileKind::Directory).then_some((top.inode, 0)));
    while let Some((directory, after)) = todo.pop() {
        let listing = match client.list(&Caller::root(), directory, after, usize::MAX, true).await {
            Err(FsError::NotFound | FsError::Stale) => continue,
            listing => listing?,
        };
        todo.extend(
            listing.entries.last().filter(|_| !listing.end).map(|last| (directory, last.cookie)),
        );
        for entry in listing.entries {
            todo.extend((entry.kind == FileKind::Directory).then_some((entry.inode, 0)));
            objects.extend(entry.attributes.iter().flat_map(|file| objects_of(map, file)));
        }
    }
    Ok(objects)
}

fn objects_of(map: &ClusterMap, file: &Attributes) -> BTreeSet<ObjectId> {
    let Layout::Chunked { chunk_bytes, .. } = file.layout else { return BTreeSet::new() };
    map.objects_of(file.inode, 0..file.size.div_ceil(chunk_bytes))
}

fn is_running(reports: &Reports) -> bool {
    reports.values().flatten().any(|report| report.is_running)
}

fn bytes(reports: &Reports) -> u64 {
    reports.values().flatten().map(|report| report.bytes).sum()
}

fn permille(reports: &Reports) -> u64 {
    let sum: u64 = reports.values().flatten().map(|report| u64::from(report.permille)).sum();
    sum / reports.len().max(1) as u64
}

fn add(mut sum: ScrubReport, more: &ScrubReport) -> ScrubReport {
    sum.files += more.files;
    sum.bytes += more.bytes;
    sum.repaired_bytes += more.repaired_bytes;
    sum.failed += more.failed;
    sum
}

fn scrubbed((node, report): (NodeId, Option<ScrubReport>)) -> ScrubbedOut {
    let running = report.as_ref().map(|report| report.is_running);
    let ScrubReport { files, repaired_bytes, failed, .. } = report.unwrap_or_default();
    ScrubbedOut { node: node.to_string(), running, files, repaired_bytes, failed }
}
