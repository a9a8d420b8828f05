//! One node of three has a disk that is old, or has lost something. No read gives a wrong byte, no good replica is
//! lost, a scrub restores three equal copies, and `doctor` names the node.

mod last_copy;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use ministry_storage::chunk_store::read_history;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Ended, Plan, Program, tree, wait};
use serde_json::Value;

use crate::scrub::runbook_script;
use crate::{MINUTE, errno, text};

const BAD: usize = 1;
const GOOD: [usize; 2] = [0, 2];
/// Too large to wait in the metadata.
const FILE_BYTES: usize = 300_000;

/// The two files of a replica.
type Saved = [(PathBuf, Vec<u8>); 2];

/// Three nodes with synced files.
struct Scene {
    cluster: Cluster,
    /// What each file must contain.
    contents: Vec<Vec<u8>>,
    inodes: Vec<u64>,
    /// The first master of each placement group.
    masters: Vec<Value>,
    /// The files of whose group the bad node is master at first, and the others.
    mastered: Vec<usize>,
    followed: Vec<usize>,
}

impl Scene {
    /// `long`: the number of files in a long run.
    fn new(long: u64) -> Scene {
        let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
        cluster.wait_until_healthy();
        let (contents, inodes, masters, mastered, followed) = Default::default();
        let mut scene = Scene { cluster, contents, inodes, masters, mastered, followed };
        scene.masters = scene.of_groups("master");
        let files = size("MINISTRY_BAD_FILES", 12, long) as usize;
        while scene.inodes.len() < files || scene.mastered.len().min(scene.followed.len()) < 3 {
            let file = scene.inodes.len();
            scene.contents.push(tree::bytes(file as u64, FILE_BYTES));
            fs::write(scene.path(file), &scene.contents[file]).unwrap();
            File::open(scene.path(file)).unwrap().sync_all().unwrap();
            scene.inodes.push(fs::metadata(scene.path(file)).unwrap().ino());
            // The name of a replica has its shard, which is its group in a small cluster.
            let shard = scene.replica(BAD, file).with_extension("");
            let shard =
                usize::from_str_radix(shard.extension().unwrap().to_str().unwrap(), 16).unwrap();
            match scene.masters[shard] == scene.cluster.id(BAD) {
                true => scene.mastered.push(file),
                false => scene.followed.push(file),
            }
        }
        scene
    }

    fn files(&self) -> std::ops::Range<usize> {
        0..self.contents.len()
    }

    fn path(&self, file: usize) -> PathBuf {
        self.cluster.mount(0).join(format!("file-{file}"))
    }

    /// Returns the path of a node's `.data` file, also if only other nodes have one.
    fn replica(&self, node: usize, file: usize) -> PathBuf {
        let any = self.cluster.objects_of(self.inodes[file]).pop().expect("a node has the file");
        let below = (0..3).find_map(|node| any.strip_prefix(self.cluster.data(node)).ok());
        self.cluster.data(node).join(below.unwrap())
    }

    /// Writes into the `.data` or the `.sum` of the bad node.
    fn damage(&self, file: usize, ending: &str, offset: u64, bytes: &[u8]) {
        let path = self.replica(BAD, file).with_extension(ending);
        File::options().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
    }

    fn flip(&self, file: usize, offset: usize) {
        self.damage(file, "data", offset as u64, &[self.contents[file][offset] ^ 4]);
    }

    fn save(&self, file: usize) -> Saved {
        let paths = ["data", "sum"].map(|ending| self.replica(BAD, file).with_extension(ending));
        paths.map(|path| (path.clone(), fs::read(path).unwrap()))
    }

    /// Gives a file new content without a truncation, and syncs it.
    fn overwrite(&mut self, file: usize) {
        self.contents[file] = tree::bytes(tree::sum(&self.contents[file]), FILE_BYTES);
        let open = File::options().write(true).open(self.path(file)).unwrap();
        open.write_all_at(&self.contents[file], 0).and_then(|()| open.sync_all()).unwrap();
    }

    fn append(&mut self, file: usize) {
        self.contents[file].extend(b"more");
        let mut open = File::options().append(true).open(self.path(file)).unwrap();
        open.write_all(b"more").and_then(|()| open.sync_all()).unwrap();
    }

    fn of_groups(&self, field: &str) -> Vec<Value> {
        let groups = self.cluster.json(&["pgs"]);
        groups["placement_groups"].as_array().unwrap().iter().map(|pg| pg[field].clone()).collect()
    }

    fn are_in_sync(&self, nodes: usize) -> bool {
        self.of_groups("in_sync").iter().all(|set| set.as_array().unwrap().len() == nodes)
    }

    /// Stops a node, and waits until the others go on without it.
    fn stop(&mut self, node: usize) {
        self.cluster.stop_node(node);
        wait::until_true(MINUTE, "two nodes are in sync", || self.are_in_sync(2));
    }

    /// Stops all nodes at once and in order, so that they stay in sync. Returns the epochs of the groups.
    fn stop_all(&mut self) -> Vec<Value> {
        let epochs = self.of_groups("epoch");
        (0..3).for_each(|node| self.cluster.running(node).signal(libc::SIGTERM));
        for node in 0..3 {
            wait::until_true(MINUTE, "the node stops", || !self.cluster.runs(node));
            self.cluster.stop_node(node);
        }
        epochs
    }

    /// Starts the stopped nodes, and waits until all groups have changed since `epochs` and are whole. The bad node is then
    /// master again, which is the worst case, unless it was found out before.
    fn start(&mut self, epochs: &[Value]) {
        self.cluster.start_all();
        wait::until_true(2 * MINUTE, "all nodes are in sync again", || {
            self.of_groups("epoch").iter().zip(epochs).all(|(now, before)| now != before)
                && self.are_in_sync(3)
                && (self.of_groups("master") == self.masters || self.is_named())
        });
    }

    /// Returns whether `doctor` says that the file data of the bad node was wrong.
    fn is_named(&self) -> bool {
        let doctor = self.cluster.json(&["doctor"]);
        doctor["findings"].as_array().unwrap().iter().any(|finding| {
            let text = finding["text"].as_str().unwrap();
            text.contains(&self.cluster.id(BAD)[..8])
                && ["damaged", "older copy"].iter().any(|word| text.contains(word))
        })
    }

    /// Reads all files through a new mount, which has nothing in its cache.
    fn assert_reads(&mut self) {
        let mount = self.cluster.add_mount_with("cache=none");
        self.assert_tree(self.cluster.mount(mount));
    }

    fn assert_tree(&self, top: &Path) {
        let is_wrong = |file: &usize| {
            fs::read(top.join(format!("file-{file}"))).unwrap() != self.contents[*file]
        };
        let wrong = Vec::from_iter(self.files().filter(is_wrong));
        assert!(wrong.is_empty(), "wrong bytes in the files {wrong:?} of {}", self.files().len());
    }

    /// Returns the files that a node does not have on its disk as they must be.
    fn wrong_at(&self, node: usize) -> Vec<usize> {
        let is_right = |file: &usize| {
            let stored = fs::read(self.replica(node, *file)).unwrap_or_default();
            // A repair writes whole blocks.
            let rest = stored.strip_prefix(&self.contents[*file][..]);
            rest.is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
        };
        self.files().filter(|file| !is_right(file)).collect()
    }

    fn assert_intact(&self, nodes: &[usize]) {
        for node in nodes {
            let wrong = self.wrong_at(*node);
            assert!(wrong.is_empty(), "node {node} has wrong replicas of the files {wrong:?}");
        }
    }

    fn scrub(&self, arguments: &[&str]) -> (Ended, Value) {
        let ended = self.cluster.ctl(&["--json", "scrub", "--wait"]).args(arguments);
        let ended = ended.within(3 * MINUTE).run();
        let report = ended.out.parse().unwrap_or_else(|_| panic!("{ended}"));
        (ended, report)
    }

    /// Scrubs, and checks all promises. Returns the report of the scrub.
    fn assert_healed(&mut self) -> Value {
        self.assert_intact(&GOOD);
        let (ended, report) = self.scrub(&[]);
        assert!(ended.status.success(), "{ended}");
        self.assert_intact(&[0, 1, 2]);
        let mut repaired = report["repaired"].as_array().into_iter().flatten();
        assert!(repaired.all(|at| at["node"] == self.cluster.id(BAD)), "{report}");
        // So the checksums and the headers are right too.
        let (ended, again) = self.scrub(&[]);
        let mut nodes = again["nodes"].as_array().unwrap().iter();
        assert!(ended.status.success() && nodes.all(|node| node["repaired_bytes"] == 0), "{ended}");
        self.assert_reads();
        self.cluster.ctl(&["check"]).ok();
        wait::until_true(MINUTE, "doctor names the node", || self.is_named());
        self.cluster.assert_all_run();
        report
    }

    /// Copies a folder, and returns the copy.
    fn copy(&self, folder: &Path) -> PathBuf {
        let copy = self.cluster.scratch().join("copy");
        Program::new("cp").arg("-a").args([folder, &copy]).ok();
        copy
    }

    /// Leaves all nodes stopped, the bad one with its store from before a restart and an overwrite of all files.
    fn stop_with_an_older_store(&mut self) -> Vec<Value> {
        let chunks = self.cluster.data(BAD).join("chunks");
        let epochs = self.stop_all();
        let copy = self.copy(&chunks);
        self.start(&epochs);
        self.files().for_each(|file| self.overwrite(file));
        let epochs = self.stop_all();
        put_back(&copy, &chunks);
        epochs
    }
}

fn put_back(copy: &Path, folder: &Path) {
    fs::remove_dir_all(folder).unwrap();
    fs::rename(copy, folder).unwrap();
}

/// Writes the files of a replica in place, so that a running node sees them.
fn restore(saved: &Saved) {
    for (path, bytes) in saved {
        File::options().write(true).open(path).unwrap().write_all_at(bytes, 0).unwrap();
    }
}

/// Waits until all members know that the last writes are complete. A node that lacks the file of an unfinished write gets it
/// without being named.
fn let_writes_complete() {
    // Sleep: a timer tells them, and no metric shows when it has.
    std::thread::sleep(std::time::Duration::from_secs(3));
}

#[test]
fn bits_flip_while_all_nodes_are_stopped() {
    let mut scene = Scene::new(400);
    let epochs = scene.stop_all();
    for file in scene.files() {
        [5_000, FILE_BYTES - 10].into_iter().for_each(|offset| scene.flip(file, offset));
    }
    scene.start(&epochs);
    scene.assert_reads();
    scene.assert_healed();
}

#[test]
fn the_headers_of_the_checksums_are_zeroed_or_gone() {
    let mut scene = Scene::new(150);
    scene.stop(BAD);
    for (turn, file) in scene.mastered.iter().chain(&scene.followed).enumerate() {
        let sums = scene.replica(BAD, *file).with_extension("sum");
        match turn % 3 {
            0 => scene.damage(*file, "sum", 0, &[0; 512]),
            1 => fs::write(sums, b"").unwrap(),
            _ => fs::remove_file(sums).unwrap(),
        }
    }
    scene.start(&[]);
    scene.assert_reads();
    scene.assert_healed();
}

#[test]
fn the_store_is_an_older_copy_when_all_nodes_restart() {
    let mut scene = Scene::new(30);
    let epochs = scene.stop_with_an_older_store();
    scene.start(&epochs);
    scene.assert_reads();
    scene.assert_healed();
}

#[test]
fn the_objects_are_gone_when_all_nodes_restart() {
    let mut scene = Scene::new(60);
    let_writes_complete();
    let epochs = scene.stop_all();
    let objects = scene.cluster.data(BAD).join("chunks/objects");
    fs::remove_dir_all(&objects).and_then(|()| fs::create_dir(&objects)).unwrap();
    scene.start(&epochs);
    scene.assert_reads();
    scene.assert_healed();
}

#[test]
fn the_node_returns_from_a_snapshot_of_its_machine() {
    let mut scene = Scene::new(150);
    let data = scene.cluster.data(BAD);
    scene.cluster.pause_node(BAD);
    let copy = scene.copy(&data);
    scene.cluster.resume_node(BAD);
    let snapshot = read_history(&copy.join("chunks"));
    let (process, _) = *snapshot.processes.last().unwrap();
    scene.start(&[]);
    // A store that goes back by less than the others have witnessed passes for the present one.
    wait::until_true(MINUTE, "both other nodes have witnessed a later generation", || {
        scene.files().for_each(|file| scene.overwrite(file));
        let witnesses = GOOD.map(|node| read_history(&scene.cluster.data(node).join("chunks")));
        witnesses.iter().all(|witness| !snapshot.is_current(process, [witness]))
    });
    let epochs = scene.of_groups("epoch");
    scene.cluster.kill_node(BAD);
    put_back(&copy, &data);
    scene.start(&epochs);
    scene.assert_reads();
    scene.assert_healed();
}

#[test]
fn the_replicas_are_gone_and_the_files_get_an_append() {
    let mut scene = Scene::new(150);
    let_writes_complete();
    scene.stop(BAD);
    for file in scene.files() {
        scene.save(file).into_iter().for_each(|(path, _)| fs::remove_file(path).unwrap());
    }
    scene.start(&[]);
    // In each role, a read, an append or the scrub is the first to miss a replica.
    let fresh = scene.cluster.add_mount_with("cache=none");
    for (turn, file) in
        [scene.mastered.clone(), scene.followed.clone()].concat().into_iter().enumerate()
    {
        if turn % 3 == 0 {
            let read = fs::read(scene.cluster.mount(fresh).join(format!("file-{file}"))).unwrap();
            assert!(read == scene.contents[file], "wrong bytes in file {file}");
        }
        if turn % 3 < 2 {
            scene.append(file);
        }
    }
    scene.assert_healed();
}

#[test]
fn damaged_replicas_are_copied_within_the_mount() {
    let mut scene = Scene::new(60);
    for (turn, file) in scene.mastered.iter().chain(&scene.followed).enumerate() {
        match turn % 2 {
            0 => scene.damage(*file, "sum", 4096, &[0; 64]),
            _ => scene.flip(*file, 5_000),
        }
    }
    let fresh = scene.cluster.add_mount();
    for file in scene.files() {
        let (top, copy) = (scene.cluster.mount(fresh), scene.files().len());
        let from = File::open(top.join(format!("file-{file}"))).unwrap();
        let to = File::create_new(top.join(format!("file-{copy}"))).unwrap();
        let copy_some = || rustix::fs::copy_file_range(&from, None, &to, None, FILE_BYTES);
        while copy_some().unwrap_or_else(|error| panic!("file {file}: {error}")) > 0 {}
        to.sync_all().unwrap();
        scene.inodes.push(to.metadata().unwrap().ino());
        scene.contents.push(scene.contents[file].clone());
    }
    scene.assert_reads();
    scene.assert_healed();
}

#[test]
fn the_replicas_of_two_files_are_swapped() {
    let mut scene = Scene::new(60);
    scene.stop(BAD);
    let (mastered, followed) = (scene.mastered.clone(), scene.followed.clone());
    let pairs =
        [[mastered[0], mastered[1]], [followed[0], followed[1]], [mastered[2], followed[2]]];
    for pair in pairs {
        let [one, other] = pair.map(|file| scene.save(file));
        for ((path, bytes), (other_path, other_bytes)) in one.into_iter().zip(other) {
            fs::write(path, other_bytes).and_then(|()| fs::write(other_path, bytes)).unwrap();
        }
    }
    scene.start(&[]);
    pairs.iter().for_each(|[written, _]| scene.append(*written));
    scene.assert_reads();
    scene.assert_healed();
}

/// Nothing shows that before a read, so only the scrub can find it.
#[test]
fn single_replicas_go_back_and_are_outvoted() {
    let mut scene = Scene::new(12);
    for file in [scene.mastered[0], scene.followed[0]] {
        let older = scene.save(file);
        scene.overwrite(file);
        restore(&older);
    }
    assert_eq!(scene.wrong_at(BAD).len(), 2);
    let report = scene.assert_healed();
    assert_eq!(report["repaired"][0]["objects"], 2, "{report}");
}

#[test]
fn the_scrub_of_a_directory_covers_its_trash() {
    let scene = Scene::new(12);
    let file = scene.followed[0];
    scene.cluster.ctl(&["trash", "set", "/", "--keep", "1d"]).ok();
    fs::remove_file(scene.path(file)).unwrap();
    scene.flip(file, 5_000);
    wait::until_true(MINUTE, "a whole scrub", || scene.scrub(&[":/"]).0.status.success());
    scene.assert_intact(&[BAD]);
}

#[test]
fn two_replicas_that_differ_stay_until_the_operator_chooses() {
    let [good, away] = GOOD;
    let mut scene = Scene::new(12);
    let mut files = [scene.mastered[0], scene.followed[0]];
    files.sort();
    let older = files.map(|file| scene.save(file));
    files.iter().for_each(|file| scene.overwrite(*file));
    scene.stop(away);
    // The takeovers compare unfinished writes. A scrub waits for them.
    assert_eq!(scene.scrub(&[]).1["disputed"], Value::Array(Vec::new()));
    older.iter().for_each(restore);

    let (ended, report) = scene.scrub(&[]);
    assert_eq!(ended.status.code(), Some(1), "{ended}");
    let disputed = report["disputed"].as_array().unwrap().iter();
    let paths = Vec::from_iter(disputed.map(|file| file["path"].as_str().unwrap()));
    assert_eq!(paths, files.map(|file| format!("/file-{file}")), "{ended}");
    let fresh = scene.cluster.add_mount_with("cache=none");
    for path in &paths {
        let read = fs::read(scene.cluster.mount(fresh).join(&path[1..]));
        assert_eq!(errno(read.map(drop)), libc::EIO);
    }
    let told = scene.cluster.ctl(&["scrub"]).arg(scene.path(files[0])).fails();
    assert!(told.out.contains(paths[0]) && told.out.contains("--prefer"), "{told}");
    let prefer = |node: &str, path: &str| {
        scene.cluster.ctl(&["scrub", "--fs-path", path, "--prefer", node]).fails().err
    };
    assert!(prefer(scene.cluster.id(away), paths[0]).contains("no replica that is in sync"));
    assert!(prefer("nobody", paths[0]).contains("there is no node"));
    assert!(prefer(scene.cluster.id(good), "/absent").contains("/absent"));
    scene.assert_intact(&GOOD);
    assert!(older.iter().flatten().all(|(path, bytes)| fs::read(path).unwrap() == *bytes));

    let admin = scene.cluster.top().join("admin");
    let programs = format!(
        "{}:{}",
        text(&ministry_tests::cluster::binaries()),
        std::env::var("PATH").unwrap()
    );
    for (file, [(_, old), _]) in files.into_iter().zip(&older) {
        let run = |part: &str, node: usize| {
            Program::script(runbook_script(part))
                .env("PATH", &programs)
                .env("MINISTRY_ADMIN", &admin)
                .env("FILE", scene.path(file))
                .env("INODE", scene.inodes[file].to_string())
                .env("NODE", scene.cluster.id(node))
                .env("DATA", scene.cluster.data(node))
                .env("COPY", scene.cluster.scratch().join("looked-at"))
                .ok()
        };
        for (node, expected) in [(BAD, old), (good, &scene.contents[file])] {
            run("chunks/objects", node);
            assert!(fs::read(scene.cluster.scratch().join("looked-at")).unwrap() == *expected);
        }
        let chosen = run("--prefer", good);
        assert!(
            chosen.contains(&format!("node {}: replaced", &scene.cluster.id(BAD)[..8])),
            "{chosen}"
        );
        // The replaced blocks undo a wrong choice.
        let spoiled = fs::read_dir(scene.cluster.data(BAD).join("chunks/spoiled")).unwrap();
        let first = format!("{}.0.", scene.inodes[file]);
        let kept =
            spoiled.flatten().find(|kept| kept.file_name().to_string_lossy().starts_with(&first));
        assert!(
            fs::read(kept.expect("the replaced blocks").path()).unwrap().starts_with(&old[..4096])
        );
    }
    scene.assert_intact(&[0, 1, 2]);
    scene.start(&[]);
    scene.assert_healed();
}

#[test]
fn a_rescue_passes_an_older_store_over() {
    let mut scene = Scene::new(30);
    let reverted = scene.mastered[0];
    let older = scene.save(reverted);
    scene.stop_with_an_older_store();
    let cluster = &scene.cluster;
    let folders = || {
        let listing = "find nodes -type f -printf '%p %s %T@\\n' | sort";
        Program::script(listing).dir(cluster.top()).ok()
    };
    let rescue = |nodes: &[usize], name: &str| {
        let (target, before) = (cluster.scratch().join(name), folders());
        let from = nodes.iter().map(|node| cluster.data(*node));
        let ended =
            cluster.ministryd(&["rescue", "--to", text(&target), "--from"]).args(from).run();
        assert_eq!(folders(), before, "the rescue has written its sources");
        (ended, target)
    };
    let (ended, target) = rescue(&[BAD, 0, 2], "all");
    scene.assert_tree(&target);
    assert!(ended.status.success() && ended.out.contains("is an older copy"), "{ended}");
    for file in scene.files() {
        let line = format!("/file-{file}: the replica of node {} differs", &cluster.id(BAD)[..8]);
        assert!(ended.out.contains(&line), "{ended}");
    }
    scene.assert_tree(&rescue(&[BAD, 0], "two").1);
    let (alone, _) = rescue(&[BAD], "alone");
    assert!(
        alone.status.code() == Some(1) && alone.out.contains("chunks may be outdated"),
        "{alone}"
    );

    // Now the two current stores differ.
    for (path, bytes) in older {
        let below = path.strip_prefix(cluster.data(BAD)).unwrap();
        fs::write(cluster.data(0).join(below), bytes).unwrap();
    }
    let (undecided, _) = rescue(&[BAD, 0, 2], "undecided");
    assert_eq!(undecided.status.code(), Some(1), "{undecided}");
    let lines =
        Vec::from_iter(undecided.out.lines().filter(|line| line.contains("without a majority")));
    assert!(
        matches!(lines[..], [line] if line.starts_with(&format!("/file-{reverted}:"))),
        "{undecided}"
    );
}
