//! With `kernel_cache=full`, the kernel keeps names for long, and no event lets it give an old answer.

use std::fs::{self, File};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use ministry_tests::cluster::binaries;
use ministry_tests::mount::HOLD_POINTS;
use ministry_tests::network::Host;
use ministry_tests::{Cluster, Plan, Program, needs, wait};

use super::{Caching, REQUESTS, cluster};
use crate::MINUTE;

const REST: Duration = Duration::from_secs(2);

/// Makes empty files through the first mount, and returns their paths within it.
fn tree(cluster: &Cluster, directories: usize, files: usize) -> Vec<PathBuf> {
    let directories = (0..directories).map(|number| PathBuf::from(format!("tree/{number}")));
    let paths = directories.flat_map(|directory| {
        fs::create_dir_all(cluster.mount(0).join(&directory)).unwrap();
        (0..files).map(move |number| directory.join(number.to_string()))
    });
    paths.inspect(|path| drop(File::create(cluster.mount(0).join(path)).unwrap())).collect()
}

/// Runs checks of `gates.py`, and one event for each of their requests.
fn check(network: bool, checks: &[&str], events: &[fn(&mut Cluster)]) {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 1, network, ..Plan::default() });
    let mount = Caching::add(&mut cluster, &format!("full,{HOLD_POINTS}"), 0);
    let python = Program::python("integration/kernel_cache/gates.py")
        .args([&mount.path, cluster.mount(0)])
        .args(checks)
        .dir(&cluster.scratch())
        .env("METRICS", &mount.metrics)
        .env("CTL", binaries().join("ministryctl"))
        .within(4 * MINUTE);
    let python = if network { cluster.network().on(Host::Mount(1), python) } else { python };
    let wanted = cluster.scratch().join("wanted");
    thread::scope(|scope| {
        let checks = scope.spawn(|| python.ok());
        for event in events {
            wait::until_true(2 * MINUTE, "an event is wanted", || {
                wanted.exists() || checks.is_finished()
            });
            event(&mut cluster);
            fs::remove_file(&wanted).unwrap();
        }
    });
}

#[test]
fn a_repeated_stat_in_a_large_tree_takes_few_requests_after_a_rest() {
    let mut cluster = cluster();
    let paths = tree(&cluster, 60, 20);
    let mount = Caching::add(&mut cluster, "full", 0);
    let pass = || {
        let before = mount.count(REQUESTS);
        for path in &paths {
            assert!(mount.path.join(path).is_file());
            assert!(!mount.path.join(path).with_extension("absent").exists());
        }
        mount.count(REQUESTS) - before
    };
    // The first pass meets directories before their leases.
    for _ in 0..2 {
        pass();
        // Sleep: the short timeouts must run out, and nothing reports that.
        thread::sleep(REST);
    }
    let requests = pass();
    assert!(100 * requests <= 15 * paths.len() as u64, "{requests} for {} files", paths.len());
}

#[test]
fn a_first_listing_gives_the_kernel_the_attributes_of_most_files() {
    let mut cluster = cluster();
    let paths = tree(&cluster, 40, 100);
    let mount = Caching::add(&mut cluster, "full", 0);
    let found = Program::script("find tree -type f -size 0 | wc -l").dir(&mount.path).ok();
    assert_eq!(found.trim(), paths.len().to_string());
    let requests = mount.count(REQUESTS);
    assert!(3 * requests <= paths.len() as u64, "{requests} for {} files", paths.len());
}

#[test]
fn changes_by_either_mount_show_behind_gates() {
    let checks = ["running", "resting", "changed_here", "moved_here_and_there"];
    check(false, &[&checks[..], &["replaced_without_the_kernel", "listed_before"]].concat(), &[]);
}

#[test]
fn the_kernel_knows_a_new_owner_at_once() {
    needs::root();
    check(false, &["given_away"], &[]);
}

#[test]
fn a_descriptor_that_passes_no_gate_shows_a_change_at_once() {
    check(false, &["without_a_path"], &[]);
}

#[test]
fn a_stopped_mount_gives_no_old_answer() {
    check(false, &["stopped", "asked_while_stopped", "own_directory"], &[]);
}

#[test]
fn a_call_that_asks_a_shut_gate_under_its_lock_succeeds() {
    needs::root();
    check(false, &["asked_under_the_lock", "bound_under_the_lock", "locked_by_path"], &[]);
}

#[test]
fn a_call_behind_slow_lookups_waits_and_is_not_refused() {
    check(false, &["behind_slow_lookups"], &[]);
}

#[test]
fn a_name_that_is_replaced_during_its_rename_does_not_carry_the_old_file_along() {
    check(false, &["replaced_during_a_rename"], &[]);
}

#[test]
fn a_rename_is_refused_only_once() {
    needs::root();
    check(false, &["looked_up_between_attempts", "renamed_beside_lookups"], &[]);
}

#[test]
fn only_a_repeated_call_passes_a_stalled_gate() {
    check(false, &["after_a_repeated_call"], &[]);
}

#[test]
fn a_call_that_the_kernel_would_not_repeat_is_not_refused() {
    check(false, &["not_repeated"], &[]);
}

#[test]
fn a_copy_up_of_an_overlay_does_not_hang_at_a_shut_gate() {
    needs::root();
    check(false, &["copied_up"], &[]);
}

#[test]
fn an_upgraded_or_crashed_mount_gives_no_old_answer() {
    needs::root();
    check(false, &["upgraded", "crashed", "crashed_with_acl"], &[]);
}

#[test]
fn a_mount_gives_no_old_answer_after_a_failover() {
    check(false, &["failed_over"], &[|cluster| cluster.kill_node(cluster.minister(1))]);
}

#[test]
fn a_mount_that_was_cut_off_gives_no_old_answer() {
    needs::root();
    let events: [fn(&mut Cluster); 2] =
        [|cluster| cluster.network().isolate(Host::Mount(1)), |cluster| cluster.network().heal()];
    check(true, &["cut_off"], &events);
}

#[test]
fn a_mount_that_shows_other_owners_has_no_gates_and_says_so() {
    let mut cluster = cluster();
    let number = cluster.add_mount_with("kernel_cache=full,uid=4321");
    let log = fs::read_to_string(cluster.mount_process(number).process().log()).unwrap();
    assert!(log.contains("works as kernel_cache=data"), "{log}");
}
