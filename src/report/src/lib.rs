//! The state of the cluster as operators see it: in `ministryctl`, in its JSON, and on the page of a node.
//!
//! [`status`] converts the answers of the cluster into the structures of [`schema`]. [`findings`] judges the state and
//! says what to do. All functions are pure.

pub mod availability;
mod contents;
pub mod findings;
pub mod load;
pub mod migrations;
pub mod node_names;
pub mod profile;
pub mod revival;
pub mod sample;
pub mod schema;
pub mod status;
pub mod text;
pub mod tiers;
pub mod top;
pub mod upgrade;
