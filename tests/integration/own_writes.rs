//! A mount reads what it has just written from its memory.

use ministry_tests::{Cluster, Program};

use crate::budgets::sum;
use crate::operator::get;

const BLOCK: u64 = 64 << 10;

#[test]
fn a_bulk_delete_of_sqlite_causes_no_flush_for_a_read_and_misses_each_block_at_most_once() {
    let mut cluster = Cluster::light(1);
    let metrics = cluster.ports().spare(0);
    let cold = cluster.add_mount_with(&format!("metrics={metrics}"));
    let run = |mount, function: &str| {
        let script = format!("{}\n{function}", include_str!("../bench/programs.sh"));
        Program::script(&script)
            .env("SCALE", "10")
            .dir(cluster.mount(mount))
            .within(5 * crate::MINUTE)
            .ok()
    };
    run(0, "delete_prepare");
    let blocks = cluster.mount(cold).join("base").metadata().unwrap().len().div_ceil(BLOCK);
    run(cold, "delete_run");
    let (_, page) = get(&metrics, "/metrics");
    let [hits, misses, flushes] = [
        r#"data_cache_total{result="hit""#,
        r#"data_cache_total{result="miss""#,
        "flushes_for_reads_total",
    ]
    .map(|name| sum(&page, &format!("ministry_client_{name}")) as u64);
    println!("{blocks} blocks: {hits} hits, {misses} misses, {flushes} flushes for reads");
    assert!(flushes == 0 && misses <= blocks && hits > 50 * blocks);
    run(0, "delete_check");
}
