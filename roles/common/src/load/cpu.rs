//! Where a node gets its CPU times from.

use std::sync::Arc;
use std::time::Duration;

/// The source of a node's CPU times.
#[derive(Clone)]
pub enum CpuSource {
    /// The operating system.
    Measured(Arc<dyn Cpu>),
    /// One core and fixed costs: for a simulation, where work takes no time.
    Modelled(CostModel),
}

/// The CPU clocks of a process.
pub trait Cpu: Send + Sync {
    /// Returns what the process has used so far. May block.
    fn usage(&self) -> CpuUsage;

    /// Returns the CPU time of the calling thread.
    fn thread_time(&self) -> Duration;
}

/// The CPU time that a process has used, and its limit.
#[derive(Debug, Clone, Default)]
pub struct CpuUsage {
    /// CPU time of all threads.
    pub time: Duration,
    /// The busy time of each of the runtime's workers.
    pub busy: Vec<Duration>,
    /// Its cores, quota or budget.
    pub cores: f64,
    /// See [`ministry_types::load::NodeLoad::machine`].
    pub machine: Option<u64>,
}

/// CPU times of a simulated node.
#[derive(Debug, Clone, Copy, Default)]
pub struct CostModel {
    /// For a query. The validation of a clerk's answer costs an eighth.
    pub read: Duration,
    /// For a change or a journal step.
    pub write: Duration,
    /// For an applied command, and again for each 128 bytes of it.
    pub apply: Duration,
}
