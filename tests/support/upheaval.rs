//! Takes a directory through a failover, a split, another failover and a merge, while a test uses it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::{Cluster, wait};

/// Time limit of a stage, on a busy machine.
const STAGE_MAX: Duration = Duration::from_secs(120);

/// What has just happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The minister of the directory was killed, and another one serves.
    Failover,
    /// The directory is in a new ministry.
    Split,
    /// The minister of that ministry was killed.
    SecondFailover,
    /// The directory is back. Files that are in use may have stayed.
    Merge,
}

/// Passes all stages. `path` is from the root of the file system.
pub fn pass(cluster: &mut Cluster, path: &str) {
    pass_with(cluster, path, |_, _| ());
}

/// The same while `work` runs in another thread. Its flag is set after the last stage.
pub fn beside<T: Send>(
    cluster: &mut Cluster,
    path: &str,
    work: impl FnOnce(&AtomicBool) -> T + Send,
) -> T {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(&is_over));
        let passed = catch_unwind(AssertUnwindSafe(|| pass(cluster, path)));
        is_over.store(true, Ordering::Relaxed);
        passed.and(worker.join()).unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Calls `after` at the end of each stage.
pub fn pass_with(cluster: &mut Cluster, path: &str, mut after: impl FnMut(&mut Cluster, Stage)) {
    cluster.ctl(&["balance", "off"]).ok();
    let home = owner(cluster, path);
    fail_over(cluster, home);
    after(cluster, Stage::Failover);
    let new = migrate(cluster, path, home, &["split", "--fs-path", path]);
    after(cluster, Stage::Split);
    fail_over(cluster, new);
    after(cluster, Stage::SecondFailover);
    migrate(cluster, path, new, &["merge", &new.to_string(), "--into", &home.to_string()]);
    after(cluster, Stage::Merge);
}

fn owner(cluster: &Cluster, path: &str) -> u64 {
    let place = cluster.json(&["where", "--fs-path", path]);
    place["ministry"]["ministry"].as_u64().expect("a number")
}

fn fail_over(cluster: &mut Cluster, ministry: u64) {
    let node = cluster.minister(ministry);
    cluster.kill_node(node);
    wait::until_true(STAGE_MAX, "another minister", || cluster.minister(ministry) != node);
    cluster.start_all();
    // With three nodes, the next stage needs this one.
    cluster.wait_until_healthy();
}

/// Repeats a migration until the directory has left a ministry. Returns its new one.
fn migrate(cluster: &Cluster, path: &str, from: u64, words: &[&str]) -> u64 {
    wait::until(STAGE_MAX, "the directory migrates", || {
        let command = cluster.ctl(&["--json", "ministry"]).args(words).arg("--wait");
        let ended = command.within(STAGE_MAX).run();
        let end: Value = serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended}"));
        assert!(end["state"] == "done" || end["stayed"]["in_use"].as_u64() > Some(0), "{ended}");
        println!("{}: {} inodes moved", words[0], end["moved_inodes"]);
        Some(owner(cluster, path)).filter(|owner| *owner != from)
    })
}
