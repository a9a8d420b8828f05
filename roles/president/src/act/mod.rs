//! Polls the nodes, logs the decisions as orders, and carries these out.

pub(crate) mod batches;
pub(crate) mod beats;
pub(crate) mod context;
pub(crate) mod control_loop;
pub(crate) mod gauges;
pub(crate) mod link_probes;
pub(crate) mod nodes;
pub(crate) mod polling;
pub(crate) mod reconciler;
pub(crate) mod snapshots;
pub(crate) mod succession;
pub(crate) mod volumes;
