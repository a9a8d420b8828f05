//! Programs work on while ministers and masters are killed.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ministry_tests::cluster::tool;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Program};

use crate::postgres_server::Server;
use crate::{MINUTE, builds, postgres};

/// Each script verifies its own results, and can be repeated.
const SCRIPTS: [&str; 4] = [
    r#"rm -rf clone; git clone -q --no-local "$ORIGIN" clone; git -C clone fsck --full"#,
    "echo 'int main(void) { return 0; }' > hello.c; make -s -B hello; ./hello",
    r#""$FSX" -N 300 fsx"#,
    "fio --name=fio --size=2m --rw=randwrite --bsrange=4k-64k --verify=crc32c --verify_fatal=1",
];

#[test]
fn git_make_fsx_fio_and_pgbench_see_no_error_in_failovers() {
    let mut cluster = Cluster::start();
    let origin = cluster.scratch().join("origin");
    std::fs::create_dir(&origin).unwrap();
    builds::history(&origin, 50);
    let server = Server::for_pgbench(&cluster.mount(0).join("postgres"), &cluster.scratch());
    let scripts = SCRIPTS.map(|script| {
        let program = Program::script(script).dir(cluster.mount(0)).within(5 * MINUTE);
        program.env("ORIGIN", &origin).env("FSX", tool("fsx"))
    });
    let has_ended = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        // Ends the programs, also after a panic.
        let _ending = DropGuard::new(has_ended, |ended| ended.store(true, Ordering::Relaxed));
        for program in scripts.into_iter().chain([postgres::pgbench(&server, 3)]) {
            scope.spawn(move || {
                while !has_ended.load(Ordering::Relaxed) {
                    program.ok();
                }
            });
        }
        for round in 0..size("MINISTRY_FAILOVERS", 2, 10) as usize {
            // Sleep: this chooses the moment of the fault.
            std::thread::sleep(Duration::from_secs(1));
            // Each node is master of some placement groups.
            let node =
                if round % 2 == 0 { cluster.minister(1) } else { round / 2 % cluster.nodes() };
            cluster.kill_node(node);
            // Sleep: this is the duration of the fault.
            std::thread::sleep(Duration::from_secs(2));
            cluster.start_node(node);
            cluster.wait_until_healthy();
        }
    });
    assert!(postgres::balance(&server) > 0);
    cluster.assert_all_run();
}
