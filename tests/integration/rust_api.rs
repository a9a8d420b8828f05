//! Runs the example of `docs/rust-api.md`.

#[path = "../../docs/examples/client.rs"]
mod example;

use ministry_tests::{Cluster, Plan};

#[test]
fn the_example_of_the_page_writes_a_file_that_a_mount_reads() {
    let block = format!("```rust\n{}```", include_str!("../../docs/examples/client.rs"));
    let page = ministry_tests::root().join("docs/rust-api.md");
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains(&block), "copy docs/examples/client.rs into docs/rust-api.md");

    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let credentials = cluster.new_client("example");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert_eq!(runtime.block_on(example::hello(&credentials)).unwrap(), "world");
    assert_eq!(std::fs::read(cluster.mount(0).join("hello")).unwrap(), b"world");
}
