//! One member has an object that is lost, older, or wrong although its checksums fit. In virtual time.

mod disputes;
mod lone_master;
mod lost_objects;
mod proofs;
mod restarts;
mod shadows;
mod unconfirmed;
mod votes;

use ministry_roles_government::Order;
use ministry_storage::chunk_store::data_path;
use ministry_storage::{Disk, MemoryDisk};
use ministry_types::placement::GroupChange;
use ministry_types::stores::ScrubFindings;
use ministry_types::{NodeId, SpaceChange};
use ministry_wire::admin::ScrubPart;
use ministry_wire::data::CopySource;

use super::cluster::Latency;
use super::*;
use crate::recovery::catch_up::uncertain;
use crate::{Registered, Storekeeper, Threads};

/// More than a region.
const LENGTH: usize = (1 << 20) + 20_000;
/// Time after which nothing of a change is recorded any more.
const REST: Duration = Duration::from_secs(10);

/// Three nodes with one file in group 0, which was overwritten once.
struct Bench {
    cluster: Cluster,
    object: ObjectId,
    /// The master is the first.
    members: Vec<NodeId>,
    bytes: Vec<u8>,
    marks: Vec<TruncateMark>,
    /// The disks before the file was overwritten.
    earlier: Vec<MemoryDisk>,
}

impl Bench {
    async fn new() -> Bench {
        Bench::among(3).await
    }

    async fn among(nodes: u8) -> Bench {
        let mut cluster = Cluster::new(nodes);
        cluster.environment.threads = Threads::InPlace;
        let (object, members) =
            (ObjectId { inode: cluster.inode_in(0), shard: ShardId(0) }, cluster.members(0));
        for id in &members {
            cluster.kill(*id);
            cluster.start(*id);
        }
        cluster.govern();
        let (marks, earlier) = (vec![mark(1, 0)], Vec::new());
        let mut bench = Bench { cluster, object, members, bytes: vec![0; LENGTH], marks, earlier };
        bench.write(0, bytes(1, LENGTH)).await;
        sleep(REST).await;
        bench.earlier = bench.members.iter().map(|id| bench.cluster.disks[id].copy()).collect();
        bench.write(0, bytes(2, 9_000)).await;
        sleep(REST).await;
        bench
    }

    async fn write(&mut self, offset: usize, data: Bytes) {
        self.log_marks();
        self.bytes[offset..offset + data.len()].copy_from_slice(&data);
        let (client, inode) = (self.cluster.client(1), self.object.inode);
        client.write(inode, offset as u64, data, CHUNK, &self.marks, soon()).await.unwrap();
        client.sync(inode, 0..1, &self.marks, soon(), &Progress::default()).await.unwrap();
    }

    /// Lets the ministry have the marks that a request is about to carry.
    fn log_marks(&self) {
        self.cluster.register(self.object.inode, Registered::Exists(self.marks.clone()));
    }

    async fn assert_read(&self) {
        self.log_marks();
        let (client, inode) = (self.cluster.client(2), self.object.inode);
        let read = client.read(inode, 0, self.bytes.len() as u64, CHUNK, &self.marks, soon()).await;
        assert!(read.unwrap() == self.bytes, "wrong bytes");
    }

    /// Returns for each member whether its disk has the right bytes.
    fn are_right(&self) -> Vec<bool> {
        let is_right = |id| {
            let read = self
                .cluster
                .stores
                .get(id)
                .map(|store| store.read(self.object, 0, self.bytes.len(), &self.marks));
            read.is_some_and(|read| read.is_ok_and(|read| read.data == self.bytes))
        };
        self.members.iter().map(is_right).collect()
    }

    fn keeper(&self, member: usize) -> Arc<Storekeeper> {
        Arc::clone(&self.cluster.network.nodes.lock()[&self.members[member]])
    }

    fn disk(&self, member: usize) -> &MemoryDisk {
        &self.cluster.disks[&self.members[member]]
    }

    /// Gives a member the files that another disk has of the object.
    fn put_back(&self, member: usize, earlier: &MemoryDisk) {
        let stem = data_path(self.object).replace(".data", ".");
        self.disk(member).put_back(earlier, |path| path.starts_with(&stem));
    }

    async fn stop(&mut self, member: usize) {
        self.cluster.kill(self.members[member]);
        sleep(Duration::from_secs(2)).await;
    }

    async fn start(&mut self, member: usize) {
        self.cluster.start(self.members[member]);
        sleep(Duration::from_secs(3)).await;
        self.cluster.until_whole().await;
    }

    /// Stops members in order.
    async fn shut_down(&mut self, members: &[usize]) {
        for member in members {
            self.keeper(*member).stop().await;
            self.cluster.stores[&self.members[*member]].close().unwrap();
            self.cluster.kill(self.members[*member]);
        }
        sleep(Duration::from_secs(2)).await;
    }

    /// Stops a member in order, when nothing is unfinished or open any more.
    async fn take_leave(&mut self, member: usize) {
        sleep(2 * REST).await;
        self.shut_down(&[member]).await;
    }

    fn cut_power(&mut self, members: &[usize]) {
        for member in members {
            self.cluster.kill(self.members[*member]);
            self.disk(*member).crash(None);
        }
    }

    fn launch(&mut self, members: &[usize]) {
        members.iter().for_each(|member| self.cluster.start(self.members[*member]));
    }

    async fn reboot(&mut self, members: &[usize]) {
        self.cut_power(members);
        self.launch(members);
        sleep(REST).await;
    }

    async fn replace_disk(&mut self, member: usize) {
        self.stop(member).await;
        self.cluster.disks.insert(self.members[member], MemoryDisk::default());
        self.start(member).await;
    }

    /// Goes on with another file of the group, which has no data yet.
    fn take_new_file(&mut self) {
        let is_near =
            |inode: &InodeId| self.cluster.map.borrow().group_of(*inode, 0) == Some(PgId(0));
        self.object.inode = (self.object.inode.0 + 1..).map(InodeId).find(is_near).unwrap();
    }

    /// Returns whether a read gives wrong bytes without an error.
    async fn reads_wrongly(&self) -> bool {
        let (client, inode) = (self.cluster.client(2), self.object.inode);
        let read = client.read(inode, 0, 9_000, CHUNK, &self.marks, soon()).await;
        read.is_ok_and(|read| read != self.bytes[..9_000])
    }

    async fn lose_while_down(&mut self, member: usize) {
        self.stop(member).await;
        self.put_back(member, &MemoryDisk::default());
        self.start(member).await;
    }

    async fn make_outdated(&mut self, member: usize) {
        self.stop(member).await;
        self.put_back(member, &self.earlier[member]);
        self.start(member).await;
    }

    /// Restarts both slaves, and keeps them from returning.
    async fn leave_master_alone(&mut self) {
        for slave in [1, 2].map(|member| self.members[member]) {
            self.cluster.network.cut(self.members[0], slave);
            self.cluster.kill(slave);
            self.cluster.start(slave);
        }
        sleep(Duration::from_secs(2)).await;
        assert_eq!(self.cluster.map.borrow().pgs.groups[0].in_sync.len(), 1);
    }

    /// Lets the master scrub everything, or the object with a preferred copy.
    async fn scrub(&self, preferred: Option<usize>) -> ScrubFindings {
        self.scrub_at(0, preferred).await
    }

    async fn scrub_at(&self, master: usize, preferred: Option<usize>) -> ScrubFindings {
        let keeper = self.keeper(master);
        match preferred.map(|member| self.members[member]) {
            Some(node) => {
                assert!(keeper.scrub_part(ScrubPart::Prefer { node, objects: vec![self.object] }))
            }
            None => drop(keeper.scrub(true)),
        }
        while keeper.health().is_scrubbing {
            sleep(Duration::from_millis(10)).await;
        }
        keeper.scrub_findings(preferred.is_some())
    }

    /// Returns whether a member has the right first block, in its replica or among the blocks that it has kept.
    fn has_good_copy(&self, member: usize) -> bool {
        let path = format!("spoiled/{}.0.0", self.object.inode.0);
        let mut block = Vec::new();
        if let Some(file) = self.disk(member).open(&path, false).unwrap() {
            file.read_into(&mut block, 0, 4096).unwrap();
        }
        self.are_right()[member] || block == self.bytes[..4096]
    }

    fn named(&self) -> Vec<usize> {
        let is_named = |member: &usize| self.keeper(*member).health().damaged_objects > 0;
        (0..3).filter(is_named).collect()
    }
}
