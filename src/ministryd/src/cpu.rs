//! The CPU clocks from which the node computes its load.

use std::time::Duration;

use ministry_roles_node::load::{Cpu, CpuUsage};
use ministry_telemetry::cpu;
use tokio::runtime::{Handle, RuntimeMetrics};

/// The clocks of this process and its runtime.
pub struct ProcessCpu {
    runtime: RuntimeMetrics,
    budget: Option<f64>,
}

impl ProcessCpu {
    /// Must be called within the node's runtime. `budget` is the setting `cpu_budget`.
    pub fn new(budget: Option<f64>) -> ProcessCpu {
        ProcessCpu { runtime: Handle::current().metrics(), budget }
    }
}

impl Cpu for ProcessCpu {
    fn usage(&self) -> CpuUsage {
        let (capacity, workers) = (cpu::capacity(), self.runtime.num_workers());
        let busy = (0..workers).map(|worker| self.runtime.worker_total_busy_duration(worker));
        CpuUsage {
            time: cpu::process_time(),
            busy: busy.collect(),
            cores: self.budget.map_or(capacity.cores, |budget| budget.min(capacity.cores)),
            machine: capacity.shared.filter(|_| self.budget.is_none()),
        }
    }

    fn thread_time(&self) -> Duration {
        cpu::thread_time()
    }
}
