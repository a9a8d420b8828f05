//! A state machine and a network for this crate's tests.
#![allow(dead_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_raft::{
    Applied, Blocks, Body, Committed, NetworkError, RaftNetwork, Snapshot, StateError,
    StateMachine, StoredMembership,
};
use ministry_types::{GroupId, NodeId};
use ministry_wire::raft::{RaftReply, RaftRequest};
use parking_lot::Mutex;

/// Stores the commands in order. The reply is the number of commands before it.
#[derive(Default)]
pub struct List {
    state: Mutex<State>,
    flushed: Mutex<State>,
    /// The next install stops halfway, as if the process had ended.
    pub fail_next_install: AtomicBool,
    /// Each `apply` panics.
    pub panics: AtomicBool,
    pub installs: AtomicUsize,
}

#[derive(Default, Clone)]
struct State {
    applied: Applied,
    commands: Vec<Bytes>,
}

impl List {
    pub fn commands(&self) -> Vec<Bytes> {
        self.state.lock().commands.clone()
    }

    pub fn len(&self) -> usize {
        self.state.lock().commands.len()
    }

    /// Returns a separate list with what was flushed.
    pub fn synced_copy(&self) -> List {
        let flushed = self.flushed.lock().clone();
        List { state: Mutex::new(flushed.clone()), flushed: Mutex::new(flushed), ..List::default() }
    }

    /// Drops everything that was not flushed.
    pub fn crash(&self) {
        *self.state.lock() = self.flushed.lock().clone();
    }
}

impl StateMachine for List {
    fn applied(&self) -> Result<Applied, StateError> {
        Ok(self.state.lock().applied.clone())
    }

    fn apply(&self, batch: Vec<Committed>) -> Result<Vec<Bytes>, StateError> {
        assert!(!self.panics.load(Ordering::SeqCst), "this is the panic that the test wants");
        let mut state = self.state.lock();
        let mut replies = Vec::new();
        for Committed { position, body } in batch {
            assert!(state.applied.position < Some(position), "applied twice or out of order");
            state.applied.position = Some(position);
            match body {
                Body::Blank => {}
                Body::Commands(commands) => {
                    for command in commands {
                        replies.push(Bytes::from(state.commands.len().to_string()));
                        state.commands.push(command);
                    }
                }
                Body::Membership(membership) => {
                    state.applied.membership =
                        StoredMembership { position: Some(position), membership };
                }
            }
        }
        Ok(replies)
    }

    fn snapshot(&self) -> Result<Snapshot, StateError> {
        let State { applied, commands } = self.state.lock().clone();
        let blocks: Vec<Bytes> = commands
            .chunks(100)
            .map(|chunk| postcard::to_vec(chunk).map(Bytes::from).unwrap())
            .collect();
        Ok(Snapshot { applied, blocks: Box::new(blocks.into_iter().map(Ok)) })
    }

    fn install(&self, applied: Applied, blocks: Blocks) -> Result<(), StateError> {
        self.installs.fetch_add(1, Ordering::SeqCst);
        *self.state.lock() = State::default();
        let mut commands = Vec::new();
        for block in blocks {
            let chunk: Vec<Bytes> = postcard::from_bytes(&block?).unwrap();
            commands.extend(chunk);
            if self.fail_next_install.swap(false, Ordering::SeqCst) {
                self.state.lock().commands = commands;
                *self.flushed.lock() = self.state.lock().clone();
                return Err(StateError("the process ended in the middle".to_owned()));
            }
        }
        *self.state.lock() = State { applied, commands };
        Ok(())
    }

    fn flush(&self) -> Result<(), StateError> {
        *self.flushed.lock() = self.state.lock().clone();
        Ok(())
    }
}

/// Connects groups of nodes in one process.
#[derive(Clone, Default)]
pub struct Switch {
    inner: Arc<Mutex<Lines>>,
    /// One-way latency of a request.
    pub latency: Duration,
}

#[derive(Default)]
struct Lines {
    nodes: BTreeMap<NodeId, ministry_raft::Groups>,
    cut_off: BTreeSet<NodeId>,
    /// Pairs of nodes that do not reach each other.
    separated: BTreeSet<(NodeId, NodeId)>,
    snapshots: usize,
    blocks: usize,
    /// Additional latency of the blocks of snapshots.
    block_time: Duration,
    calls: usize,
}

impl Switch {
    pub fn connect(&self, node: NodeId, groups: ministry_raft::Groups) {
        self.inner.lock().nodes.insert(node, groups);
    }

    pub fn disconnect(&self, node: NodeId) {
        self.inner.lock().nodes.remove(&node);
    }

    pub fn cut_off(&self, node: NodeId, cut: bool) {
        let mut lines = self.inner.lock();
        if cut {
            lines.cut_off.insert(node);
        } else {
            lines.cut_off.remove(&node);
        }
    }

    pub fn separate(&self, one: NodeId, other: NodeId) {
        self.inner.lock().separated.extend([(one, other), (other, one)]);
    }

    pub fn slow_down_snapshots(&self, block_time: Duration) {
        self.inner.lock().block_time = block_time;
    }

    pub fn calls(&self) -> usize {
        self.inner.lock().calls
    }

    /// Returns the number of delivered blocks of states.
    pub fn blocks(&self) -> usize {
        self.inner.lock().blocks
    }

    pub fn snapshots(&self) -> usize {
        self.inner.lock().snapshots
    }

    pub fn from(&self, node: NodeId) -> Arc<dyn RaftNetwork> {
        Arc::new(Line { node, switch: self.clone() })
    }
}

struct Line {
    node: NodeId,
    switch: Switch,
}

impl RaftNetwork for Line {
    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftReply, NetworkError>> {
        let mut lines = self.switch.inner.lock();
        lines.calls += 1;
        if matches!(request, RaftRequest::SnapshotFinish { .. }) {
            lines.snapshots += 1;
        }
        let cut = lines.cut_off.contains(&to)
            || lines.cut_off.contains(&self.node)
            || lines.separated.contains(&(self.node, to));
        let target = lines.nodes.get(&to).filter(|_| !cut).cloned();
        let (from, mut latency) = (self.node, self.switch.latency);
        if matches!(request, RaftRequest::SnapshotBlock { .. } | RaftRequest::FetchState { .. }) {
            lines.blocks += usize::from(!cut);
            latency += lines.block_time;
        }
        let call = async move {
            if !latency.is_zero() {
                tokio::time::sleep(latency).await;
            }
            let target = target.ok_or_else(|| NetworkError::Unreachable("cut off".to_owned()))?;
            Ok(target.handle(from, group, request).await)
        };
        let timed = tokio::time::timeout(timeout, call);
        timed.map(|reply| reply.unwrap_or(Err(NetworkError::TimedOut))).boxed()
    }
}
