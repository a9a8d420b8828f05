//! Quotas and recursive totals, on real mounts.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use ministry_tests::cluster::binaries;
use ministry_tests::{Cluster, Plan, Program, upheaval, wait};
use rustix::fs::{FallocateFlags, copy_file_range, fallocate, getxattr, statvfs};

const BYTES: u64 = 4 << 20;
const FILES: u64 = 300;
/// Enough for a cached sum.
const OLD_FILES: u64 = 270;
static BLOCK: [u8; 64 << 10] = [7; 64 << 10];

#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T, impl Into<io::Error>>) {
    assert_eq!(result.map_err(Into::into).unwrap_err().raw_os_error(), Some(libc::EDQUOT));
}

fn total(directory: &Path, name: &str) -> u64 {
    let mut value = [0; 32];
    let length = getxattr(directory, format!("ministry.{name}"), &mut value).unwrap();
    str::from_utf8(&value[..length]).unwrap().parse().unwrap()
}

/// Writes a file up to the limit, which must leave exactly so much room.
fn fill(path: &Path, room: u64) -> File {
    let mut file = File::create(path).unwrap();
    (0..room / BLOCK.len() as u64).for_each(|_| file.write_all(&BLOCK).unwrap());
    refused(file.write_all(b"x"));
    file.sync_all().unwrap();
    file
}

fn bad_input_changes_nothing(cluster: &Cluster) {
    for (arguments, text) in [
        (&["quota", "set", "/team"][..], "--bytes"),
        (&["quota", "set", "/team", "--bytes", "0"], "'none'"),
        (&["quota", "set", "/team/stays", "--files", "5"], "only a directory"),
        (&["quota", "set", "/team", "--files", "100.000"], "whole number"),
        (&["quota", "remove", "/team"], "has no quota"),
        (&["du", "/absent"], "/absent"),
    ] {
        let ended = cluster.ctl(arguments).fails();
        assert!(ended.err.contains(text), "{arguments:?}: {}", ended.err);
    }
    assert_eq!(cluster.json(&["quota", "list"])["quotas"], serde_json::json!([]));
}

/// `file` has filled the quota of bytes, and that of files is full too.
fn only_growth_is_refused(team: &Path, file: &File) {
    refused(File::create(team.join("more")));
    refused(fs::create_dir(team.join("more")));
    refused(tempfile::tempfile_in(team));
    refused(file.set_len(BYTES));
    refused(fallocate(file, FallocateFlags::empty(), 0, BYTES));
    let other = File::options().read(true).append(true).open(team.join("stays")).unwrap();
    refused((&other).write_all(b"x"));
    refused(copy_file_range(&other, Some(&mut 0), file, None, 1 << 20));
    file.write_all_at(&BLOCK, 1).unwrap();
    fs::rename(team.join("moves/0"), team.join("moves/renamed")).unwrap();
    fs::write(team.join("../outside"), BLOCK).unwrap();
    let shown = statvfs(team).unwrap();
    assert_eq!((shown.f_blocks * shown.f_frsize, shown.f_bavail), (BYTES, 0));
    assert_eq!((shown.f_files, shown.f_ffree), (FILES, 0));
}

#[test]
fn a_small_quota_and_the_totals_are_exact_through_failovers_and_migrations() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    cluster.add_mount();
    let [here, there] = [0, 1].map(|mount| cluster.mount(mount).join("team"));
    let create = |name: u64| drop(File::create(here.join(format!("moves/{name}"))).unwrap());
    fs::create_dir_all(here.join("moves")).unwrap();
    (0..OLD_FILES).for_each(create);
    fs::write(here.join("stays"), vec![1; BYTES as usize / 2]).unwrap();
    bad_input_changes_nothing(&cluster);
    assert_eq!(total(&here, "rfiles"), OLD_FILES + 1);

    cluster.ctl(&["quota", "set", "/team", "--bytes", "4M"]).ok();
    let set = cluster.json(&["quota", "set", "/team", "--files", "300"]);
    assert_eq!([&set["used_bytes"], &set["used_files"]], [BYTES / 2, OLD_FILES + 2]);
    let large = here.join("moves/large");
    let file = fill(&large, BYTES / 2);
    (OLD_FILES..FILES - 3).for_each(create);
    only_growth_is_refused(&here, &file);
    drop(file);
    fs::remove_file(there.join("moves/large")).unwrap();
    fill(&large, BYTES / 2);

    upheaval::pass_with(&mut cluster, "/team/moves", |cluster, stage| {
        refused(File::create(there.join("more")));
        assert_eq!(total(&there, "rbytes"), BYTES, "{stage:?}");
        File::create(&large).unwrap();
        assert_eq!(total(&here, "rbytes"), BYTES / 2, "{stage:?}");
        fill(&large, BYTES / 2);
        let du = cluster.json(&["du", "--depth", "1", "/team"]);
        assert_eq!([&du["bytes"], &du["files"], &du["directories"]], [BYTES, FILES - 1, 1]);
        assert_eq!(du["children"][0]["bytes"], BYTES / 2, "{stage:?}");
    });

    // The quota of the root has the older files too, and applies within the nested one.
    let all = BYTES + BLOCK.len() as u64;
    let root = cluster.json(&["quota", "set", "/", "--bytes", &(all + BYTES).to_string()]);
    assert_eq!([&root["used_bytes"], &root["used_files"]], [all, FILES + 2]);
    cluster.ctl(&["quota", "remove", "/team"]).ok();
    let has_room = || statvfs(&there).unwrap().f_bavail > 0;
    wait::until_true(crate::MINUTE / 3, "the mount knows the quotas", has_room);
    fill(&there.join("more"), BYTES);
}

#[test]
fn a_full_volume_recovers_through_cleaning_up_and_keeps_its_standby() {
    let cluster = Cluster::with(Plan { nodes: 3, mounts: 2, ..Plan::default() });
    let text = r#"
        soon() { until "$@"; do sleep 0.05; done; }
        has_size() { [ $(df -B1M --output=size $1 | tail -1) = $2 ]; }
        mkdir -p $A/locks; setfattr -n ministry.ephemeral -v 1 $A/locks
        exec 3> $A/older; rm $A/older
        ministryctl quota set /team --bytes 2M; soon has_size $A 2
        fails_with quota sh -c 'head -c 3M /dev/zero >&3'
        exec 3>&-; exec 3> $A/temporary; rm $A/temporary
        head -c 2M /dev/zero >&3
        fails_with quota truncate -s 1M $A/file
        exec 3>&-; truncate -s 2M $A/file; truncate -s 0 $A/file

        exec 3> $A/log; head -c 1M /dev/zero >&3
        truncate -s 0 $B/log; sync $B/log; truncate -s 1500K $A/file
        fails_with quota sh -c 'head -c 1 /dev/zero >&3'
        exec 3>&-

        ministryctl hold $A/locks/leader -- sh -c 'until [ -e resign ]; do sleep 0.05; done' & leader=$!
        soon test -e $B/locks/leader
        ministryctl trash set /team --keep 1h
        ministryctl quota set /team --bytes 1M
        ln -s file $A/link; rm $A/link; sync $A; ministryctl trash restore /team/link; test -L $A/link
        fails_with 'held already' ministryctl hold --no-wait $A/locks/leader -- true
        "$EXAMPLES/leader-election.sh" $B/locks touch has-led 2> said & standby=$!
        touch resign; wait $leader; soon grep -q quota said
        fails_with quota ministryctl hold --no-wait $A/locks/leader -- true
        rm $A/file; wait $standby; test -e has-led
    "#;
    Program::script(text)
        .isolated()
        .dir(&cluster.scratch())
        .env("PATH", format!("{}:{}", binaries().display(), std::env::var("PATH").unwrap()))
        .env("EXAMPLES", ministry_tests::root().join("docs/examples"))
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .env("A", cluster.mount(0).join("team"))
        .env("B", cluster.mount(1).join("team"))
        .within(Duration::from_secs(300))
        .ok();
}
