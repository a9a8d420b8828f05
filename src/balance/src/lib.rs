//! The balancing policy: which ministries split, merge, or change their minister or clerks.
//!
//! The president calls [`decide`] once for each round of load reports. [`history`] runs it again on
//! recorded rounds, and [`model`] on a modelled cluster. See `docs/design/balancing.md`.
//!
//! # Invariants
//!
//! [`decide`] depends only on its [`Input`], and computes with integers. So it decides the same on
//! every machine. The `rules` only propose: each decision has passed the `hard_limits`.

mod cluster;
mod hard_limits;
pub mod history;
pub mod input;
pub mod model;
mod placement;
mod policy;
pub mod popularity;
mod pressure;
mod proposal;
mod results;
mod rules;
mod status;
#[cfg(test)]
mod tests;
mod timers;
mod workload;

pub use input::Input;
pub use policy::{Decision, Outcome, decide};
pub use status::{details, status};
pub use workload::Workload;
