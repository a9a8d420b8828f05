//! Locks of real processes, while the mounts delay requests of the kernel.

use std::time::Duration;

use ministry_tests::sizes::{share, size};
use ministry_tests::{Cluster, Program, mount};

use crate::Seed;

/// The scripts fail by themselves if a call hangs.
const DEADLINE: Duration = Duration::from_secs(3 * 3600);

fn start(seed: &Seed, mounts: u64, (one_in, millis): (u32, u32)) -> Cluster {
    let mut cluster = Cluster::light(0);
    for number in 0..mounts {
        let delays = mount::delays(seed.number + number, one_in, millis);
        cluster.add_mount_with(&format!("threads=8,{delays}"));
    }
    cluster
}

fn python(script: &str, seed: &Seed, count: u64) -> Program {
    let numbers = [seed.number, count].map(|number| number.to_string());
    Program::new("python3").args(["-c", script]).args(numbers).within(DEADLINE)
}

fn take_turns(test: &'static str, mounts: u64) {
    let seed = Seed::of(test);
    let mut cluster = start(&seed, mounts, (20, 10));
    let turns = size("MINISTRY_TURNS", 400, 100_000);
    // At once, because each kind mostly waits for commits.
    std::thread::scope(|scope| {
        for kind in share(["flock", "posix", "ofd"]) {
            let files = (0..mounts as usize).map(|mount| cluster.mount(mount).join(kind));
            let program = python(include_str!("turns.py"), &seed, turns).arg(kind).args(files);
            scope.spawn(move || print!("{}", program.ok()));
        }
    });
    cluster.assert_all_run();
}

#[test]
fn no_lock_has_two_holders_on_one_mount() {
    take_turns("no_lock_has_two_holders_on_one_mount", 1);
}

#[test]
fn no_lock_has_two_holders_on_two_mounts() {
    take_turns("no_lock_has_two_holders_on_two_mounts", 2);
}

#[test]
fn descriptors_and_locks_behave_as_on_the_local_file_system() {
    let seed = Seed::of("descriptors_and_locks_behave_as_on_the_local_file_system");
    let mut cluster = start(&seed, 2, (10, 60));
    let sequences = size("MINISTRY_LOCK_SEQUENCES", 8, 600);
    let compare = python(include_str!("descriptors.py"), &seed, sequences);
    print!("{}", compare.arg(cluster.scratch()).args([cluster.mount(0), cluster.mount(1)]).ok());
    cluster.assert_all_run();
}
