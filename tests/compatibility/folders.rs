//! Data folders of three nodes, which the programs of a release have stopped or were killed in.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use ministry_raft::{Body, Committed, Fatal, RocksLog, StateMachine};
use ministry_roles_node::ministry::NamespaceMachine;
use ministry_storage::RocksKv;
use ministry_tests::process::{Process, Spawner};
use ministry_tests::{Cluster, Plan, Program, sandbox, sizes, wait};
use ministry_types::MinistryId;
use ministry_types::format::FEATURE_LEVEL;
use ministry_types::kv::KvRead;
use ministry_types::limits::{CHUNK_BYTES, PLACEMENT_GROUPS};

use crate::release::Release;
use crate::{
    certificates, growth, local_files, register, retention, script, snapshots, source, suspension,
    volumes,
};

/// Lists what `rescue` restores.
pub const CONTENTS: &str = r"
    find . -mindepth 1 -type f,d,l -printf '%p %y %m %U:%G %l\n' | sort
    find . -type f -print0 | sort -z | xargs -0 cksum";
const ATTRIBUTES: &str = "
    all() { find . -print0 | sort -z | xargs -0 \"$@\"; }
    all stat -c '%n %i %f %u:%g %h %s %b %t:%T %.9X %.9Y %.9Z'
    all getfattr -h -d -m - -e hex";
const LISTINGS: [(&str, &str); 2] = [("attributes.txt", ATTRIBUTES), ("contents.txt", CONTENTS)];
/// Both pools have split each of their groups once.
const SPLIT_GROUPS: usize = 4 * PLACEMENT_GROUPS as usize;
/// Kinds of records that need a rare event or last only a moment. The fixtures of `logs` have them.
const ONLY_IN_LOGS: [&str; 9] = [
    "Commit",
    "Late",
    "Revived",
    "Detached",
    "EntryCopy",
    "Ephemeral",
    "EphemeralIndex",
    "Expiring",
    "Prunable",
];
/// Kinds of records that the fixtures of `tiers` have.
const ONLY_IN_TIERS: [&str; 2] = ["Segment", "Garbage"];
const MINUTE: Duration = Duration::from_secs(60);

/// Gives this thread and its children a loopback interface and a host name of their own. The
/// folders contain fixed addresses, and RocksDB writes the host name into its tables.
pub fn isolate() {
    ministry_tests::needs::root();
    // SAFETY: no memory is involved; threads may have different namespaces.
    let unshared = unsafe { libc::unshare(libc::CLONE_NEWNET | libc::CLONE_NEWUTS) };
    assert_eq!(unshared, 0, "new namespaces: {}", std::io::Error::last_os_error());
    Program::script("ip link set lo up; hostname fixture").ok();
}

/// Starts the first nodes of a fixture, and waits until they serve. They listen at their stored addresses, and not at the
/// ports of the cluster.
pub fn start_stored(cluster: &mut Cluster, nodes: usize) {
    for node in 0..nodes {
        // What is kept for the dead mounts of the fixture then ends soon, at any date.
        cluster.set(node, "recovery.silent_client_grace", "5");
        cluster.spawn_node(node);
    }
    cluster.wait_until_serving();
}

pub fn run(folder: &Path, script: &str) -> String {
    Program::script(script).dir(folder).ok()
}

pub fn assert_listing(cluster: &Cluster, folder: &Path, (file, script): (&str, &str)) {
    fs::write(cluster.top().join("found"), run(folder, script)).unwrap();
    Program::new("diff").args([file, "found"]).dir(cluster.top()).ok();
}

fn assert_rescued(cluster: &Cluster, name: &str) {
    let target = cluster.scratch().join(name);
    let rescue = cluster.ministryd(&["rescue", "--to"]).arg(&target).arg("--from");
    // Node 2 is the one that is behind.
    rescue.args([cluster.data(2), cluster.data(0)]).ok();
    assert_listing(cluster, &target, LISTINGS[1]);
}

/// Panics if a scrub or a check finds anything, or if a node has been healed or has ended.
pub fn assert_intact(cluster: &mut Cluster) {
    let scrub = cluster.json(&["scrub", "--wait"]);
    let nodes = scrub["nodes"].as_array().unwrap();
    let sum = |field| nodes.iter().map(|node| node[field].as_u64().unwrap()).sum::<u64>();
    assert!(sum("files") > 0 && sum("repaired_bytes") == 0 && sum("failed") == 0, "{scrub}");
    // A node that cannot read its stores, or computes another state, would be healed by the others.
    let events = cluster.json(&["events"]);
    assert!(events["events"].as_array().unwrap().iter().all(|one| one["order"] != "diverged"));
    assert!((0..cluster.nodes()).all(|node| !cluster.data(node).join("damaged").exists()));
    cluster.ctl(&["check"]).ok();
    cluster.assert_all_run();
}

/// Gives exactly the inodes of a stored tree to a new ministry.
///
/// Until the grace of the fixture's dead mount is over, a split leaves what that mount may have changed, and takes along the
/// removed files that it may have open. Only a split shows whether that time is over, so an early one is merged again.
fn split_whole(cluster: &Cluster, path: &str) {
    let list = format!(r"find .{path} -printf '%i\n' | sort -u");
    let inodes = run(cluster.mount(0), &list).lines().count() as u64;
    wait::until_true(MINUTE, "nothing is kept for the dead mount", || {
        let end = cluster.json(&["ministry", "split", "--fs-path", path, "--wait"]);
        println!("{end}");
        if end["state"] == "done" && end["moved_inodes"] == inodes {
            return true;
        }
        let in_use = end["stayed"]["in_use"].as_u64().unwrap_or(0);
        assert!(end["moved_inodes"].as_u64().unwrap() + in_use >= inodes, "{end}");
        let target = end["target"].as_u64().unwrap();
        if cluster.ministries().contains(&target) {
            cluster.migrate(&["merge", &target.to_string()]);
        }
        false
    });
}

fn check(release: &Release, name: &str, always_renew: bool) {
    isolate();
    let mut cluster = Cluster::bare();
    release.unpack_into(name, cluster.top());
    assert_rescued(&cluster, "before");
    if release.has_snapshots() {
        snapshots::check_rescue(&cluster, name);
        suspension::assert_kept(&cluster);
    }

    if always_renew || !certificates::are_fresh(cluster.top()) {
        certificates::renew(cluster.top());
    }
    start_stored(&mut cluster, 3);
    cluster.add_mount_with("noatime");
    let mount = cluster.mount(0).to_owned();
    LISTINGS.into_iter().for_each(|listing| assert_listing(&cluster, &mount, listing));
    cluster.wait_until_healthy();

    // The stored trees go to new ministries and back, in both pools.
    for path in ["/stopped-all", "/part/stopped-two"] {
        split_whole(&cluster, path);
    }
    LISTINGS.into_iter().for_each(|listing| assert_listing(&cluster, &mount, listing));
    for path in ["/stopped-all", "/part/stopped-two"] {
        cluster.migrate(&["merge", "--fs-path", path]);
    }
    assert_eq!(cluster.ministries(), [1, 2]);
    assert_listing(&cluster, &mount, LISTINGS[0]);

    if release.has_volumes() {
        assert_eq!(growth::groups(&cluster).len(), SPLIT_GROUPS);
        volumes::check(&mut cluster, name);
    }
    if release.has_snapshots() {
        snapshots::check(&cluster, name);
        suspension::check(&cluster);
        local_files::check(&cluster);
        run(&cluster.scratch().join("before").join(local_files::DIRECTORY), local_files::UNSENT);
    }
    if release.has_tiers() {
        local_files::check_settings(&cluster);
        retention::check(&cluster);
        register::check(&cluster);
    }

    // The two ministries of the fixture have different pools. Each gets a neighbour in its pool.
    if release.has_pools() {
        let between_pools = fs::rename(mount.join("sparse"), mount.join("part/sparse"));
        assert_eq!(between_pools.unwrap_err().raw_os_error(), Some(libc::EXDEV));
    }
    cluster.add_ministries(&["stopped-all/empty", "part/stopped-two/empty"]);

    // The rescued tree on the local disk shows what the changes must give.
    let changes = "
        flock locked true
        for folder in stopped-all part/stopped-two; do (
            cd $folder
            seq 3000 | tee -a chunked tree/small-9 tree/staged >new
            truncate -s 7000 shortened
            mv punched reserved
            rm -r tree/deep
            sync chunked tree/small-9 tree/staged new tree .
            mv chunked tree empty
        ) done
        mv part renamed";
    let inodes = run(&mount, "stat -c %i {stopped-all,part/stopped-two}/{chunked,tree} part");
    run(&mount, changes);
    let moved = "stat -c %i {stopped-all,renamed/stopped-two}/empty/{chunked,tree} renamed";
    assert_eq!(run(&mount, moved), inodes, "`mv` has copied");
    let expected = run(&cluster.scratch().join("before"), &format!("{changes}\n{CONTENTS}"));
    fs::write(cluster.top().join("contents.txt"), expected).unwrap();
    assert_listing(&cluster, &mount, LISTINGS[1]);

    assert_intact(&mut cluster);
    cluster.kill_all(true);
    assert_rescued(&cluster, "after");
}

#[test]
fn stopped_nodes_open_with_equal_contents() {
    check(&Release::last(), "stopped", false);
}

/// Always renews the certificates, so that this works when the other test comes to need it.
#[test]
fn killed_nodes_open_with_equal_contents() {
    check(&Release::last(), "killed", true);
}

#[test]
fn stopped_nodes_of_earlier_releases_open_with_equal_contents() {
    Release::earlier().for_each(|release| check(&release, "stopped", false));
}

#[test]
fn killed_nodes_of_earlier_releases_open_with_equal_contents() {
    Release::earlier().for_each(|release| check(&release, "killed", true));
}

#[test]
fn stopped_nodes_of_880a9c3_open_with_equal_contents() {
    check(&Release::legacy(), "stopped", false);
}

#[test]
fn killed_nodes_of_880a9c3_open_with_equal_contents() {
    check(&Release::legacy(), "killed", false);
}

/// Starts node 2, which is behind, with only one of the two nodes that have all changes.
fn check_without(release: &Release, name: &str, absent: usize) {
    isolate();
    let mut cluster = Cluster::bare();
    release.unpack_into(name, cluster.top());
    if !certificates::are_fresh(cluster.top()) {
        certificates::renew(cluster.top());
    }
    fs::remove_dir_all(cluster.data(absent)).unwrap();
    fs::rename(cluster.data(2), cluster.data(absent)).unwrap();
    start_stored(&mut cluster, 2);
    cluster.add_mount_with("noatime");
    let mount = cluster.mount(0).to_owned();
    LISTINGS.into_iter().for_each(|listing| assert_listing(&cluster, &mount, listing));
    if release.has_snapshots() {
        snapshots::assert_all_kept(&cluster, name);
    }

    // Both pools and both ministries take changes.
    let changes = r#"
        for folder in stopped-all part/stopped-two; do
            { cat $folder/chunked; seq 3000; } >"$EXPECTED"
            seq 3000 >>$folder/chunked; mv $folder/chunked $folder/renamed; sync $folder/renamed $folder
            ministryctl cat :/$folder/renamed | cmp - "$EXPECTED"
        done"#;
    script::on_mount(&cluster, changes).env("EXPECTED", cluster.scratch().join("expected")).ok();
    // Only the finalization needs all nodes.
    let upgrade = cluster.json(&["upgrade", "status"]);
    assert_eq!(upgrade["level"], FEATURE_LEVEL - 1, "{upgrade}");
    cluster.assert_all_run();
}

/// The clusters run at once, because each first waits 20 s for its absent node.
#[test]
fn two_of_three_nodes_open_with_equal_contents_if_the_third_never_returns() {
    ministry_tests::needs::root();
    for (name, absent) in [("stopped", 0), ("killed", 1)] {
        std::thread::scope(|scope| {
            for release in Release::all_and_legacy() {
                // The client of 880a9c3 has only the address of node 0.
                let absent = if release.has_pools() { absent } else { 1 };
                let thread = std::thread::Builder::new().name(format!("{name} {release}"));
                thread.spawn_scoped(scope, move || check_without(&release, name, absent)).unwrap();
            }
        });
    }
}

#[test]
fn nodes_that_were_off_for_three_years_start_and_admit_their_operator() {
    isolate();
    let earlier = Release::earlier().take(if sizes::is_long() { usize::MAX } else { 0 });
    for release in earlier.chain([Release::last(), Release::legacy()]) {
        let mut cluster = Cluster::bare();
        release.unpack_into("killed", cluster.top());
        cluster.set_day(1100 - certificates::age(cluster.top()));
        assert!(cluster.ctl(&["status"]).fails().err.contains("has expired"));
        (0..3).for_each(|node| cluster.spawn_node(node));
        // The invitation needs the certificate that node 0 gives itself at its start.
        let identity = cluster.data(0).join("identity");
        wait::until_true(MINUTE, "node 0 has a new certificate", || {
            certificates::is_valid_in(&identity, 1100 - certificates::age(cluster.top()))
        });
        cluster.join_again("operator", &cluster.top().join("admin")).ok();
        cluster.wait_until_serving();
        cluster.assert_all_run();
    }
}

/// What a data folder has of the ministries.
#[derive(Debug, Default)]
struct Survey {
    last_indexes: Vec<u64>,
    unapplied_journals: usize,
    /// The kinds of records in the state, before and while the rest of the log is applied.
    tags: BTreeSet<u8>,
}

fn survey(data: &Path) -> Survey {
    let (copy, mut found) = (sandbox::folder(), Survey::default());
    Program::new("cp").args(["-r", "log", "state"]).arg(copy.path()).dir(data).ok();
    let log = RocksLog::open(&copy.path().join("log"), Fatal::new()).unwrap();
    let kv = Arc::new(RocksKv::open(&copy.path().join("state")).unwrap());
    let mut note_tags = || {
        let mut note = |key: &[u8], _: &[u8]| {
            found.tags.insert(key[8]);
            ControlFlow::Continue(())
        };
        kv.scan(&1_u64.to_be_bytes(), &[0xff], &mut note).unwrap();
    };
    note_tags();
    for ministry in [MinistryId(1), MinistryId(2)] {
        let machine = NamespaceMachine::open(ministry, kv.clone()).unwrap();
        let mut apply = |entries: Vec<Committed>| {
            for entry in entries {
                if let Body::Commands(commands) = &entry.body {
                    found.unapplied_journals +=
                        commands.iter().filter(|one| is_journal(one)).count();
                }
                machine.apply(vec![entry])?;
                note_tags();
            }
            Ok(())
        };
        log.replay(ministry.group(), Some(machine.applied_index()), &mut apply).unwrap();
        found.last_indexes.push(machine.applied_index().0);
    }
    found
}

fn is_journal(bytes: &[u8]) -> bool {
    use ministry_namespace::Command;
    matches!(Command::decode(bytes), Ok(Command::Journal { .. } | Command::JournalReceived { .. }))
}

/// Writes a tree into each ministry, and a piece into each chunk of the sparse file.
fn fill(mount: &Path, name: &str, offset: u64) {
    for folder in [mount.join(name), mount.join("part").join(name)] {
        fs::create_dir(&folder).unwrap();
        run(&folder, include_str!("folders.sh"));
    }
    let sparse = File::options().write(true).open(mount.join("sparse")).unwrap();
    for chunk in 0..3 {
        let piece = format!("{name} {chunk}\n").repeat(500);
        sparse.write_all_at(piece.as_bytes(), chunk * CHUNK_BYTES + offset).unwrap();
    }
    run(mount, "find . -type f,d -exec sync {} +");
}

/// Starts programs that keep removed files open. One holds a lock, and the other waits for it.
fn hold(cluster: &Cluster, spawner: &Spawner) -> [Process; 2] {
    let script = "import fcntl, os, signal, tempfile\n\
        orphan = tempfile.TemporaryFile(dir='.'); orphan.write(b'x' * 300000); os.fsync(orphan)\n\
        locked = open('locked', 'r+'); fcntl.lockf(locked, fcntl.LOCK_EX); signal.pause()";
    let programs = [(); 2].map(|()| {
        let mut command = Command::new("python3");
        command.args(["-c", script]).current_dir(cluster.mount(0));
        spawner.start(command, &cluster.top().join("log/holders.log"))
    });
    wait::until_true(Duration::from_secs(30), "a program waits for the lock", || {
        let leases = cluster.json(&["leases", "--fs-path", "/locked"]);
        leases["locks"].as_array().unwrap().iter().any(|lock| lock["waiting"] == true)
    });
    programs
}

/// Groups split as the cluster grows, and stay so when it shrinks again.
fn split_groups(cluster: &mut Cluster) {
    assert_eq!(growth::grow(cluster, 9).len(), SPLIT_GROUPS);
    for node in 3..cluster.nodes() {
        cluster.ctl(&["--timeout", "100s", "node", "drain", cluster.id(node), "--wait"]).ok();
        cluster.ctl(&["node", "remove", cluster.id(node)]).ok();
        cluster.kill_node(node);
        fs::remove_dir_all(cluster.data(node)).unwrap();
    }
}

#[tokio::test]
#[ignore = "for a new release"]
async fn write_fixture() {
    isolate();
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let (spawner, mut missing) = (Spawner::new(), source::record_tags());
    cluster.add_mount_with("noatime");
    let mount = cluster.mount(0).to_owned();
    run(&mount, "touch sparse locked; mkdir part; setfattr -n user.given -v away part");
    cluster.json(&["ministry", "create", "--subtree", "/part", "--replicas", "3", "--wait"]);
    split_groups(&mut cluster);
    for (name, offset) in [("stopped", 1_000), ("killed", 100_000)] {
        let end = if name == "killed" { Cluster::kill_node } else { Cluster::stop_node };
        if name == "killed" {
            (0..3).for_each(|node| cluster.start_node(node));
            cluster.wait_until_serving();
            cluster.add_mount_with("noatime");
        }
        cluster.wait_until_healthy();
        fill(&mount, &format!("{name}-all"), offset);
        volumes::fill(&cluster, name);
        snapshots::fill(&cluster, name);
        if name == "stopped" {
            local_files::fill(&cluster);
            retention::fill(&cluster);
            register::fill(&cluster);
        }
        local_files::export_settings(&cluster);
        cluster.json(&["scrub", "--wait"]);
        end(&mut cluster, 2);
        fill(&mount, &format!("{name}-two"), offset + 3_000);
        snapshots::fill_late(&cluster, name);
        suspension::fill(&cluster, &spawner, name);
        let _programs = hold(&cluster, &spawner);
        for (file, script) in LISTINGS {
            fs::write(cluster.top().join(file), run(&mount, script)).unwrap();
        }
        (0..2).for_each(|node| end(&mut cluster, node));
        cluster.kill_all(true);

        let [ahead, behind] = [0, 2].map(|node| survey(&cluster.data(node)));
        println!("{name}: logs end at {:?} and {:?}", ahead.last_indexes, behind.last_indexes);
        assert!(ahead.last_indexes.iter().zip(&behind.last_indexes).all(|(a, b)| a > b));
        assert!(name == "stopped" || ahead.unapplied_journals > 0);
        missing.retain(|(tag, _)| !ahead.tags.contains(tag));
        certificates::save_authority(&cluster);
        let [(attributes, _), (contents, _)] = LISTINGS;
        let members = [
            "nodes",
            "clients",
            "admin",
            certificates::AUTHORITY,
            volumes::RECORDS,
            snapshots::RECORDS,
            suspension::RECORD,
            local_files::FOLDER,
            attributes,
            contents,
        ];
        Release::next().pack(name, cluster.top(), &members);
    }
    missing.retain(|(_, name)| !ONLY_IN_LOGS.iter().chain(&ONLY_IN_TIERS).any(|kind| kind == name));
    assert_eq!(missing, [], "records that no folder has");
}
