//! Random logs, with the records that the release has written for each entry, and a snapshot of the last state.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use ministry_raft::{Body, Committed, FileSpool, StateMachine};
use ministry_roles_node::government::GovernmentMachine;
use ministry_roles_node::legacy::{convert_state, install_snapshot};
use ministry_roles_node::ministry::NamespaceMachine;
use ministry_types::kv::{Batch, Kv, KvRead, MemoryKv};
use ministry_types::{GroupId, LogIndex, LogPosition, NodeId, Term};

use super::records;
use crate::release::Release;

/// A command, and the records that it writes or deletes.
type Entry = (Vec<u8>, Vec<(Vec<u8>, Option<Vec<u8>>)>);

fn replay(folder: &Path) {
    let name = folder.file_name().unwrap().to_str().unwrap();
    let group: GroupId = name.split('-').next().unwrap().parse().unwrap();
    let state = Arc::new(MemoryKv::default());
    let machine: Box<dyn StateMachine> = match group.ministry() {
        Some(ministry) => Box::new(NamespaceMachine::open(ministry, state.clone()).unwrap()),
        None => Box::new(GovernmentMachine::open(state.clone()).unwrap()),
    };
    // The texts of events are prose.
    let is_compared = |key: &[u8]| group != GroupId::CLUSTER || key[8] != b'e';
    let entries = fs::read(folder.join("entries")).unwrap();
    let entries: Vec<Entry> = postcard::from_bytes(&entries).unwrap();
    for (index, (command, changes)) in (1..).map(LogIndex).zip(entries) {
        let position = LogPosition { term: Term(3), leader: NodeId([9; 32]), index };
        let body = Body::Commands(vec![command.into()]);
        machine.apply(vec![Committed { position, body }]).unwrap();
        let (converted, mut written) = (MemoryKv::default(), Batch::default());
        for (key, value) in &changes {
            value.iter().for_each(|value| written.put(key.clone(), value.clone()));
        }
        converted.write(written).unwrap();
        convert_state(&converted).unwrap();
        for (key, _) in changes.iter().filter(|(key, _)| is_compared(key)) {
            let [found, expected] = [&*state, &converted].map(|kv| kv.get(key).unwrap());
            assert_eq!(found, expected, "log {name}, entry {index}, key {key:02x?}");
        }
    }
    let installed: Arc<dyn Kv> = Arc::new(MemoryKv::default());
    install_snapshot(&installed, &FileSpool::open(folder).unwrap(), group).unwrap();
    // A second conversion changes nothing.
    convert_state(&*installed).unwrap();
    let (found, expected) = (records(&*state), records(&*installed));
    assert!(found.keys().eq(expected.keys()), "log {name}: the snapshot has other records");
    for (key, value) in found.iter().filter(|(key, _)| is_compared(key)) {
        assert_eq!(*value, expected[key], "log {name}, snapshot, key {key:02x?}");
    }
}

#[tokio::test]
async fn converting_and_applying_commute() {
    let top = Release::legacy().unpack("logs");
    fs::read_dir(top.path().join("logs")).unwrap().for_each(|log| replay(&log.unwrap().path()));
}
