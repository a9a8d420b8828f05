use std::cell::Cell;

use ministry_types::check::{InodeFacts, Link};
use ministry_types::placement::PlacementGroup;
use ministry_types::{Epoch, FileKind, Incarnation, InodeId, Timestamp};
use tempfile::TempDir;
use tokio::sync::Notify;

use super::*;

/// Files in the root, each named by a prefix and its number.
#[derive(Default)]
struct Files {
    /// `None`: the ministry does not answer.
    prefix: Option<&'static str>,
    probes: Cell<usize>,
    /// Number of probes after which it hangs.
    limit: Option<usize>,
    hangs: Notify,
}

fn named(prefix: &'static str) -> Files {
    Files { prefix: Some(prefix), ..Files::default() }
}

fn answer(prefix: &str, probe: Probe) -> Probed {
    let (backlinks, entry) = match probe {
        Probe::Entry(link) => (vec![], Some(format!("{prefix}{}", link.cookie))),
        file => {
            let inode = file.subject();
            (vec![Link { directory: InodeId::ROOT, cookie: inode.0, inode }], None)
        }
    };
    Probed::Found(InodeFacts {
        kind: FileKind::Regular,
        links: 1,
        ctime: Timestamp(0),
        chunks: Some(1),
        truncate_sequence: if prefix == "cold" { ministry_types::cold::MARKED } else { 0 },
        is_locked: false,
        is_detached: false,
        label: Default::default(),
        backlinks,
        entry: entry.map(|name| (name.into_bytes(), FileKind::Regular)),
    })
}

impl Metadata for Files {
    fn cools(&self, _: VolumeId) -> bool {
        self.prefix == Some("cooling")
    }

    fn cluster_map(&self) -> Arc<ClusterMap> {
        let mut map = ClusterMap::default();
        let group = PlacementGroup::new(Epoch(1), vec![(NodeId::default(), Incarnation(1))]);
        map.pgs.groups = vec![group.unwrap(); 64];
        Arc::new(map)
    }

    async fn ask(&self, probes: Vec<Probe>) -> Vec<Probed> {
        if self.limit.is_some_and(|limit| self.probes.get() >= limit) {
            self.hangs.notify_one();
            return std::future::pending().await;
        }
        self.probes.set(self.probes.get() + probes.len());
        let answer = |probe| self.prefix.map_or(Probed::Unknown, |prefix| answer(prefix, probe));
        probes.into_iter().map(answer).collect()
    }
}

fn store(inodes: std::ops::Range<u64>) -> (TempDir, FileTree) {
    let (folder, map) = (tempfile::tempdir().unwrap(), Files::default().cluster_map());
    let [chunks, top, log] = ["chunks", "files", "log"].map(|name| folder.path().join(name));
    for inode in inodes {
        let path = chunks.join(data_path(map.object_of(InodeId(inode), 0).unwrap()));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }
    (folder, FileTree { me: NodeId::default(), chunks, top, log: PassLog(log) })
}

fn names(tree: &FileTree) -> Vec<String> {
    Vec::from_iter(parsed_names(&tree.top, |name| Some(name.to_owned())).unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_file_whose_ministry_does_not_answer_keeps_its_link() {
    let (_folder, tree) = store(7..8);
    tree.pass(&named("old")).await.unwrap();
    tree.pass(&Files::default()).await.unwrap();
    assert_eq!(names(&tree), ["old7"]);
    tree.pass(&named("new")).await.unwrap();
    assert_eq!(names(&tree), ["new7"]);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_can_have_cold_data_loses_its_link() {
    let (_folder, tree) = store(7..8);
    for prefix in ["cold", "cooling"] {
        tree.pass(&named("hot")).await.unwrap();
        tree.pass(&named(prefix)).await.unwrap();
        assert_eq!(names(&tree), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_policy_removes_all_links_at_once_and_a_known_one_none() {
    let (_folder, tree) = store(7..8);
    for (policies, links) in [("", 1), ("1 true", 0), ("1 true", 1), ("", 1), ("1 true", 0)] {
        tree.pass(&named("hot")).await.unwrap();
        tree.begin_with(policies).unwrap();
        assert_eq!(names(&tree).len(), links, "{policies}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_pass_continues_and_keeps_what_it_has_linked() {
    let (_folder, tree) = store(0xfe00..0x1_0010);
    let (first, second) = (Files { limit: Some(BATCH), ..named("") }, named(""));
    tokio::select! {
        ended = tree.pass(&first) => panic!("{ended:?}"),
        () = first.hangs.notified() => {}
    }
    tree.pass(&second).await.unwrap();
    assert_eq!((second.probes.get(), names(&tree).len()), (2 * 0x10, 0x210));
}
