//! The last checkup of each node, as soft state of the president.
//!
//! A checkup names the processes that were in sync and have ended. The node answers with what its store knows of these, so
//! a witness is heard after their end, and the rest of its history is never sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ministry_types::balance::LoadDetails;
use ministry_types::{Incarnation, NodeId};
use ministry_wire::checkup::{Checkup, NodeHealth};

/// The last checkup of a node's present process.
#[derive(Debug, Clone, Default)]
pub enum LastCheckup {
    /// The process has not answered this president yet.
    #[default]
    Awaited,
    /// It has answered.
    Done {
        /// The processes that it was asked about.
        asked: Arc<BTreeSet<Incarnation>>,
        /// Its answer.
        checkup: Arc<Checkup>,
    },
}

impl LastCheckup {
    /// Returns what the node has found, if that is known.
    pub fn health(&self) -> Option<&NodeHealth> {
        match self {
            LastCheckup::Done { checkup, .. } => Some(&checkup.health),
            LastCheckup::Awaited => None,
        }
    }

    /// Returns what it has told the balancer.
    pub fn load(&self) -> Option<&LoadDetails> {
        match self {
            LastCheckup::Done { checkup, .. } => Some(&checkup.load),
            LastCheckup::Awaited => None,
        }
    }

    /// Returns whether the node has said all that it can say about these processes.
    pub fn covers<'a>(&self, processes: impl IntoIterator<Item = &'a Incarnation>) -> bool {
        match self {
            LastCheckup::Awaited => false,
            LastCheckup::Done { asked, .. } => processes.into_iter().all(|one| asked.contains(one)),
        }
    }
}

/// The checkups, each with the process that it is of.
#[derive(Debug, Default)]
pub(crate) struct Checkups(BTreeMap<NodeId, (Incarnation, LastCheckup)>);

impl Checkups {
    pub fn record(&mut self, node: NodeId, process: Incarnation, checkup: LastCheckup) {
        self.0.insert(node, (process, checkup));
    }

    pub fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        self.0.retain(|node, _| is_kept(node));
    }

    /// Returns the checkup of a node that runs as this process.
    pub fn of(&self, node: NodeId, process: Option<Incarnation>) -> LastCheckup {
        let known = self.0.get(&node).filter(|(of, _)| Some(*of) == process);
        known.map_or(LastCheckup::Awaited, |(_, checkup)| checkup.clone())
    }
}
