//! What the nodes have reported about a scrub, and how it is told.

use std::collections::BTreeMap;

use ministry_check::Cluster;
use ministry_report::node_names::NodeNames;
use ministry_report::schema::{DisputedOut, RepairedOut, ScrubOut, ScrubbedOut, UnverifiedOut};
use ministry_report::text::{counted, printable, short};
use ministry_types::stores::ScrubFindings;
use ministry_types::{InodeId, NodeId};
use ministry_wire::admin::ScrubReport;

use crate::commands::verify::check;
use crate::render;

/// The reports of the nodes that are alive. `None`: the node has not answered.
pub type Reports = BTreeMap<NodeId, Option<ScrubReport>>;

/// The results of all nodes.
#[derive(Debug, Default)]
pub struct Results {
    pub reports: Reports,
    pub findings: ScrubFindings,
}

impl Results {
    /// Adds the results of other data.
    pub fn add(&mut self, more: Results) {
        for (node, report) in more.reports {
            let sum = self.reports.entry(node).or_insert_with(|| Some(ScrubReport::default()));
            *sum = sum.take().zip(report).map(|(mut sum, more)| {
                sum.files += more.files;
                sum.bytes += more.bytes;
                sum.repaired_bytes += more.repaired_bytes;
                sum.failed += more.failed;
                sum
            });
        }
        self.add_findings(more.findings);
    }

    /// Adds the findings of another master.
    pub fn add_findings(&mut self, more: ScrubFindings) {
        for (node, objects) in more.repaired {
            *self.findings.repaired.entry(node).or_default() += objects;
        }
        for (inode, nodes) in more.disputed {
            let all = self.findings.disputed.entry(inode).or_default();
            all.extend(nodes);
            all.sort();
            all.dedup();
        }
        self.findings.failed.extend(more.failed);
    }

    /// Adds the repairs of an earlier scrub of the same data. What that has left was found again.
    pub fn add_repairs(&mut self, earlier: Results) {
        for (node, report) in &mut self.reports {
            if let (Some(report), Some(Some(earlier))) = (report, earlier.reports.get(node)) {
                report.repaired_bytes += earlier.repaired_bytes;
            }
        }
        let repaired = earlier.findings.repaired;
        self.add_findings(ScrubFindings { repaired, ..ScrubFindings::default() });
    }

    /// Returns whether all nodes have answered.
    pub fn are_complete(&self) -> bool {
        self.reports.values().all(Option::is_some)
    }

    /// Returns whether a file could not be verified or repaired.
    pub fn has_failures(&self) -> bool {
        self.reports.values().flatten().any(|report| report.failed > 0)
    }

    /// Looks up the paths of the named files.
    pub async fn out(self, cluster: &mut Cluster, disturbed_groups: usize) -> ScrubOut {
        let ScrubFindings { repaired, disputed, failed } = self.findings;
        let named = disputed.keys().chain(failed.keys()).map(|inode| (*inode, None));
        let mut paths = check::paths(cluster, &Vec::from_iter(named)).await.into_iter();
        let disputed = disputed.into_iter().map(|(inode, nodes)| DisputedOut {
            inode: inode.0,
            path: paths.next().flatten(),
            nodes: nodes.iter().map(NodeId::to_string).collect(),
        });
        let disputed = disputed.collect();
        let failed = failed.into_iter().zip(paths);
        let failed =
            failed.map(|((inode, reason), path)| UnverifiedOut { inode: inode.0, path, reason });
        let repaired = repaired.into_iter().filter(|(_, objects)| *objects > 0);
        let repaired =
            repaired.map(|(node, objects)| RepairedOut { node: node.to_string(), objects });
        ScrubOut {
            nodes: self.reports.into_iter().map(scrubbed).collect(),
            disturbed_groups,
            repaired: repaired.collect(),
            disputed,
            failed: failed.collect(),
        }
    }
}

fn scrubbed((node, report): (NodeId, Option<ScrubReport>)) -> ScrubbedOut {
    let running = report.as_ref().map(|report| report.is_running);
    let ScrubReport { files, repaired_bytes, failed, .. } = report.unwrap_or_default();
    ScrubbedOut { node: node.to_string(), running, files, repaired_bytes, failed }
}

/// Formats the result for people. `has_preferred`: the operator has chosen a copy.
pub fn page(out: &ScrubOut, names: &NodeNames, has_preferred: bool) -> String {
    let name = |inode: u64, path: &Option<String>| {
        format!("{}, inode {}", path.as_deref().unwrap_or("(no path)"), InodeId(inode))
    };
    let mut lines = Vec::new();
    for RepairedOut { node, objects } in &out.repaired {
        let replicas = counted(*objects, "replica", "replicas");
        lines
            .push(format!("node {}: replaced the blocks that differed in {replicas}", short(node)));
    }
    if has_preferred {
        lines.push(match out.nodes.iter().any(|node| node.repaired_bytes > 0) {
            true => {
                "replaced intact blocks stay for a week in 'chunks/spoiled' of their node".into()
            }
            false => "nothing was replaced".into(),
        });
    }
    for DisputedOut { inode, path, nodes } in &out.disputed {
        let (file, nodes) = (name(*inode, path), render::shorts(nodes));
        lines.push(format!("{file}: the copies of {nodes} differ, and none has a majority"));
    }
    if !out.disputed.is_empty() {
        lines.push(
            "  to do: start any node that is down and scrub again, or choose with 'ministryctl scrub \
             --prefer NODE PATH'"
                .into(),
        );
    }
    for UnverifiedOut { inode, path, reason } in &out.failed {
        lines.push(format!("{}: {reason}", name(*inode, path)));
    }
    let failures: u64 = out.nodes.iter().map(|node| node.failed).sum();
    if failures > (out.disputed.len() + out.failed.len()) as u64 {
        lines.push("the logs of the nodes in the table have all failures".into());
    }
    if out.disturbed_groups > 0 {
        let count = out.disturbed_groups;
        lines.push(format!(
            "{count} placement groups lacked a replica or a master, or changed meanwhile: scrub again later"
        ));
    }
    render::scrub(&out.nodes, names)
        + &String::from_iter(lines.iter().map(|line| printable(line) + "\n"))
}
