//! Command logs with the replies and states that a release got from them.
//!
//! Each log is a folder. Its file `entries` has a line for each command: the command, the reply,
//! and at intervals a digest of all records. Beside it is a spooled snapshot of the last state.

mod cluster;
mod ministry;
mod recorded;

use std::collections::BTreeSet;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use ministry_namespace::{Command, CommandReply};
use ministry_raft::{Body, Committed, FileSpool, SnapshotSpool, StateMachine};
use ministry_roles_node::government::{GovernmentMachine, OrderReply, Proposal};
use ministry_roles_node::ministry::NamespaceMachine;
use ministry_tests::{Program, sandbox};
use ministry_types::kv::{KvRead, MemoryKv};
use ministry_types::{GroupId, LogIndex, LogPosition, NodeId, Term};

use crate::release::{Release, sha256};
use crate::source;

const DIGEST_EVERY: usize = 20;
/// The tag of the cluster's events. Their text is prose, which may change.
const EVENT: u8 = b'e';

/// A state machine that records what it applies.
struct Log {
    group: GroupId,
    kv: Arc<MemoryKv>,
    machine: Arc<dyn StateMachine>,
    lines: Vec<String>,
    /// The kinds of records that a digest has covered.
    tags: BTreeSet<u8>,
}

impl Log {
    fn new(group: GroupId) -> Log {
        let kv = Arc::new(MemoryKv::default());
        let machine: Arc<dyn StateMachine> = match group.ministry() {
            Some(ministry) => Arc::new(NamespaceMachine::open(ministry, kv.clone()).unwrap()),
            None => Arc::new(GovernmentMachine::open(kv.clone()).unwrap()),
        };
        Log { group, kv, machine, lines: Vec::new(), tags: BTreeSet::new() }
    }

    /// Adds a digest at intervals, and for the first record of each kind, which may last only a moment.
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        self.apply_with(command, |log, count| {
            count.is_multiple_of(DIGEST_EVERY) || log.has_new_tag()
        })
    }

    fn has_new_tag(&self) -> bool {
        let mut is_new = false;
        let mut look = |key: &[u8], _: &[u8]| {
            is_new |= !self.tags.contains(&key[8]);
            ControlFlow::Continue(())
        };
        self.kv.scan(&[], &[0xff], &mut look).unwrap();
        is_new
    }

    fn apply_with(&mut self, command: &[u8], has_digest: impl Fn(&Log, usize) -> bool) -> Vec<u8> {
        let count = self.lines.len() + 1;
        let index = LogIndex(count as u64);
        let position = LogPosition { term: Term(3), leader: NodeId([9; 32]), index };
        let body = Body::Commands(vec![command.to_vec().into()]);
        let mut reply = self.machine.apply(vec![Committed { position, body }]).unwrap().concat();
        // The reason of a refusal is prose too.
        if self.group == GroupId::CLUSTER
            && let Ok(OrderReply::Refused(_)) = OrderReply::decode(&reply)
        {
            reply = OrderReply::Refused(String::new()).encode();
        }
        let digest = if has_digest(self, count) { self.digest() } else { "-".into() };
        self.lines.push([HEXLOWER.encode(command), HEXLOWER.encode(&reply), digest].join(" "));
        reply
    }

    fn digest(&mut self) -> String {
        let mut bytes = Vec::new();
        let mut add = |key: &[u8], value: &[u8]| {
            self.tags.insert(key[8]);
            let is_event = self.group == GroupId::CLUSTER && key[8] == EVENT;
            for part in [key, if is_event { &[] } else { value }] {
                bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
                bytes.extend_from_slice(part);
            }
            ControlFlow::Continue(())
        };
        self.kv.scan(&[], &[0xff], &mut add).unwrap();
        sha256(&bytes)
    }

    fn describe(&self, line: &str) -> String {
        let (command, reply) = (column(line, 0), column(line, 1));
        match self.group.ministry() {
            Some(_) => format!("{:?}", (Command::decode(&command), CommandReply::decode(&reply))),
            None => format!("{:?}", (Proposal::decode(&command), OrderReply::decode(&reply))),
        }
    }

    fn spool(&self, folder: &Path) {
        let snapshot = self.machine.snapshot().unwrap();
        let spool = FileSpool::open(folder).unwrap();
        let mut writer = spool.begin(self.group, &snapshot.applied).unwrap();
        snapshot.blocks.for_each(|block| writer.write(&block.unwrap()).unwrap());
        writer.finish().unwrap().mark().unwrap();
    }

    fn save(&self, top: &Path, seed: u64) {
        let folder = top.join(format!("{}-{seed}", self.group));
        self.spool(&folder.join("snapshots"));
        fs::write(folder.join("entries"), self.lines.join("\n")).unwrap();
    }
}

fn column(line: &str, number: usize) -> Vec<u8> {
    HEXLOWER.decode(line.split(' ').nth(number).unwrap().as_bytes()).unwrap()
}

fn replay(folder: &Path) {
    let name = folder.file_name().unwrap().to_str().unwrap();
    let group = name.split('-').next().unwrap().parse().unwrap();
    let mut log = Log::new(group);
    for (at, expected) in fs::read_to_string(folder.join("entries")).unwrap().lines().enumerate() {
        log.apply_with(&column(expected, 0), |_, _| !expected.ends_with('-'));
        assert!(
            log.lines[at] == expected,
            "log {name}, entry {}: the reply differs, or a record that one of the last \
             {DIGEST_EVERY} entries wrote\nrelease: {}\nnow:     {}",
            at + 1,
            log.describe(expected),
            log.describe(&log.lines[at]),
        );
    }
    let spool = FileSpool::open(&folder.join("snapshots")).unwrap();
    let (snapshot, mut installed) = (spool.marked(group).unwrap().unwrap(), Log::new(group));
    installed.machine.install(snapshot.applied, snapshot.blocks).unwrap();
    assert_eq!(installed.digest(), log.digest(), "log {name}: the state from the snapshot");
    installed.spool(&folder.join("again"));
    Program::new("diff").args(["-r", "snapshots", "again"]).dir(folder).ok();
}

// Ministries compare their states in a task.
#[tokio::test]
async fn old_entries_give_the_same_replies_records_and_snapshots() {
    for release in Release::all() {
        let top = release.unpack("logs");
        fs::read_dir(top.path()).unwrap().for_each(|folder| replay(&folder.unwrap().path()));
    }
}

#[tokio::test]
#[ignore = "for a new release"]
async fn write_fixture() {
    let (top, mut missing) = (sandbox::folder(), source::record_tags());
    // The test of `folders` has run before.
    let recorded = recorded::read(Release::next().unpack("killed").path());
    for (seed, logs) in (0..).zip((0..12).map(ministry::generate).chain([recorded])) {
        for log in logs {
            missing.retain(|(tag, _)| !log.tags.contains(tag));
            log.save(top.path(), seed);
        }
    }
    for (seed, log) in (0..).zip(cluster::generate()) {
        log.save(top.path(), seed);
    }
    Release::next().pack("logs", top.path(), &["."]);
    assert_eq!(missing, [], "records that no digest covers");
}
