//! Answers the president's pings: collects the reports of this node's roles.
//!
//! # Invariants
//!
//! A report does not wait for the disk of the file data, so a node whose disk hangs can say so.

use std::sync::Arc;

use ministry_types::Incarnation;
use ministry_wire::minister::FsUsage;
use ministry_wire::node::{NodeReport, Ping};
use parking_lot::Mutex;

use crate::client_reports::ClientReports;
use crate::cluster_log::ClusterLog;
use crate::disk_space::DiskSpace;
use crate::replicas::Replicas;
use crate::storekeeper::Storekeeper;

/// The space in the file system, as last reported by the president. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct KnownUsage(Arc<Mutex<Option<FsUsage>>>);

impl KnownUsage {
    /// Returns the space, if a president has reported it.
    pub fn get(&self) -> Option<FsUsage> {
        *self.0.lock()
    }
}

/// The sources of this node's report.
pub struct Reporter {
    pub log: ClusterLog,
    pub incarnation: Incarnation,
    pub replicas: Arc<Replicas>,
    pub disk: Arc<DiskSpace>,
    pub storekeeper: Arc<Storekeeper>,
    pub usage: KnownUsage,
    pub client_reports: Arc<ClientReports>,
}

impl Reporter {
    /// Keeps what the president has sent with a ping.
    pub fn note(&self, ping: &Ping) {
        if ping.usage.is_some() {
            *self.usage.0.lock() = ping.usage;
        }
    }

    /// Returns the node's report.
    pub fn report(&self) -> NodeReport {
        NodeReport {
            node: self.log.me,
            incarnation: self.incarnation,
            cluster_applied: self.log.machine.applied_index(),
            groups: self.replicas.report(),
            disk: self.disk.report(),
            storage: self.storekeeper.report(),
            unreached: self.client_reports.count(),
        }
    }
}
