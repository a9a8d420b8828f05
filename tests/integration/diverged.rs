//! A node whose metadata is wrong, although all its checksums are right.

use std::ops::ControlFlow;

use ministry_storage::RocksKv;
use ministry_tests::{Cluster, Plan, wait};
use ministry_types::kv::{Batch, Kv, KvRead};

use crate::MINUTE;

const CONTENT: &[u8] = b"the content of a small file";

/// Changes the content in the state of a stopped node. Returns whether the right content was there.
fn falsify(cluster: &Cluster, node: usize) -> bool {
    let state = RocksKv::open(&cluster.data(node).join("state")).unwrap();
    let mut batch = Batch::default();
    let mut visit = |key: &[u8], value: &[u8]| {
        if let Some(at) = value.windows(CONTENT.len()).position(|part| part == CONTENT) {
            let mut value = value.to_vec();
            value[at] ^= 1;
            batch.put(key.to_vec(), value);
        }
        ControlFlow::Continue(())
    };
    state.scan(&1u64.to_be_bytes(), &2u64.to_be_bytes(), &mut visit).unwrap();
    let was_there = !batch.steps.is_empty();
    state.write(batch).and_then(|()| state.flush()).unwrap();
    was_there
}

/// Returns the node.
pub fn restart_a_node_with_a_wrong_record(cluster: &mut Cluster) -> usize {
    let top = cluster.mount(0).to_owned();
    std::fs::write(top.join("small"), CONTENT).unwrap();
    std::fs::File::open(top.join("small")).unwrap().sync_all().unwrap();
    // The minister has certainly applied it, and comes back as a clerk.
    let victim = cluster.minister(1);
    cluster.stop_node(victim);
    assert!(falsify(cluster, victim));
    std::fs::write(top.join("after"), "").unwrap();
    cluster.start_all();
    victim
}

#[test]
fn a_wrong_record_is_found_and_replaced_while_programs_work() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let top = cluster.mount(0).to_owned();
    let victim = restart_a_node_with_a_wrong_record(&mut cluster);
    let mut names = 0..;
    wait::until_true(MINUTE, "the difference is found, and then gone", || {
        cluster.ctl(&["scrub"]).ok();
        for name in names.by_ref().take(100) {
            std::fs::write(top.join(name.to_string()), "").unwrap();
        }
        cluster.json(&["events"]).to_string().contains("has the state of the majority")
    });
    let why = cluster.json(&["why", "--node", cluster.id(victim), "--last", "1000"]).to_string();
    assert!(why.contains("differs from that of the majority"), "{why}");
    cluster.wait_until_healthy();
    cluster.stop_node(victim);
    assert!(falsify(&cluster, victim), "the node has the right content again");
}
