//! Calls to the nodes, with retries and a cluster map that follows failovers and migrations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_transport::{Peers, Service, Target};
use ministry_types::check::{BATCH, Probe, Probed};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{MinistryId, NodeId, PgId};
use ministry_wire::admin::AdminClient;
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::time::{Instant, sleep};

/// The shortest and the longest pause before another attempt.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Why a part was not verified. The check waits only once for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gap {
    /// The ministry does not answer.
    Silent(MinistryId),
    /// The ministry does not serve inodes that the cluster map gives it.
    Unserved(MinistryId),
    /// The cluster map has no owner for an inode.
    Unowned,
    /// Names stayed locked, or kept changing.
    Busy,
    /// Not all in-sync members of the placement group answer.
    Group(PgId),
}

/// The cluster, as an operator reaches it.
#[derive(Debug)]
pub struct Cluster {
    peers: Peers,
    patience: Duration,
    refreshes: usize,
    pub(crate) map: ClusterMap,
    pub(crate) gaps: BTreeSet<Gap>,
}

impl Cluster {
    /// `patience`: time after which a part that does not answer is left out.
    pub fn new(peers: Peers, map: ClusterMap, patience: Duration) -> Cluster {
        Cluster { peers, patience, refreshes: 0, map, gaps: BTreeSet::new() }
    }

    /// Makes one attempt of a call that was first tried at `began`. Later ones get more time, for a huge directory.
    pub(crate) async fn call<R, F: Future<Output = Result<R, RpcError>>>(
        &self,
        node: NodeId,
        began: Instant,
        request: impl FnOnce(AdminClient, Context) -> F,
    ) -> Option<R> {
        let target = Target::node(node, self.map.address(node)?);
        let limit = ATTEMPT_TIMEOUT.max(began.elapsed());
        self.peers.call(target, Service::Admin, limit, request).await.ok()
    }

    /// Returns the minister, unless the check has given up on the ministry.
    pub(crate) fn minister(&self, ministry: MinistryId) -> Option<NodeId> {
        let entry = self.map.ministries.get(&ministry)?;
        entry.minister.filter(|_| !self.gaps.contains(&Gap::Silent(ministry)))
    }

    /// Prepares another attempt after these failures. `false`: there are none, or they are gaps now.
    pub(crate) async fn retry(&mut self, began: Instant, failures: BTreeSet<Gap>) -> bool {
        if failures.is_subset(&self.gaps) || began.elapsed() >= self.patience {
            self.gaps.extend(failures);
            return false;
        }
        sleep((began.elapsed() / 4).clamp(PAUSE.0, PAUSE.1)).await;
        self.refresh().await;
        true
    }

    /// Asks the nodes in turn, because any of them may be cut off.
    async fn refresh(&mut self) {
        let alive = self.map.nodes.iter().filter(|(_, of)| of.condition == NodeCondition::Alive);
        let alive = Vec::from_iter(alive.map(|(node, _)| *node));
        self.refreshes += 1;
        let Some(at) = self.refreshes.checked_rem(alive.len()) else { return };
        let status = self.call(alive[at], Instant::now(), |admin, context| async move {
            admin.status(context).await
        });
        if let Some(status) = status.await.filter(|status| status.map.version > self.map.version) {
            self.peers.dialer().book().follow(&status.map, &status.host_names);
            self.map = status.map;
        }
    }

    /// Returns an answer for each probe, read at some time during this call. [`Probed::Unknown`] means a gap.
    pub async fn probe(&mut self, probes: Vec<Probe>) -> Vec<Probed> {
        let (began, mut answers) = (Instant::now(), vec![Probed::Unknown; probes.len()]);
        loop {
            let (mut owned, mut failures) = (BTreeMap::<_, Vec<usize>>::new(), BTreeSet::new());
            for at in (0..probes.len()).filter(|at| answers[*at] == Probed::Unknown) {
                match self.map.ownership.owner(probes[at].subject()) {
                    Some(owner) => owned.entry(owner).or_default().push(at),
                    None => _ = failures.insert(Gap::Unowned),
                }
            }
            for (owner, places) in owned {
                for places in places.chunks(BATCH) {
                    let batch = places.iter().map(|at| probes[*at]).collect();
                    let Some(found) = self.probe_at(owner, batch, began).await else {
                        failures.insert(Gap::Silent(owner));
                        break;
                    };
                    failures
                        .extend(found.contains(&Probed::Unknown).then_some(Gap::Unserved(owner)));
                    places.iter().zip(found).for_each(|(at, answer)| answers[*at] = answer);
                }
            }
            if !self.retry(began, failures).await {
                return answers;
            }
        }
    }

    async fn probe_at(
        &self,
        owner: MinistryId,
        probes: Vec<Probe>,
        began: Instant,
    ) -> Option<Vec<Probed>> {
        self.call(self.minister(owner)?, began, |admin, context| async move {
            admin.probe_inodes(context, owner, probes).await
        })
        .await?
    }
}
