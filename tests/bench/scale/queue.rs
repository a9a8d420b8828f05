//! How soon clerks answer when reads queue at a minister that has many threads, and CPU time to spare.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use ministry_tests::Plan;
use serde_json::{Value, json};

use super::Scale;
use super::loads::Load;
use super::quotas::Quotas;
use super::rig::Rig;

/// No node reaches this quota. It only keeps them from counting as one machine.
const CORES: f64 = 1.9;

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let plan = Plan { nodes: 3, mounts: 0, threads: Some(16), ..Plan::default() };
    let mut rig = Rig::start(plan, Some(Quotas::new(CORES)?))?;
    rig.limit()?;
    let (minister, callers, began) =
        (rig.cluster.minister(1), Load::Storm.start(&rig)?, Instant::now());
    let has_answered =
        |node| rig.cluster.metric(node, "ministry_clerk_queries_total{result=\"answered\"}") > 0.0;
    let mut seconds = None;
    while seconds.is_none() && began.elapsed() < scale.seconds(30, 15) {
        sleep(Duration::from_millis(500));
        seconds = (0..plan.nodes).any(has_answered).then(|| began.elapsed().as_secs_f64());
    }
    let [cpu, thread] = ["cpu", "thread"].map(|of| {
        rig.cluster.metric(minister, &format!("ministry_node_resource_ratio{{resource=\"{of}\"}}"))
    });
    callers.stop()?;
    Ok(vec![
        json!({"case": "16 workers", "seconds_until_clerks_answer": seconds, "cpu": cpu, "thread": thread}),
    ])
}
