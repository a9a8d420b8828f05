//! The president: leader of the cluster log (the control plane).
//!
//! Each layer uses only those before it.
//!
//! | layer | job |
//! |---|---|
//! | `observe/` | keeps the reports of the nodes, and what follows from them, as a [`View`] |
//! | `plan/` | decides, in pure functions of a view; `balance` runs the balancing policy |
//! | `act/` | polls the [`Nodes`], logs each decision as an order, and carries it out |
//!
//! # Invariants
//!
//! The government changes only through orders in the cluster log, each with its reason. A decision
//! depends only on its view. The next president resumes incomplete orders from the log.
//!
//! # Failure modes
//!
//! Without a president, all healthy parts continue to work. Only changes of the government wait.

mod act;
mod observe;
mod plan;
#[cfg(test)]
mod tests;

pub use act::context::{Founding, PresidentContext};
pub use act::control_loop::run_when_elected;
pub use act::nodes::{Answered, Nodes};
pub use act::snapshots::SnapshotManager;
pub use act::volumes::VolumeManager;
pub use observe::checkups::LastCheckup;
pub use observe::failure_detector;
pub use observe::stores::ended_processes;
pub use observe::view::{Decision, Doubts, LastReport, LastReports, Vacancy, View};
pub use plan::balance::Balancer;
pub use plan::{
    group_members, learners, migrations, placement, plan, plan_data, replicas, retirement,
    storage_nodes, upgrade,
};
