//! The conversion of what release 880a9c3 has stored. `folders` starts whole clusters of it.
//!
//! That release has no `write_fixture`. `writers.tar.xz` has the programs that wrote its folders and logs.

mod chunks;
mod logs;

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::ops::ControlFlow;
use std::path::Path;

use ministry_storage::{Marker, RocksKv};
use ministry_tests::cluster::binaries;
use ministry_tests::{Program, sizes};
use ministry_types::kv::KvRead;

use crate::certificates;
use crate::folders::CONTENTS;
use crate::release::Release;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

fn records(state: &dyn KvRead) -> Records {
    let mut records = Records::new();
    let mut add = |key: &[u8], value: &[u8]| {
        records.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    };
    state.scan(&[], &[0xff], &mut add).unwrap();
    records
}

/// A copy of a killed node's folder. Its port is taken, so `ministryd` ends after the conversion.
struct Node {
    top: tempfile::TempDir,
    port: TcpListener,
}

impl Node {
    fn new() -> Node {
        let top = Release::legacy().unpack("killed");
        Release::legacy().unpack_into("logs", top.path());
        certificates::renew(top.path());
        Node { top, port: TcpListener::bind("127.0.0.1:0").unwrap() }
    }

    fn run(&self, script: &str) -> String {
        Program::script(script).dir(self.top.path()).ok()
    }

    /// Makes a new copy, which was installing the snapshot in this folder.
    fn reset(&self, snapshot: &str) {
        self.run(&format!(
            "rm -rf data rescued; cp -a nodes/0 data; cp {snapshot}/*.installing data/snapshots
             sed -i /^metrics/d data/ministryd.toml"
        ));
    }

    /// Starts the node with a program in front of it. Returns its messages.
    fn start(&self, wrapper: &[&str]) -> String {
        let listen = self.port.local_addr().unwrap().to_string();
        let program = Program::new("env").args(wrapper).arg(binaries().join("ministryd"));
        program.args(["run", "--data", "data", "--listen", &listen]).dir(self.top.path()).run().err
    }

    /// Converts the folder, and returns all that it has then.
    fn convert(&self) -> (String, Records) {
        let messages = self.start(&[]);
        assert!(messages.contains("cannot listen"), "{messages}");
        let files = "cd data; ls . snapshots; grep -c '^id ' stores-made; cat ministry.toml
                     find chunks -type f | sort | xargs cksum";
        (self.run(files), records(&RocksKv::open(&self.top.path().join("data/state")).unwrap()))
    }

    fn assert_rescued(&self) {
        let rescue = Program::new(binaries().join("ministryd")).dir(self.top.path());
        // One of three members is no majority, so the exit code is not 0.
        let printed = rescue.args(["rescue", "--from", "data", "--to", "rescued"]).run().out;
        assert!(!printed.lines().any(|line| line.starts_with('/')), "{printed}");
        self.run(&format!("(cd rescued; {CONTENTS}) | diff contents.txt -"));
    }
}

#[test]
fn a_node_that_is_killed_at_any_step_of_the_conversion_loses_nothing() {
    ministry_tests::needs::root();
    let (node, snapshot) = (Node::new(), "logs/99-0");
    node.reset(snapshot);
    let expected = node.convert();
    assert!(expected.1.keys().any(|key| key.starts_with(&99_u64.to_be_bytes())));
    assert!(!expected.0.contains("installing") && !expected.0.contains("converting"));
    let (calls, stride): (&[&str], _) = match sizes::is_long() {
        true => (&["fsync", "fdatasync", "syncfs", "ftruncate", "/^rename", "/^unlink"], 1),
        false => (&["/^rename"], 17),
    };
    for call in calls {
        for number in (1..).step_by(stride) {
            println!("killed before {call} number {number}");
            node.reset(snapshot);
            let (trace, kill) =
                (format!("--trace={call}"), format!("--inject={call}:signal=KILL:when={number}"));
            let messages = node.start(&["strace", "-qq", "--status=none", &trace, &kill]);
            if messages.contains("cannot listen") {
                assert!(number > 1, "the conversion does not call {call}");
                break;
            }
            assert!(messages.contains("converting"), "{messages}");
            node.assert_rescued();
            let found = node.convert();
            assert_eq!(found.0, expected.0);
            assert!(found.1 == expected.1, "the states differ");
        }
    }
}

fn format_of(folder: &Path) -> u32 {
    Marker::read(folder).unwrap().format
}

#[test]
fn a_folder_that_cannot_be_converted_keeps_its_format() {
    ministry_tests::needs::root();
    let node = Node::new();
    let [data, original] = ["data", "nodes/0"].map(|name| node.top.path().join(name));
    let refused = |wrapper: &[&str], why: &str| {
        let messages = node.start(wrapper);
        assert!(messages.contains(why) && messages.contains("keeps its old format"), "{messages}");
        assert_eq!(format_of(&data), 1);
        node.run("diff <(cd data; find chunks | sort) <(cd nodes/0; find chunks | sort)");
    };
    node.reset("257-ministries");
    refused(&[], "ministry 257 has inode numbers");
    let state = |folder: &Path| records(&RocksKv::open(&folder.join("state")).unwrap());
    assert!(state(&data) == state(&original));

    node.reset("256-ministries");
    let small_disk = "mount -t tmpfs -o size=32m none data; cp -a nodes/0/. data; exec \"$@\"";
    refused(&["unshare", "--mount", "sh", "-ec", small_disk, "sh"], "MiB of free space");
    node.convert();
    assert!(format_of(&data) > 1);

    node.reset("256-ministries");
    fs::write(data.join("state/CURRENT"), "damaged").unwrap();
    refused(&[], "state");
}
