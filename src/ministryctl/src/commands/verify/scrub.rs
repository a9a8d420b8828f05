//! `scrub`: verifies the stored data of the cluster, of a node, or of a path.
//!
//! # Invariants
//!
//! A scrub that waits exits with 0 only if all replicas of its data were verified. See [`coverage`].

mod coverage;
mod results;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::anyhow;
use ministry_admin::argument::{Argument, Last};
use ministry_admin::{Access, Failure, Kind, nodes, operator};
use ministry_check::Cluster;
use ministry_client::{AccessRules, Client, TrashEvent, TrashFilter};
use ministry_report::node_names::NodeNames;
use ministry_telemetry::progress::Progress;
use ministry_types::government::ClusterMap;
use ministry_types::operations::AccessTimes;
use ministry_types::stores::ScrubFindings;
use ministry_types::{Attributes, Caller, FileKind, FsError, Layout, NodeId, ObjectId};
use ministry_wire::admin::{AdminClient, OBJECTS_PER_REQUEST_MAX, ScrubPart};
use tokio::time::{Instant, sleep};

use self::coverage::{Observer, Scope};
use self::results::{Reports, Results};
use crate::cli::{Global, ScrubArgs};
use crate::commands::print;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of scrubs in one command, if the placement groups keep changing.
const ATTEMPTS_MAX: usize = 4;
/// Time without a change of the groups before another attempt. Masters return a few at a time.
const QUIET: Duration = Duration::from_secs(1);

/// `scrub`.
pub async fn run(global: &Global, args: &ScrubArgs) -> Result<(), Failure> {
    let mut access = global.access()?;
    let status = access.status().await?;
    let (names, map) = (NodeNames::new(&status), status.map.clone());
    access.wait_long();
    let preferred = nodes::find_all(&access, &status, args.prefer.as_slice()).await?.pop();
    let scope = match (&args.path, &args.node) {
        (Some(path), _) => {
            let argument = Argument::new(path, args.fs_path, Last::Target, global.timeout())
                .await?
                .unless_local(args.fs_path)?;
            let walk = async |client: &Client, path: &[u8]| objects_below(client, &map, path).await;
            Scope::Objects(Vec::from_iter(operator::with_path(&access, &argument, walk).await?.1))
        }
        (_, Some(node)) => Scope::Node(nodes::find(&access, &status, node).await?),
        (None, None) => Scope::All,
    };
    let waits = args.wait || !matches!(scope, Scope::All);
    let mut scrub = Scrub { access, map, preferred, progress: Progress::begin("scrubbing") };
    scrub.check_preferred(&scope).await?;
    let Attempt { results, disturbed_groups, is_complete } = match waits && !args.progress {
        true => scrub.until_complete(&scope).await?,
        false => scrub.look(args).await?,
    };
    let Scrub { access, map, progress, .. } = scrub;
    let has_failures = results.has_failures();
    let mut cluster = Cluster::new(access.peers(), map, global.timeout());
    let out = results.out(&mut cluster, disturbed_groups).await;
    drop(progress);
    print(global, &out, |out| results::page(out, &names, preferred.is_some()))?;
    if waits && has_failures {
        return Err(anyhow!("some files could not be verified or repaired").into());
    }
    if waits && !is_complete {
        return Err(anyhow!("not all replicas were verified: see 'ministryctl doctor'").into());
    }
    Ok(())
}

struct Scrub {
    access: Access,
    map: ClusterMap,
    /// The node whose copy wins where there is no majority.
    preferred: Option<NodeId>,
    progress: Progress,
}

/// One scrub of all nodes.
struct Attempt {
    results: Results,
    disturbed_groups: usize,
    /// Nothing was left out.
    is_complete: bool,
}

impl Scrub {
    /// Fails if the preferred node cannot have a copy that counts, or if a node would not understand the choice.
    async fn check_preferred(&self, scope: &Scope) -> Result<(), Failure> {
        let Some(node) = self.preferred else { return Ok(()) };
        let groups = scope.groups(&self.map);
        if groups.is_empty() {
            return Err(anyhow!("this path has no data on storage nodes: nothing to choose").into());
        }
        if !groups.values().any(|group| group.in_sync.contains_key(&node)) {
            let see = "'ministryctl where PATH' shows the replicas";
            return Err(
                anyhow!("node {} has no replica that is in sync: {see}", node.short()).into()
            );
        }
        if let Some((node, _)) = self.findings(true).await.iter().find(|(_, found)| found.is_none())
        {
            return Err(
                anyhow!("node {} cannot take part: it does not answer", node.short()).into()
            );
        }
        Ok(())
    }

    /// Starts a scrub of all data without waiting, or looks at the last one.
    async fn look(&mut self, args: &ScrubArgs) -> Result<Attempt, Failure> {
        let results = self.whole(!args.progress, args.wait).await?;
        self.access.renew();
        let now = self.access.status().await?.map;
        let groups = self.map.pgs.groups.iter().zip(&now.pgs.groups);
        let disturbed_groups =
            groups.filter(|(before, now)| before.epoch != now.epoch || !now.is_whole()).count();
        let is_complete = results.are_complete() && disturbed_groups == 0;
        Ok(Attempt { results, disturbed_groups, is_complete })
    }

    /// Scrubs, and does so again if groups were left out that can be verified now.
    async fn until_complete(&mut self, scope: &Scope) -> Result<Attempt, Failure> {
        let mut earlier = self.end_of_running(scope).await?;
        let observer = Observer::new(&self.access, scope);
        let mut before = observer.settled(&mut self.access, Duration::ZERO).await?;
        let mut attempts = 0;
        loop {
            self.map = before.0;
            let mut results = match scope {
                Scope::All => self.whole(true, true).await?,
                Scope::Node(node) => self.parts(&[ScrubPart::Node(*node)]).await?,
                Scope::Objects(objects) => self.parts(&self.parts_of(objects)).await?,
            };
            results.add_repairs(earlier);
            attempts += 1;
            let has_time = Instant::now() + 2 * QUIET < self.access.deadline();
            if !has_time {
                self.access.renew();
            }
            let (_, after) = observer.look(&mut self.access).await?;
            let disturbed_groups = after.disturbed_since(&before.1);
            // A choice is needed just because a replica is missing.
            let is_choice = self.preferred.is_some();
            let left_out =
                if is_choice { after.skipped_since(&before.1) } else { disturbed_groups };
            let is_complete = results.are_complete() && left_out == 0;
            let has_changed = after != before.1 || !results.are_complete();
            if !is_complete && has_changed && has_time && attempts < ATTEMPTS_MAX {
                // A node that has not answered may still be at work.
                self.end_of_running(scope).await?;
                before = observer.settled(&mut self.access, QUIET).await?;
                if is_choice || before.1.are_complete() {
                    earlier = results;
                    continue;
                }
            }
            return Ok(Attempt { results, disturbed_groups, is_complete });
        }
    }

    /// Waits for a scrub of all data that is running. It proves nothing, because the groups at its start are not known.
    async fn end_of_running(&self, scope: &Scope) -> Result<Results, Failure> {
        match matches!(scope, Scope::All) && is_running(&self.reports(false).await) {
            true => self.whole(false, true).await,
            false => Ok(Results::default()),
        }
    }

    fn parts_of(&self, objects: &[ObjectId]) -> Vec<ScrubPart> {
        let part = |objects: &[ObjectId]| match self.preferred {
            Some(node) => ScrubPart::Prefer { node, objects: objects.to_vec() },
            None => ScrubPart::Objects(objects.to_vec()),
        };
        objects.chunks(OBJECTS_PER_REQUEST_MAX).map(part).collect()
    }

    async fn reports(&self, start: bool) -> Reports {
        let asked = self.access.ask_all(&self.map, move |client, context| async move {
            client.scrub(context, start).await
        });
        asked.await
    }

    async fn whole(&self, start: bool, wait: bool) -> Result<Results, Failure> {
        let first = self.reports(start).await;
        let mut reports = first.clone();
        while wait && is_running(&reports) {
            self.pause(permille(&reports), bytes(&reports).saturating_sub(bytes(&first))).await?;
            reports = self.reports(false).await;
        }
        // Such a node may have missed the start, and report an earlier scrub.
        reports.extend(first.into_iter().filter(|(_, report)| start && report.is_none()));
        Ok(self.with_findings(reports, false).await)
    }

    /// Scrubs one part after the other, and returns the sums.
    async fn parts(&self, parts: &[ScrubPart]) -> Result<Results, Failure> {
        let (access, mut sums) = (&self.access, Results::default());
        for (done, part) in (0..).zip(parts) {
            let start = |client: AdminClient, context| async move {
                client.scrub_part(context, part.clone()).await
            };
            let started = access.ask_all(&self.map, start).await;
            if let Some((node, started)) =
                started.into_iter().find(|(_, started)| *started != Some(true))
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
                self.pause(permille, bytes(&sums.reports) + bytes(&reports)).await?;
                reports = ask().await;
            }
            sums.add(self.with_findings(reports, true).await);
        }
        Ok(sums)
    }

    async fn findings(&self, of_part: bool) -> BTreeMap<NodeId, Option<ScrubFindings>> {
        let ask = move |client: AdminClient, context| async move {
            client.scrub_findings(context, of_part).await
        };
        self.access.ask_all(&self.map, ask).await
    }

    /// Adds the findings of the nodes that answer. The reports count the failures of all nodes.
    async fn with_findings(&self, reports: Reports, of_part: bool) -> Results {
        let mut results = Results { reports, ..Results::default() };
        for findings in self.findings(of_part).await.into_values().flatten() {
            results.add_findings(findings);
        }
        results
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

/// Returns the objects of a file, or of all files below a directory, also in its trash.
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
    if top.kind == FileKind::Directory {
        objects.extend(objects_in_trash(client, map, path).await?);
    }
    Ok(objects)
}

async fn objects_in_trash(
    client: &Client,
    map: &ClusterMap,
    path: &[u8],
) -> Result<BTreeSet<ObjectId>, FsError> {
    let (mut files, mut objects) = (BTreeSet::new(), BTreeSet::new());
    let note = &mut |event| match event {
        TrashEvent::Done(entry) if entry.kind == FileKind::Regular => _ = files.insert(entry.inode),
        _ => {}
    };
    client.list_trash(&Caller::root(), &TrashFilter::new(path), note).await?;
    for file in files {
        match client.getattr(&Caller::root(), file).await {
            Err(FsError::NotFound | FsError::Stale) => {}
            found => objects.extend(objects_of(map, &found?)),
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
