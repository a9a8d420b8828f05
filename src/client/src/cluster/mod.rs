//! Reaches the nodes: the cluster map, routes to the ministers, retries and deadlines.

pub(crate) mod clerks;
pub(crate) mod deadline;
pub(crate) mod map_cache;
pub(crate) mod pauses;
pub mod progress;
pub(crate) mod reachability;
pub(crate) mod retry;
pub(crate) mod routing;
pub mod session_lease;
pub(crate) mod usage;
