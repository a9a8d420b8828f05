//! Actions on cold data. The quiet segments of all files go to a code or to a bucket, so the other lanes meet cold bytes too.

use ministry_tests::tiers::{QUICK, create_cloud, fragments};
use ministry_tests::wait;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::scene::{PATIENCE, Scene};

const TIERS: [&str; 2] = ["archive", "cloud"];

pub fn begin(scene: &Scene) {
    create_cloud(&scene.cluster.lock(), &scene.bucket);
    scene.ctl(&format!("tier create archive --code 2+2 {QUICK}")).ok();
    scene.ctl("tier set :/ archive --after 2s").ok();
}

pub fn change_policy(scene: &Scene, random: &mut SmallRng) -> bool {
    let _no_fault = scene.cluster.lock();
    let was_cold = scene.json("status")["contents"]["cold_bytes"].as_u64() > Some(0);
    if was_cold && random.random_bool(0.3) {
        let ended = scene.ctl("tier set :/ hot --wait").run();
        let look = || {
            ["tier status", "doctor", "ministries"].map(|words| scene.ctl(words).run().out).concat()
        };
        assert!(ended.status.success(), "{ended}\n{}", look());
    }
    // With such quick beats, an outage leaves a gap.
    scene.ctl("tier claim cloud").ok();
    let host = ["localhost", "127.0.0.1"].choose(random).unwrap();
    scene.ctl(&format!("tier update cloud --endpoint http://{host}:7480")).ok();
    let (tier, seconds) = (TIERS.choose(random).unwrap(), random.random_range(0..10));
    scene.ctl(&format!("tier set :/ {tier} --after {seconds}s")).ok();
    was_cold
}

/// Waits until the tiers are empty, after all files are removed.
pub fn await_empty(scene: &Scene) {
    scene.ctl("tier claim cloud").ok();
    wait::until_true(PATIENCE, "the tiers are empty", || {
        fragments(&scene.cluster.lock()).is_empty() && scene.bucket.list("/pieces/").is_empty()
    });
}
