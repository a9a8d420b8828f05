//! The load of a replica, and the task that evaluates its samples.

use ministry_transport::{Service, Target};
use ministry_types::InodeId;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::load::{LOAD_INTERVAL, MinisterLoad, SplitCandidate};
use ministry_types::paths::{PathCursor, PathSuffix};
use ministry_wire::node::NodeClient;
use tokio::time::{Instant, sleep, timeout};

use super::Replica;
use crate::load::MinistryMeter;
use crate::load::samples::SAMPLE_ROUND;

/// Borders between ministries that the label of a candidate follows.
const BORDERS_MAX: usize = 16;

impl Replica {
    /// Returns the meter of the ministry's work on this node.
    pub fn meter(&self) -> &MinistryMeter {
        &self.member.meter
    }

    /// Returns the minister's part of a load report, if this node serves.
    pub fn minister_load(&self) -> Option<MinisterLoad> {
        self.minister().map(|minister| minister.load())
    }

    /// Keeps the split candidate current while this node is the minister. Cancel safe.
    pub(super) async fn track_popularity(&self) {
        loop {
            self.member.group.until_leader().await;
            // Those of a clerk can be of any age.
            self.meter().samples.iter().for_each(|samples| drop(samples.take()));
            self.track_reign().await;
            self.meter().as_minister.lock().candidate = None;
        }
    }

    async fn track_reign(&self) -> Option<()> {
        let (mut observed, mut concluded, mut idle_at) = (Default::default(), Instant::now(), None);
        loop {
            let is_sampled = timeout(LOAD_INTERVAL, self.meter().sampled.notified()).await.is_ok();
            if is_sampled {
                sleep(SAMPLE_ROUND).await;
            }
            let minister = self.minister()?;
            let now = Some((self.applied(), self.member.context.map.borrow().version));
            let passed = Some(concluded.elapsed()).filter(|passed| *passed >= LOAD_INTERVAL);
            concluded += passed.unwrap_or_default();
            if !is_sampled && idle_at == now {
                continue;
            }
            let round = move || {
                minister.observe(&mut observed);
                (passed.map(|passed| minister.conclude(&mut observed, passed)), observed)
            };
            let conclusion;
            (conclusion, observed) = self.member.context.threads.call(round).await?;
            if let Some(found) = conclusion {
                let candidate = self.labelled(found).await;
                self.meter().as_minister.lock().candidate = candidate;
            }
            idle_at = now.filter(|_| passed.is_some() && observed.popularity.is_empty());
        }
    }

    /// Adds the path to a candidate. A beginning that cannot be found is shown as dots.
    async fn labelled(&self, found: Option<(Vec<InodeId>, f64)>) -> Option<SplitCandidate> {
        let (roots, share) = found?;
        let (_, mut path) = self.directories(&[roots[0].into()]).await.pop()?;
        for _ in 0..BORDERS_MAX {
            let Some(at) = path.above else { break };
            let Some(part) = self.path_at_owner(at).await else { break };
            path = PathSuffix { names: part.names + &path.names, above: part.above };
        }
        let path = format!("{}{}", path.above.map_or("", |_| "/..."), path.names);
        Some(SplitCandidate { roots, path, share: (share * 1000.0).round() as u32 })
    }

    async fn path_at_owner(&self, at: PathCursor) -> Option<PathSuffix> {
        let map = self.member.context.map.borrow().clone();
        let owner = map.ownership.owner(at.inode)?;
        let minister = map.ministries.get(&owner)?.minister?;
        let target = Target::node(minister, map.address(minister)?);
        let ask =
            |client: NodeClient, context| async move { client.directory(context, owner, at).await };
        self.member.context.peers.call(target, Service::Node, ATTEMPT_TIMEOUT, ask).await.ok()?
    }
}
