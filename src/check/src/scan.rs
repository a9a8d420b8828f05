//! Chooses the pages. What is left is a set of inode numbers, so a migration neither hides nor repeats an inode.

use std::ops::Range;

use ministry_types::check::{BATCH, ScanEnd, ScanPage, ScanRequest};
use ministry_types::inode_set::InodeSet;
use ministry_types::ownership::OwnershipMap;
use ministry_types::{InodeId, MinistryId};
use tokio::time::Instant;

use crate::cluster::{Cluster, Gap};

const END: InodeId = InodeId(u64::MAX);

pub(crate) struct Scan {
    /// Numbers, each with [`ScanRequest::after`]. A walk has at most two items for each level of the tree.
    stack: Vec<(InodeSet, u64)>,
    is_walk: bool,
}

fn set(numbers: Range<InodeId>) -> InodeSet {
    InodeSet::from_iter([numbers])
}

/// Returns the owner of the lowest assigned number, and some of its numbers from there on.
fn first_part(map: &OwnershipMap, numbers: &InodeSet) -> Option<(MinistryId, InodeSet)> {
    let all = map.intervals();
    let pieces = numbers.intervals().iter().flat_map(|wanted| {
        let from = all.partition_point(|of| of.end.inode <= wanted.start);
        let overlapping = all[from..].iter().take_while(|of| of.start.inode < wanted.end);
        overlapping
            .map(|of| (of.owner, of.start.inode.max(wanted.start)..of.end.inode.min(wanted.end)))
    });
    let mut pieces = pieces.take(BATCH).peekable();
    let owner = pieces.peek()?.0;
    Some((owner, pieces.filter(|piece| piece.0 == owner).map(|piece| piece.1).collect()))
}

impl Scan {
    pub fn new(top: InodeId) -> Scan {
        let is_walk = top != InodeId::ROOT;
        let numbers = if is_walk { InodeSet::of([top]) } else { set(top..END) };
        Scan { stack: vec![(numbers, 0)], is_walk }
    }

    /// Adds the children of the last page.
    pub fn descend(&mut self, children: impl Iterator<Item = InodeId>) {
        self.stack.push((InodeSet::of(children), 0));
    }

    pub async fn next(&mut self, cluster: &mut Cluster) -> Option<ScanPage> {
        let mut began = Instant::now();
        loop {
            let (left, after) = self.stack.pop()?;
            let Some((owner, numbers)) = first_part(&cluster.map.ownership, &left) else {
                continue;
            };
            let request =
                ScanRequest { numbers: numbers.clone(), after, wants_children: self.is_walk };
            let (gap, skipped) = match ask(cluster, owner, request, began).await {
                None => (Gap::Silent(owner), numbers),
                Some(ScanPage { end: ScanEnd::Unserved(part), .. })
                    if part.start == numbers.intervals()[0].start =>
                {
                    (Gap::Unserved(owner), set(part))
                }
                Some(page) => {
                    self.advance(&left, &numbers, &page.end);
                    return Some(page);
                }
            };
            if cluster.retry(began, [gap].into()).await {
                self.stack.push((left, after));
            } else {
                self.stack.push((left.without(&skipped), 0));
                began = Instant::now();
            }
        }
    }

    fn advance(&mut self, left: &InodeSet, asked: &InodeSet, end: &ScanEnd) {
        let next = match end {
            ScanEnd::Complete => END,
            ScanEnd::Before(inode) => *inode,
            ScanEnd::Within(directory, _) => InodeId(directory.0 + 1),
            ScanEnd::Unserved(part) => part.start,
        };
        let left = left.without(&asked.without(&set(next..END)));
        self.stack.extend((!left.is_empty()).then_some((left, 0)));
        if let ScanEnd::Within(directory, after) = *end {
            self.stack.push((InodeSet::of([directory]), after));
        }
    }
}

async fn ask(
    cluster: &Cluster,
    owner: MinistryId,
    request: ScanRequest,
    began: Instant,
) -> Option<ScanPage> {
    let asked = cluster.call(cluster.minister(owner)?, began, |admin, context| async move {
        admin.verify_inodes(context, owner, request).await
    });
    asked.await?
}
