//! Measures the load of a node and of its ministries, for the balancer.
//!
//! Requests, `apply` and data connections are timed. That leaves out most of their cost: TLS, Raft, the log writer and
//! compactions. So these times only give the proportions in which the node's utilization is divided.
//!
//! # Invariants
//!
//! A request that is not sampled takes no lock and makes no system call here. Samples are chosen by counters, so a
//! simulation repeats.

mod cpu;
mod machine;
mod ministry_meter;
mod node_meter;
pub mod samples;
mod timer;

pub use cpu::{CostModel, Cpu, CpuSource, CpuUsage};
pub use machine::MeteredMachine;
pub use ministry_meter::{MinistryMeter, Work};
pub use node_meter::NodeMeter;
