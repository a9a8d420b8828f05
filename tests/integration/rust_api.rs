//! Runs the examples of `docs/rust-api.md`, and connects with good and bad folders of credentials.

#[path = "../../docs/examples/admin.rs"]
mod admin;
#[path = "../../docs/examples/client.rs"]
mod example;

use std::fs;
use std::path::Path;

use ministry_client::{Caching, Client, ConnectError, FromCredentialsError};
use ministry_tests::{Cluster, Plan};

fn assert_on_page(example: &str) {
    let page = ministry_tests::root().join("docs/rust-api.md");
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains(&format!("```rust\n{example}```")), "copy it into docs/rust-api.md");
}

#[test]
fn the_example_of_the_page_writes_a_file_that_a_mount_reads() {
    assert_on_page(include_str!("../../docs/examples/client.rs"));
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let credentials = cluster.new_client("example");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert_eq!(runtime.block_on(example::hello(&credentials)).unwrap(), "world");
    assert_eq!(std::fs::read(cluster.mount(0).join("hello")).unwrap(), b"world");
}

#[test]
fn the_example_for_operators_makes_a_volume_with_a_quota_and_a_snapshot() {
    assert_on_page(include_str!("../../docs/examples/admin.rs"));
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    std::fs::create_dir(cluster.mount(0).join("team")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(admin::provide(&cluster.top().join("admin"), "/team".as_ref())).unwrap();
    let volume = &cluster.json(&["volume", "list"])["volumes"][1];
    assert_eq!((&volume["path"], &volume["limit_bytes"]), (&"/team".into(), &(1 << 30).into()));
    assert!(cluster.mount(0).join("team/.snapshots/first").is_dir());
}

/// Connects, asks the cluster a question, and disconnects.
fn connect(folder: &Path) -> Result<(), FromCredentialsError> {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::from_credentials(folder, Caching::Read).await?;
        client.statfs().await.unwrap();
        client.shutdown().await.ok();
        Ok(())
    })
}

#[track_caller]
fn assert_unusable(folder: &Path, advice: &str) {
    let error = connect(folder).unwrap_err();
    assert!(matches!(error, FromCredentialsError::Folder { .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains(folder.to_str().unwrap()) && text.contains(advice), "{text}");
}

#[test]
fn a_missing_folder_of_credentials_is_named_with_the_command_that_creates_it() {
    let empty = tempfile::tempdir().unwrap();
    assert_unusable(&empty.path().join("missing"), "ministryctl client join");
    assert_unusable(empty.path(), "ministryctl client join");
}

#[test]
fn a_wrong_folder_of_credentials_is_told_from_a_cluster_that_does_not_answer() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    assert_unusable(&cluster.top().join("admin"), "ministryctl client join");

    let folder = cluster.new_client("program");
    let addresses = folder.join("addresses");
    fs::remove_file(&addresses).unwrap();
    assert_unusable(&folder, "HOST:PORT");
    for text in ["", "# only a comment\n", "127.0.0.1\n"] {
        fs::write(&addresses, text).unwrap();
        assert_unusable(&folder, "HOST:PORT");
    }

    let node = cluster.ports().node(0);
    fs::write(&addresses, format!("# edited by hand\n\n  {node} # the first node\n")).unwrap();
    connect(&folder).unwrap();

    cluster.stop_node(0);
    let error = connect(&folder).unwrap_err();
    assert!(matches!(error, FromCredentialsError::Connect(ConnectError::NoAnswer(_))), "{error:?}");
    assert!(error.to_string().contains(&node), "{error}");
}
