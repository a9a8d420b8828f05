//! Three nodes in one process, with logs on disk, threads and the real clock.

mod common;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use common::{List, Switch};
use futures::future::join_all;
use ministry_raft::{
    Fatal, FileSpool, Group, GroupKind, Groups, NodeLog, ProposeError, RocksLog, Settings,
    StateMachine,
};
use ministry_types::{GroupId, NodeId};
use tempfile::TempDir;

const SOON: Duration = Duration::from_secs(10);

fn id(number: u8) -> NodeId {
    NodeId([number; 32])
}

struct Node {
    folder: TempDir,
    lists: Vec<Arc<List>>,
    groups: Option<Groups>,
}

impl Node {
    fn new(groups: u64) -> Node {
        let lists = (0..groups).map(|_| Arc::default()).collect();
        Node {
            folder: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            lists,
            groups: None,
        }
    }

    async fn start(&mut self, number: u8, switch: &Switch) {
        let fatal = Fatal::new();
        // Unlike after the end of a process, tasks of the last run can still hold the log.
        let deadline = Instant::now() + SOON;
        let log = loop {
            match RocksLog::open(&self.folder.path().join("log"), fatal.clone()) {
                Err(error) if error.to_string().contains("lock hold by current process") => {
                    assert!(Instant::now() < deadline, "{error}");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                opened => break opened.unwrap(),
            }
        };
        let spool = FileSpool::open(&self.folder.path().join("spool")).unwrap();
        let groups = Groups::new(
            id(number),
            NodeLog::Rocks(log),
            switch.from(id(number)),
            Arc::new(spool),
            Settings::new(u64::from(number)),
            fatal,
        );
        for (group, list) in self.lists.iter().enumerate() {
            let list: Arc<dyn StateMachine> = list.clone();
            groups.start(GroupId(group as u64), GroupKind::Appointed, list).await.unwrap();
        }
        switch.connect(id(number), groups.clone());
        self.groups = Some(groups);
    }

    async fn stop(&mut self, number: u8, switch: &Switch) {
        switch.disconnect(id(number));
        self.groups.take().unwrap().shutdown().await;
        for list in &self.lists {
            list.crash();
        }
    }

    fn group(&self, group: u64) -> Group {
        self.groups.as_ref().unwrap().get(GroupId(group)).unwrap()
    }
}

async fn appoint(group: &Group) {
    let deadline = Instant::now() + SOON;
    while !group.status().is_leader {
        group.elect().await.unwrap();
        tokio::time::sleep(Duration::from_millis(30)).await;
        assert!(Instant::now() < deadline, "{:?}", group.status());
    }
    group.linearize(SOON).await.unwrap();
}

async fn three_nodes(groups: u64) -> (Switch, [Node; 3]) {
    let switch = Switch::default();
    let mut nodes = [Node::new(groups), Node::new(groups), Node::new(groups)];
    for (number, node) in (1..).zip(&mut nodes) {
        node.start(number, &switch).await;
    }
    let members: BTreeSet<NodeId> = [1, 2, 3].map(id).into();
    for group in 0..groups {
        let leader = nodes[0].group(group);
        leader.initialize(members.clone()).await.unwrap();
        appoint(&leader).await;
    }
    (switch, nodes)
}

async fn propose_in_parallel(group: &Group, tasks: usize, each: usize) {
    let work = (0..tasks).map(|task| {
        let group = group.clone();
        tokio::spawn(async move {
            for n in 0..each {
                let command = Bytes::from(format!("{task} {n} {}", "x".repeat(180)));
                // On a slow disk, the followers answer late and the leader's lease ends.
                let deadline = Instant::now() + SOON;
                while let Err(error) = group.propose(command.clone()).await {
                    let is_late = matches!(error, ProposeError::NotLeader { .. });
                    assert!(is_late && Instant::now() < deadline, "{error}");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        })
    });
    for done in join_all(work).await {
        done.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_on_disk_keep_what_was_acknowledged_over_a_restart() {
    let (switch, mut nodes) = three_nodes(3).await;
    for group in 0..3 {
        propose_in_parallel(&nodes[0].group(group), 20, 20).await;
    }
    for (number, node) in (1..).zip(&mut nodes) {
        node.stop(number, &switch).await;
        assert_eq!(node.lists[0].len(), 0, "nothing was flushed");
    }
    for (number, node) in (1..).zip(&mut nodes) {
        node.start(number, &switch).await;
    }
    for group in 0..3 {
        // As the president does: a member with a shorter log cannot win.
        let leader = nodes.iter().max_by_key(|node| node.group(group).status().last_log).unwrap();
        appoint(&leader.group(group)).await;
        assert_eq!(leader.lists[group as usize].len(), 400);
    }
}

#[test]
fn the_log_and_the_state_have_a_thread_each_in_the_pools_of_rocksdb() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let _log = RocksLog::open(folder.path(), Fatal::new()).unwrap();
    for pool in ["rocksdb:high", "rocksdb:low"] {
        let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let names =
            threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
        assert_eq!(names.filter(|name| name.starts_with(pool)).count(), 2, "{pool}");
    }
}
